"""`rpiomega import`: brings the Compose projects of a Docker host into the cluster and the site folder."""

from __future__ import annotations

import contextlib
import functools
import tempfile
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from omega.apps.migrate import arrival, originals, standalone, survey
from omega.apps.model import naming, permissions
from omega.apps.run import release
from omega.plans import importing, proxy_check
from omega.plans.deploy import DeployFacts, Upload, plan_deploy
from omega.plans.importing import AGAIN, Comparison, ImportedApp
from omega.system.errors import Failure
from omega.system.service_data import within
from rpiomega.apps import lock
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import listing, run, takeover
from rpiomega.apps.project import sources
from rpiomega.errors import BadInput, ChecksFailed, Refused, on_interrupt
from rpiomega.migrate import comparison, table
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import COPIED
from rpiomega.migrate.destination import Destination
from rpiomega.migrate.examine import Examination, Group, ImportRequest
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError

GO_BACK = "`rpiomega help import what-happens-to-the-originals`"


def import_projects(session: Session, request: ImportRequest) -> None:
    """Show what the import of a host's projects would do, ask once, and import them. A dry run only shows it.

    :raises BadInput: the host lacks a named project, or nobody can be asked
    :raises ChecksFailed: a project was left on its host; the output says why
    :raises SshError: a machine was lost; the same command goes on
    """
    session.require_swarm()
    with connected(session, request) as (cluster, host), tempfile.TemporaryDirectory() as scratch:
        existing = [original.name for original in host.survey.projects]
        projects = find_projects(host.name, request.projects, existing, "Compose project or standalone container")
        request = replace(request, projects=tuple(projects))
        session.say(f"reading the projects on {host.name}")
        examination = Examination(cluster, host, request, Path(scratch))
        groups = examination.find_groups()
        candidates = [candidate for group in groups for candidate in group]
        session.say(*_describe_others(examination, candidates))
        session.say(*table.lines(host, candidates, cluster.site, request.details))
        session.say(*examination.proxy_lines, *examination.cron.lines(candidates, examination.imported_earlier()))

        left = [candidate.name for candidate in candidates if candidate.problems]
        possible = [group for group in groups if not any(candidate.problems for candidate in group)]
        problems = []
        if possible and _confirm(session, host, request, possible):
            left += _import_all(examination, possible)
            problems = list(_check_host_names(session, [item for item in candidates if item.is_finished]))
    if left:
        problems.append(f"not imported: {', '.join(left)}")
    if problems:
        session.warn(*problems)
        raise ChecksFailed


@contextlib.contextmanager
def connected(session: Session, request: ImportRequest) -> Iterator[tuple[SshCluster, OldHost]]:
    """Yield the host of [USER@]HOST, and a cluster that also reaches it."""
    user, _, name = request.host.rpartition("@")
    named = list(map(standalone.project_name, request.projects))
    site = session.site
    cluster = SshCluster(session)
    known = [node.name for node in site.nodes.values() if name in (node.name, node.address)]
    if not known:
        with session.host(name, user) as connection:
            cluster = SshCluster(session, {name: connection})
            found = cluster.call(name, survey.read, None, named)
            # A false NodeID gains a machine nothing: the import then reads that node instead.
            node = cluster.placement.node_name(found.node_id)
            if node not in site.nodes:
                yield cluster, OldHost(name, found, is_node=False, address=connection.remote.reported_address())
                return
            known = [node]
    yield cluster, OldHost(known[0], cluster.call(known[0], survey.read, None, named), is_node=True)


def find_projects(host: str, names: Sequence[str], projects: Collection[str], kind: str) -> list[str]:
    """Return those of a host's `projects` that some names of projects or of standalone containers refer to.

    :param kind: what the `projects` are, for the message
    :raises BadInput: a name refers to none of them
    """
    found = {name: name if name in projects else standalone.project_name(name) for name in names}
    if unknown := [name for name, project in found.items() if project not in projects]:
        hint = f"it has {', '.join(projects)}" if projects else "it has none; see `rpiomega help import`"
        raise BadInput(f"{host} has no {kind} {', '.join(unknown)}", hint)
    return list(dict.fromkeys(found.values()))


