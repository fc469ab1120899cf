"""Finds out what an import would do with each project. It changes neither the old host, the cluster nor the site."""

from __future__ import annotations

import contextlib
import copy
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from omega.apps.data import libraries
from omega.apps.migrate import originals, survey
from omega.apps.migrate.survey import Original, OriginalContainer, Survey
from omega.apps.model import groups, ownership, permissions
from omega.apps.model.mounts import normalized
from omega.apps.model.path_index import PathIndex
from omega.apps.model.permissions import Footprint
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control
from omega.plans.deploy import guess_libraries, paths_without_use
from omega.plans.importing import AGAIN
from omega.system.errors import Failure
from omega.system.service_data import is_system_path, within
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import listing, run
from rpiomega.apps.deploy.decision import Decision, decide
from rpiomega.apps.deploy.facts import gather_cluster, gather_node
from rpiomega.apps.deploy.spec import APP, DeployRequest, ImportedFrom, choose_kind, resolve
from rpiomega.apps.lock import DeploymentLock
from rpiomega.apps.project import compose, names
from rpiomega.apps.project.app import convert
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput, Refused
from rpiomega.migrate import data, dependencies, fetch, findings, override, running_images, running_values
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.cron import CronImport, named_paths
from rpiomega.migrate.destination import Destination
from rpiomega.migrate.note import Note
from rpiomega.migrate.proxy import ProxyImport

Group = list[Candidate]


@dataclass(frozen=True)
class ImportRequest:
    """
    The arguments of `rpiomega import`. `host`: [USER@]HOST, or a node. `timeout`: seconds.

    :param leave_behind: the containers that projects may lose, and the paths whose writers they may lose
    """

    host: str
    projects: tuple[str, ...] = ()
    node: str = ""
    allow: tuple[str, ...] = ()
    with_registry_auth: bool = False
    timeout: int = 300
    proxy: str = ""
    leave_behind: tuple[str, ...] = ()
    details: bool = False
    keep_cron: bool = False


