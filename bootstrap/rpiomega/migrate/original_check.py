"""`rpiomega import --check` and `--undo`: which data of the originals is safe to delete, and the way back to them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from omega.apps.migrate import crontabs, original_data, originals, survey
from omega.apps.migrate.original_data import CopiedPath
from omega.apps.migrate.originals import Handover
from omega.apps.migrate.survey import Original
from omega.apps.model.state import FINISHED, RUNNING
from omega.apps.run import control
from omega.plans.cluster import Cluster
from omega.system.errors import Failure
from omega.system.service_data import is_system_path, within
from rpiomega.errors import BadInput, ChecksFailed, Refused
from rpiomega.migrate import cron, importing
from rpiomega.migrate.examine import ImportRequest
from rpiomega.output.report import aligned
from rpiomega.remote.session import Session

HEADER = ("PROJECT", "ORIGINAL", "VERDICT")
IMPORTED = "imported project"
SAFE = "safe to delete"
UNKNOWN = "unknown: an earlier release has imported it, and has not recorded what it copied"


def check_originals(session: Session, request: ImportRequest) -> None:
    """Print a verdict on each volume and folder that a host's imported projects have left. Change nothing.

    :raises BadInput: a named project was not imported from this host
    :raises ChecksFailed: one of them must be kept
    """
    session.require_swarm()
    with importing.connected(session, request) as (cluster, host):
        records = cluster.query(host.name, originals.read_all)
        names = importing.find_projects(host.name, request.projects, records, IMPORTED)
        surveyed = {original.name: original for original in host.survey.projects}
        obstacles = {name: _obstacle(cluster, name, record, surveyed.get(name)) for name, record in records.items()}
        replaced = [name for name, obstacle in obstacles.items() if not obstacle]
        rows = []
        for name in names or records:
            if obstacles[name]:
                rows.append((name, "all", f"KEEP: {obstacles[name]}"))
                continue
            copied = cluster.call(host.name, original_data.check_copied, name, replaced)
            copied = with_users(copied, _find_users(cluster, host.name, [item.path for item in copied]))
            rows += [(name, *verdict) for verdict in verdicts(records[name], copied, surveyed.get(name))]
    if not rows:
        session.say(f"{host.name} has no data left that an import has copied")
        return
    session.say(*aligned([HEADER, *rows]), "", "What is not listed was not checked, such as the rest of each folder.")
    if any(verdict != SAFE for _, _, verdict in rows):
        raise ChecksFailed


def start_originals(session: Session, request: ImportRequest) -> None:
    """Start the very containers that an import has stopped, with their names and restart policies.

    :raises BadInput: no project is named, or one was not imported from this host
    :raises Refused: ``still_imported``: the cluster may run its app; ``no_node``: that is unknown; ``no_original``
    """
    if not request.projects:
        raise BadInput("--undo needs the projects", f"name them: rpiomega import {request.host} PROJECT --undo")
    session.require_swarm()
    with importing.connected(session, request) as (cluster, host), contextlib.ExitStack() as locks:
        records = cluster.query(host.name, originals.read_all)
        names = importing.find_projects(host.name, request.projects, records, IMPORTED)
        for name in sorted(names):
            locks.enter_context(cluster.lock(name, request.timeout))
        records = cluster.query(host.name, originals.read_all)  # an import may have held one of the locks
        for name in importing.find_projects(host.name, names, records, IMPORTED):
            _require_no_app(cluster, name, records[name])
            if name not in (original.name for original in host.survey.projects):
                hint = f"create them again from its files, with the values in apps/{name}/compose.import.yaml"
                raise Refused("no_original", f"{host.name} no longer has the containers of {name}", hint)
        if not session.dry_run:
            cluster.call(host.name, originals.resume, names)
    verb = "would start" if session.dry_run else "started"
    session.say(f"{verb} {', '.join(names)} on {host.name} again; to enable their cron lines, see {importing.GO_BACK}")


def _require_no_app(cluster: Cluster, name: str, record: Handover) -> None:
    """Raise Refused unless it is certain that no node can run the app of an import."""
    if cluster.read_record(name) or name in cluster.placement.apps:
        raise Refused("still_imported", f"the cluster still has the app {name}", f"first: rpiomega rm {name}")

    # An import starts an app before it has a record, and `rm` succeeds without the app's node.
    if record.phase == originals.FINISHED:
        hint = f"deploy it again, which keeps its data, and then: rpiomega rm {name}"
    else:
        hint = f"finish its import by repeating it without --undo, and then: rpiomega rm {name}"
        if record.node not in cluster.site.addresses:
            raise Refused("no_node", f"{record.node} may run {name}, but is not in the site file", hint)
    for node in sorted({record.node, cluster.placement.holder(name)}.intersection(cluster.site.addresses)):
        if _has_app(cluster, node, name):
            raise Refused("still_imported", f"{node} still has the app {name}", hint)


def _has_app(cluster: Cluster, node: str, name: str) -> bool:
    try:
        return cluster.query(node, control.read_state, name) is not None
    except Failure as error:
        hint = f"repeat the command when {node} is back; if it is gone for good, see `rpiomega remove --help`"
        raise Refused("no_node", f"cannot ask {node} whether it still runs {name}: {error.message}", hint) from error


def _obstacle(cluster: Cluster, name: str, record: Handover, original: Original | None) -> str:
    """Return why the app has not replaced a project; or ""."""
    if original and original.is_active:
        return "the original runs"
    if record.phase != originals.FINISHED:
        return "its import has not finished"
    node = cluster.placement.holder(name)
    if not node or name not in cluster.read_app_records():
        return "the cluster has no such app"
    app = cluster.query(node, control.read_state, name)
    is_ready = app and app.services and all(item.state in (RUNNING, FINISHED) for item in app.services.values())
    if not app or not is_ready or app.problem or app.phase:
        return f"the app does not run; see `rpiomega ps {name}`"
    if app.imported != record.stopped_at:
        return "the app's data does not come from this import"
    return ""


def _find_users(cluster: Cluster, host: str, paths: list[str]) -> dict[str, str]:
    """Return {path of the host: the share, process, cron job or timer that uses it}, at least for some paths."""
    users = dict(cluster.query(host, survey.find_writers, paths))
    for entry in cluster.call(host, crontabs.read_schedules, paths).entries:
        if not entry.job_of:
            users |= dict.fromkeys((*entry.mentions.paths, *entry.mentions.directories), cron.phrase_for(entry))
    return users


def with_users(copied: Sequence[CopiedPath], users: Mapping[str, str]) -> list[CopiedPath]:
    """Return the paths, with an objection to each that contains one of the `users`' paths."""
    checked = []
    for item in copied:
        user = next((user for path, user in users.items() if within(path, item.path)), "")
        checked.append(replace(item, objection=f"{user} uses it") if user and not item.objection else item)
    return checked


def verdicts(record: Handover, copied: Sequence[CopiedPath], original: Original | None) -> Iterator[tuple[str, str]]:
    """Yield (volume, path or container, its verdict) for a project whose app runs. `original`: if it has containers."""
    if record.copied is None:
        yield "all", f"KEEP: {UNKNOWN}"
        return
    for item in copied:
        label = f"volume {item.volume}" if item.volume else item.path
        yield label, f"KEEP: {item.objection}" if item.objection else SAFE
    if not original:
        return

    others = {f"volume {name}" for name in original.idle_volumes} - {f"volume {item.volume}" for item in copied}
    for mount in original.mounts:
        if mount.path and any(within(mount.path, path) for path in record.copied):
            continue
        if mount.volume:
            others.add(f"volume {mount.volume}")
        elif mount.path and not is_system_path(mount.path):
            others.add(mount.path)
    yield from ((label, "KEEP: it was not copied, and the app may use it") for label in sorted(others))
    for container in original.containers:
        if container.unsaved:
            yield f"container {container.name}", f"KEEP: it has files outside its mounts: {container.unsaved[0]}"