def _describe_others(examination: Examination, candidates: Sequence[Candidate]) -> Iterator[str]:
    """Yield why the host's other projects are not in the table."""
    host = examination.host
    listed = [candidate.name for candidate in candidates]
    if not host.survey.projects:
        yield f"{host.name} has no Compose project, and no container to import"
    for original in host.survey.projects:
        if examination.is_imported(original) and original.is_active:
            yield f"warning: {original.name} was imported, but its original runs again; stop one of the two"
        elif examination.is_imported(original):
            yield f"{original.name} was imported earlier"
        elif not examination.request.projects and not original.is_active and original.name not in listed:
            yield f"{original.name} does not run; to import it anyway, name it"


def _confirm(session: Session, host: OldHost, request: ImportRequest, groups: Sequence[Group]) -> bool:
    """Ask the one question, which also covers the permissions. As for `deploy`, --yes does not."""
    candidates = [candidate for group in groups for candidate in group]
    wanted = {name: effect for candidate in candidates for name, effect in candidate.permissions.items()}
    missing = {name: effect for name, effect in wanted.items() if name not in request.allow}
    if session.yes and not session.dry_run and missing and permissions.ALL not in request.allow:
        hint = "if you trust the projects, add --allow all"
        raise BadInput(f"the import {permissions.describe_missing(missing)}", hint)
    session.say(
        "",
        f"Each project is copied while it runs, then stopped on {host.name}, and started in the cluster.",
        "If it does not answer as before, its original is started again. No container, volume or file is deleted.",
    )
    return session.confirm()


def _import_all(examination: Examination, groups: Sequence[Group]) -> list[str]:
    """Import one group after the other, and return the projects that have failed. Raise SshError."""
    session = examination.cluster.session
    failed = []
    for group in groups:
        session.say("", f"importing {', '.join(candidate.name for candidate in group)}")
        try:
            with on_interrupt(f"The original of an app may be stopped: {AGAIN}."):
                _import_group(examination, group)
        except SshError as error:  # the next group would fail too
            error.add_note(f"When that machine is back, {AGAIN}.")
            raise
        except Failure as error:
            session.warn(f"error: {error}", *getattr(error, "__notes__", []))
            failed += [candidate.name for candidate in group if not candidate.is_finished]
    if done := [candidate for group in groups for candidate in group if candidate.name not in failed]:
        session.say(*_closing_lines(examination, done))
    return failed


def _closing_lines(examination: Examination, done: Sequence[Candidate]) -> Iterator[str]:
    """Yield what was imported, and what is left for the owner to do."""
    host = examination.host
    earlier = examination.imported_earlier()
    names = ", ".join(candidate.name for candidate in done)
    yield ""
    yield f"imported: {names}; the originals stay on {host.name}, stopped (`rpiomega help import`)"
    yield from table.open_findings(done, examination.cron.lines(done, earlier))
    yield f"before you delete any of their data: rpiomega import {examination.request.host} --check"
    if not host.is_node:
        records = examination.cluster.read_app_records()
        nodes = {item.name: records[item.name].node for item in (*earlier, *done) if item.name in records}
        versions = [records[name].version for name in nodes]
        yield from takeover.describe(examination.cluster.session.site, host.name, host.address, versions, nodes)


def _check_host_names(session: Session, imported: Sequence[Candidate]) -> Iterator[str]:
    """Yield an error for each app whose names at a kept proxy fail. The proxy may have been the last to arrive."""
    cluster = SshCluster(session)
    for candidate in imported:
        if candidate.record and candidate.record.proxied:
            try:
                proxy_check.check_started(cluster, candidate.record)
            except Refused as error:
                yield f"error: {candidate.name} was imported, but {error}"