class Examination:
    """Examines the projects of a host, in a private copy of their files below `scratch`. Raises Failure."""

    def __init__(self, cluster: SshCluster, host: OldHost, request: ImportRequest, scratch: Path) -> None:
        self.cluster = cluster
        self.host = host
        self.request = request
        self._site_folder = scratch.resolve() / "site"
        self._mirrors = scratch.resolve() / "host"
        self._deployed = cluster.read_records()
        self._examined = {original.name: _ids(original) for original in host.survey.projects}
        self._users = _index_by_data(host.survey)
        self._writers = dependencies.index_writers()
        self._load = Counter(map(cluster.placement.holder, cluster.placement.apps))  # apps on each node
        self.is_in_place = host.is_node and request.node in ("", host.name)
        self.cron = CronImport(cluster, host, request.node, request.keep_cron)
        self.proxy_lines: list[str] = []  # after `find_groups`: what becomes of the owner's proxy

    def find_groups(self) -> list[Group]:
        """Return the projects to import, in the order of their import. Those of a group change over together."""
        pending = [original for original in self.host.survey.projects if not self.is_imported(original)]
        wanted = set(self.request.projects) or {item.name for item in pending if _is_in_use(item)}
        wanted &= {item.name for item in pending}
        if not wanted:  # nothing may ask about the proxy again, or refuse it
            return []
        # Elsewhere, a project that was not named comes along with those that need it.
        relevant = [item for item in pending if item.name in wanted or _is_in_use(item)]
        self._writers = self._index_writers(relevant)
        candidates = [self._read(original) for original in relevant]
        proxy = ProxyImport(self.cluster, self.host, self.request.proxy, self._deployed, self.is_in_place)
        candidates, self.proxy_lines = proxy.settle(candidates, self._read_others(relevant), wanted)
        self.cron.add_jobs(candidates)
        for candidate in candidates:
            with _noting_problems(candidate):
                self._write(candidate)
        return self._placed_groups(candidates, wanted)

    def _placed_groups(self, candidates: list[Candidate], wanted: Collection[str]) -> list[Group]:
        """Return the groups with a `wanted` project, each with its node. That of a proxy comes last."""
        found = [group for group in self._partition(candidates) if any(item.name in wanted for item in group)]
        found.sort(key=lambda group: any(candidate.is_proxy for candidate in group))
        staying = self._staying_containers(candidates)
        for group in found:
            self._check_containers(group, staying)
            self._place(group)
        self._add_shared_findings([candidate for group in found for candidate in group if not candidate.problems])
        return found

    def is_imported(self, original: Original) -> bool:
        """Return whether an earlier import has finished, and its app still exists."""
        if not original.handover or original.name not in self._deployed:
            return False
        # The host could claim any phase, to get its files deployed on the data of a listed app.
        is_listed = original.name in self.cluster.session.site.apps
        phase = original.handover.phase
        return phase == originals.FINISHED or (phase == originals.HANDED_OVER and is_listed)

    def imported_earlier(self) -> list[Candidate]:
        """Return the projects that are apps already, each with its present node and the data that was copied."""
        earlier = []
        for original in self.host.survey.projects:
            if original.handover and self.is_imported(original):
                copied = [data.DataPath(path, path) for path in original.handover.copied or ()]
                earlier.append(Candidate(original, node=self.cluster.placement.holder(original.name), data=copied))
        return earlier

    # -- what the projects depend on -----------------------------------------------------------------------

    def _index_writers(self, projects: Collection[Original]) -> dependencies.Writers:
        scheduled = [named_paths(self.cron.found, original) for original in projects]
        return dependencies.index_writers(self._find_writers(projects), *scheduled)

    def _find_writers(self, projects: Collection[Original]) -> dict[str, str]:
        """Return {path of the old host: the file server or process that uses it}."""
        mounts = [mount for original in projects for mount in original.mounts]
        paths = {mount.path for mount in mounts if mount.path and (mount.volume or not is_system_path(mount.path))}
        return self.cluster.query(self.host.name, survey.find_writers, sorted(paths)) if paths else {}

    def _assign_writers(self, candidate: Candidate) -> None:
        if not candidate.is_resumed:
            dependencies.assign_writers(candidate, self._writers, self.request.leave_behind)
        elif self.is_in_place:  # a writer may have come or gone since the app got its data
            sources = self.cluster.query(self.host.name, survey.read_app_sources, candidate.name)
            for item in candidate.data:
                if {item.origin, item.facts.real, item.volume}.intersection(sources):
                    item.writers = [f"the app {candidate.name}"]

    def _staying_containers(self, candidates: Sequence[Candidate]) -> list[OriginalContainer]:
        """Return the running containers that are in no group. Those of other groups are tied to no project here."""
        unread = [item for candidate in candidates if not candidate.project for item in candidate.original.containers]
        return [container for container in (*self.host.survey.loose, *unread) if container.is_active]

    def _check_containers(self, group: Group, staying: Collection[OriginalContainer]) -> None:
        for candidate in group:
            if candidate.project and not candidate.is_resumed:
                left_behind = self.request.leave_behind
                dependencies.check_containers(candidate, self.host, staying, left_behind, self.is_in_place)

    # -- each project --------------------------------------------------------------------------------------

    def _read(self, original: Original) -> Candidate:
        candidate = Candidate(original, is_resumed=self._is_handed_over(original))
        with _noting_problems(candidate):
            records.require_own(self.cluster.session, original.name)
            deployed = self._deployed.get(original.name)
            if deployed and not (candidate.is_resumed and self._is_from_an_import(deployed.source)):
                hint = f"remove that with `rpiomega rm {original.name}`, which keeps its data, or rename the project"
                raise BadInput(f"the cluster already has an app or a stack {original.name}", hint)
            candidate.files, project = self._fetch(original)
            candidate.notes += candidate.files.notes
            project = running_values.carry_over(candidate, candidate.files, project)
            self._read_data(candidate, project)
            override.complete(candidate, candidate.files, project)
            findings.add(candidate, project)
            candidate.left = data.left_behind(original, candidate.data, self._with_content(candidate.files.written))
            fetch.fetch_mounted(candidate.files, candidate.data)
            fetch.fetch_contexts(candidate.files, project, candidate.data)
            candidate.project = project
        return candidate

    def _fetch(self, original: Original) -> tuple[fetch.ProjectFiles, Project]:
        folder = self._mirrors / f"{original.name}.files"
        return fetch.fetch_project(fetch.Mirror(self.cluster, self.host.name, folder), original)

    def _read_others(self, relevant: Collection[Original]) -> list[Candidate]:
        """Return the projects of earlier imports, and a stopped proxy: its logins may be those of the candidates."""
        names = {original.name for original in relevant}
        others = [Candidate(original) for original in self.host.survey.projects if original.name not in names]
        others = [other for other in others if other.is_proxy or self.is_imported(other.original)]
        for other in others:
            with _noting_problems(other):
                _, other.project = self._fetch(other.original)
        return others

    def _is_handed_over(self, original: Original) -> bool:
        handover = original.handover
        if not handover or handover.phase != originals.HANDED_OVER or original.is_active:
            return False
        if handover.node not in self.cluster.site.addresses:
            return False
        return self.cluster.query(handover.node, control.read_state, original.name) is not None

    def _is_from_an_import(self, source: str) -> bool:
        folder = listing.site_folder(self.cluster.session)
        return (folder / source).is_relative_to(folder / fetch.APPS)

    def _read_data(self, candidate: Candidate, project: Project) -> None:
        original = candidate.original
        candidate.data = data.collect(original, project)
        for item in candidate.data:
            may_be_copied = not self.is_in_place or item.is_plain_volume or within(item.origin, original.folder)
            if item.origin:
                facts = self.cluster.call(self.host.name, survey.describe, [item.origin], may_be_copied)
                if item.origin not in facts:
                    raise Refused("invalid_answer", f"{self.host.name} has not described {item.origin}", AGAIN)
                item.facts = facts[item.origin]
        self._assign_writers(candidate)
        foreign = [mount for container in self._other_users(candidate, {original.name}) for mount in container.mounts]
        data.choose_places(candidate.data, original, project, foreign, self.is_in_place)

    def _with_content(self, paths: Collection[str]) -> list[str]:
        absolute = [normalized(path) for path in paths if path.startswith("/") and not is_system_path(path)]
        found = self.cluster.query(self.host.name, survey.with_content, absolute) if absolute else []
        return [path for path in absolute if path in found]

    def _other_users(self, candidate: Candidate, without: Collection[str]) -> list[OriginalContainer]:
        """Return the containers that mount a part of a candidate's data, `without` those of some projects."""
        keys = [key for item in candidate.data for key in (item.origin, item.volume) if key]
        users = [user for key in keys for user in self._users.overlapping(key)]
        return list({container.name: container for project, container in users if project not in without}.values())

    def _write(self, candidate: Candidate) -> None:
        """Put a project into the private site folder, and read it from there."""
        if candidate.problems or not candidate.files:
            return
        candidate.problems += candidate.files.conflicts(listing.site_folder(self.cluster.session))
        candidate.files.write(self._site_folder, candidate.override)
        candidate.load(self._site_folder)
        if candidate.override:
            purpose = "will have the settings that differ in the cluster"
            note = Note(f"{candidate.files.override_path} {purpose}", f"{fetch.OVERRIDE_FILE} {purpose}")
            candidate.notes.append(note)

    # -- groups and their nodes ----------------------------------------------------------------------------

    def _partition(self, candidates: Sequence[Candidate]) -> Iterator[Group]:
        by_name = {candidate.name: candidate for candidate in candidates}
        versions = [convert(candidate.project).version for candidate in candidates if candidate.project]
        yield from ([candidate] for candidate in candidates if not candidate.project)
        for members in groups.partition(versions):
            group = [by_name[version.name] for version in members]
            if self.is_in_place and not any(map(_joins_a_container, members)):
                yield from ([candidate] for candidate in group)  # their networks and paths stay shared meanwhile
            else:
                yield group

    def _place(self, group: Group) -> None:
        """Choose the node of a group: the first one on which nothing speaks against it."""
        problems: dict[str, list[str]] = {}
        if not any(candidate.problems for candidate in group):
            for node in self._nodes_for(group):
                trial = [replace(candidate, node=node, notes=list(candidate.notes), problems=[]) for candidate in group]
                self._preview(trial, node)
                if not any(candidate.problems for candidate in trial):
                    group[:] = trial
                    self._load[node] += len(group)
                    return
                problems = problems or {candidate.name: candidate.problems for candidate in trial}
        for candidate in group:
            candidate.problems += problems.get(candidate.name, [])
        blocked = ", ".join(candidate.name for candidate in group if candidate.problems)
        for candidate in group:
            if not candidate.problems:
                candidate.problems.append(f"it belongs together with {blocked}")

    def _nodes_for(self, group: Group) -> list[str]:
        for candidate in group:
            if candidate.is_resumed and candidate.original.handover:
                return [candidate.original.handover.node]
        if self.request.node or self.is_in_place:
            return [self.request.node or self.host.name]
        site = self.cluster.site
        home = [node for node in site.addresses if node not in site.remote]
        available = [node for node in home if self.cluster.placement.node_id(node)] or home
        # The node of an interrupted import has most of the data.
        earlier = [item.original.handover.node for item in group if item.original.handover]
        earlier += [self.cluster.placement.holder(item.name) for item in group]
        return sorted(available, key=lambda node: (node not in earlier, self._load[node]))

    def _preview(self, group: Group, node: str) -> None:
        with _noting_problems(group[0]):
            destination = Destination(self.cluster, self.host, node, group)
            group[0].problems += destination.problems()
            for candidate in group:
                candidate.notes += destination.notes(candidate)
                candidate.permissions = destination.permissions(candidate.data)
                with _noting_problems(candidate):
                    self._preview_deployment(candidate)
        if len(group) > 1:
            topic = f"the group of {group[0].name} changes over together"
            others = ", ".join(other.name for other in group[1:])
            group[0].notes.append(Note(f"it changes over together with {others}", topic))
            for candidate in group[1:]:
                candidate.notes.append(Note(f"it changes over together with {group[0].name}", topic))

    def _preview_deployment(self, candidate: Candidate) -> None:
        session = self.cluster.session
        holder = self.cluster.placement.holder(candidate.name)
        if holder not in ("", candidate.node):
            hint = f"add --node {holder}, which sets it aside; or delete it: rpiomega rm {candidate.name} --volumes"
            raise Refused("other_data", f"{holder} has the data of an earlier app {candidate.name}", hint)
        dry_run = copy.copy(self.cluster)
        dry_run.dry_run = True
        decision = self._decide(dry_run, candidate)
        record = run.build(dry_run, decision, DeploymentLock(candidate.name)).record
        assert isinstance(record, AppRecord)
        candidate.record = record
        domain = session.site.ingress.domain
        likely = names.likely_names(decision.spec.name_plan, domain)
        candidate.names = [f"{name}.{domain or 'local'}" for name in likely]
        candidate.notes += [*decision.warnings, *map(_with_short_form, decision.notes)]
        candidate.notes += [f"without --dry-run this is refused: {refusal}" for refusal in decision.refusals]
        candidate.notes += running_images.notes(decision.spec)
        candidate.notes += self._notes_on_the_move(candidate)

    def _notes_on_the_move(self, candidate: Candidate) -> Iterator[str]:
        if self.is_in_place:
            return
        yield from findings.of_another_machine(candidate.original, candidate.node)
        host = self.host
        containers = candidate.original.containers
        if ports := sorted({port for container in containers for port in container.ports}):
            address = self.cluster.site.addresses[candidate.node]
            topic = f"ports move from {host.name} to {address}"
            yield Note(f"its {topic}: {', '.join(ports)}", topic, ports)
        for container in containers:
            for key, value in container.environment.items():
                if host.address and host.address in value:
                    text = f"service {container.service}: {key} still names {host.address}"
                    yield Note(text, f"variables still name {host.address}", [key])

    def _add_shared_findings(self, candidates: Sequence[Candidate]) -> None:
        """Add what the dry runs cannot know, because they see only the apps that are deployed."""
        footprints = {candidate.name: Footprint.of(candidate.name, candidate.record) for candidate in candidates}
        neighbours = _neighbours(footprints.values())
        for candidate in candidates:
            assert candidate.record
            others = [footprints[name] for name in sorted(neighbours[candidate.name])]
            shared = permissions.compare(candidate.name, None, candidate.record, others).wanted
            candidate.permissions = candidate.record.permissions | shared | candidate.permissions
            left_behind = [container for container in self._other_users(candidate, footprints) if container.is_active]
            candidate.notes += data.other_users(candidate.data, left_behind)

    # -- the deployment ------------------------------------------------------------------------------------

    def build(self, cluster: SshCluster, candidate: Candidate, lock: DeploymentLock) -> run.Built:
        """Pull, copy or build the images of a candidate's `project`. `cluster` has read nothing before the `lock`."""
        cluster.say(f"getting the images of {candidate.name} on {candidate.node}")
        decision = self._decide(cluster, candidate)
        compose.refuse(decision.spec.project, decision.refusals)
        return run.build(cluster, decision, lock)

    def require_same_containers(self, group: Group) -> None:
        """An updater may have replaced a container since the table was printed. Raise Refused."""
        names = [candidate.name for candidate in group if not candidate.is_resumed]
        present = {item.name: _ids(item) for item in self.cluster.call(self.host.name, survey.read, names).projects}
        for name in names:
            if present.get(name) != self._examined[name]:
                raise Refused("changed", f"the containers of {name} have changed since they were compared", AGAIN)

    def _decide(self, cluster: SshCluster, candidate: Candidate) -> Decision:
        """Return the decision of `deploy`. The import's one question stands for its confirmations."""
        assert candidate.project
        images = running_images.choose(self.cluster, self.host, candidate, self.request.with_registry_auth)
        project = images.applied_to(candidate.project)
        request = DeployRequest(
            kind=APP,
            node=candidate.node,
            with_registry_auth=self.request.with_registry_auth,
            timeout=self.request.timeout,
            allow=(permissions.ALL,),
            original=ImportedFrom(
                images.pins, self._guess_uses(project), self.host.is_node, images.outlines, images.copies
            ),
        )
        facts = gather_cluster(cluster, candidate.name)
        request = listing.with_answers(cluster.session, project, request, facts.previous)
        kind, _ = choose_kind(project, request, facts)
        spec = resolve(project, kind, request, facts)
        decision = decide(spec, facts, gather_node(cluster, spec, facts))
        if adopted := decision.node.report.adopted:
            cause = f"{candidate.node} has a volume {min(adopted)} with other data"
            raise Refused("other_data", cause, "remove it first")
        return decision

    def _guess_uses(self, project: Project) -> dict[str, str]:
        """Return `AppVersion.uses` for the host paths, from their content on the old host."""
        version = convert(project).version
        guesses = guess_libraries(self.cluster, self.host.name, version)
        paths = paths_without_use(version)
        return {path: ownership.LIBRARY if guesses.get(path) else libraries.UNDECIDED for path in paths}


def _with_short_form(note: str) -> str:
    """Compose warns of each variable that a shell has set; the app gets the values that run."""
    return Note(note, "the files name variables that are not set") if "variable is not set" in note else note


def _index_by_data(found: Survey) -> PathIndex[tuple[str, OriginalContainer]]:
    """Return (its project or "", container) by the paths and volumes that it mounts."""
    index = PathIndex[tuple[str, OriginalContainer]]()
    users = [("", container) for container in found.loose]
    users += [(original.name, container) for original in found.projects for container in original.containers]
    for user in users:
        for mount in user[1].mounts:
            for key in filter(None, (mount.path, mount.volume)):
                index.add(key, user)
    return index


def _neighbours(footprints: Collection[Footprint]) -> dict[str, set[str]]:
    """Return {app: those with which it shares data, and one other user of each of its networks and volumes}."""
    users = PathIndex[str]()
    writers = PathIndex[str]()
    first_users: dict[str, list[str]] = {}
    for footprint in footprints:
        for resource in footprint.resources:
            first_users[resource] = [*first_users.get(resource, []), footprint.name][:2]
        for mount in footprint.mounts:
            users.add(mount.path, footprint.name)
            if mount.writable:
                writers.add(mount.path, footprint.name)
    found = {}
    for footprint in footprints:
        names = {name for resource in footprint.resources for name in first_users[resource]}
        for mount in footprint.mounts:
            if not mount.is_system:
                names.update((users if mount.writable else writers).overlapping(mount.path))
        found[footprint.name] = names - {footprint.name}
    return found


def _is_in_use(original: Original) -> bool:
    """Whether a project runs, or an import that has not finished has stopped it."""
    return original.is_active or (original.handover is not None and original.handover.phase != originals.FINISHED)


def _ids(original: Original) -> set[str]:
    return {container.id for container in original.containers}


def _joins_a_container(version: AppVersion) -> bool:
    services = version.services.values()
    references = [service.get("network_mode", "") for service in services]
    references += [entry for service in services for entry in service.get("volumes_from", [])]
    return any(reference.startswith("container:") for reference in references)


@contextlib.contextmanager
def _noting_problems(candidate: Candidate) -> Iterator[None]:
    """Add a refusal of the block to a candidate's problems. A lost connection ends the command instead."""
    try:
        yield
    except (BadInput, Refused) as error:
        candidate.problems += _describe(error)


def _describe(error: Failure) -> list[str]:
    notes = [note.strip() for note in getattr(error, "__notes__", [])]
    return notes or ["; ".join(filter(None, [error.message, error.hint]))]