def _import_group(examination: Examination, group: Group) -> None:
    cluster = examination.cluster
    session = cluster.session
    timeout = examination.request.timeout
    node = group[0].node
    with contextlib.ExitStack() as stack:
        names = sorted(candidate.name for candidate in group)
        locks = {name: stack.enter_context(lock.hold(session, name, timeout)) for name in names}
        current = SshCluster(session)  # the groups before this one have changed the swarm
        built = {}
        facts = {}
        for candidate in group:
            _write_files(session, candidate)
            built[candidate.name] = examination.build(current, candidate, locks[candidate.name])
            facts[candidate.name] = run.gather_plan_facts(current, built[candidate.name])

        examination.require_same_containers(group)
        destination = Destination(cluster, examination.host, node, group)
        if problems := destination.problems():  # the groups before it have taken space
            raise Refused("cannot_import", "; ".join(problems))
        resumed = [candidate for candidate in group if candidate.is_resumed]
        imported_apps = [_imported_app(destination, item, facts[item.name]) for item in group if not item.is_resumed]
        comparisons = {item.name: _comparison(item, built[item.name], facts[item.name]) for item in group}
        for imported_app in imported_apps:
            imported_app.compare = comparisons[imported_app.name]
        for candidate in resumed:
            cluster.call(node, release.start_received, candidate.name)
        if imported_apps:
            cluster.execute(importing.plan_import(imported_apps, examination.host.name, node, timeout))
        for candidate in group:
            _finish(examination, current, candidate, facts[candidate.name], comparisons[candidate.name])
            built[candidate.name].builder.collect()


def _write_files(session: Session, candidate: Candidate) -> None:
    assert candidate.files
    folder = listing.site_folder(session)
    sources.ignore_in_git(folder, candidate.files.for_git_to_ignore(candidate.override))
    candidate.files.write(folder, candidate.override)
    candidate.load(folder)


def _imported_app(destination: Destination, candidate: Candidate, facts: DeployFacts) -> ImportedApp:
    """Return what to copy. The project's files come from the original too, which has their owners."""
    imported_app = destination.imported_app(candidate, facts.record.version)
    imported_app.copied = [item.origin for item in candidate.data if item.outcome == COPIED]
    folder = naming.folder_of(candidate.name)
    real_folder = imported_app.trees[0].path
    copied = [folder + transfer.place.removeprefix(real_folder) for transfer in imported_app.transfers]
    rest = {path: source for path, source in facts.sources.items() if not any(within(path, item) for item in copied)}
    if rest and facts.upload:
        imported_app.upload = Upload(candidate.name, candidate.node, rest, facts.upload)
    return imported_app


def _comparison(candidate: Candidate, built: run.Built, facts: DeployFacts) -> Comparison:
    model = built.decision.spec.project.model
    return functools.partial(comparison.after_start, candidate.original, model, facts.record.version)


def _finish(
    examination: Examination, current: SshCluster, candidate: Candidate, facts: DeployFacts, compare: Comparison
) -> None:
    """Give a running app its record, supervisor and names. It has accepted writes, so a failure undoes nothing."""
    cluster = examination.cluster
    session = cluster.session
    node = candidate.node
    handover = candidate.original.handover
    assert candidate.project
    try:
        if journal := cluster.query(examination.host.name, originals.read, candidate.name):
            cluster.call(node, arrival.note_original, candidate.name, journal.stopped_at)
        # Before the checks, because `rm` needs the record.
        plan_deploy(replace(facts, sources={}, removed=None, is_imported=True)).run(current)
        examination.cron.comment_out(candidate.name)
        if candidate.is_resumed and handover and not facts.previous:
            version = facts.record.version
            importing.require_same_settings(cluster, node, candidate.name, compare)
            importing.require_same_answers(cluster, node, version, handover.answers, examination.request.timeout)
        listing.remember(session, candidate.project)
        cluster.call(examination.host.name, originals.set_phase, [candidate.name], originals.FINISHED)
    except Failure as error:
        error.add_note(f"{node} has the newest data of {candidate.name}, and its original stays stopped: {AGAIN}")
        if error.kind in ("other_answers", "other_settings"):
            error.add_note(
                f"that accepts the app as it is; to go back instead: rpiomega rm {candidate.name} ({GO_BACK})"
            )
        raise
    candidate.is_finished = True
