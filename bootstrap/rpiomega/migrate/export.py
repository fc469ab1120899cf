"""`rpiomega export`: writes an app with its data as a project for plain Compose."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace

from omega.apps.data import storage
from omega.apps.migrate import export_pipe
from omega.apps.model import ownership
from omega.apps.model.state import FINISHED, STOPPED
from omega.apps.model.version import AppVersion
from omega.apps.run import control
from omega.system import units
from omega.system.errors import Failure
from omega.system.service_data import DISPOSABLE
from rpiomega.apps import locations
from rpiomega.apps.app_files import DeployedApp
from rpiomega.apps.project import local_root
from rpiomega.errors import BadInput, Refused, Stopped
from rpiomega.migrate import plain_project
from rpiomega.migrate.export_copy import ExportCopy, Route
from rpiomega.migrate.export_transfer import Writer
from rpiomega.migrate.plain_project import UNUSED, PlainProject, Surroundings
from rpiomega.remote.relay import Peer
from rpiomega.remote.session import Session

AUTO, ALL, NONE = "auto", "all", "none"  # `--host-paths`
LARGE_LIBRARY = 10**9  # bytes


@dataclass(frozen=True)
class Destination:
    """[[USER@]HOST:]FOLDER. Without a `host`, it is on the workstation."""

    folder: str
    host: str = ""
    user: str = ""

    @classmethod
    def parse(cls, text: str) -> Destination:
        """As with scp, a local path has no colon, or a slash before it. Raise BadInput."""
        match = re.fullmatch(r"(?:(\w[\w.-]*)@)?(\w[\w.-]*):(.*)", text, re.DOTALL)
        destination = cls(match[3], match[2], match[1] or "") if match else cls(text)
        if destination.folder in ("", "~"):
            raise BadInput(f"{text!r} names no folder", "write FOLDER or HOST:FOLDER")
        return destination


@dataclass(frozen=True)
class ExportRequest:
    """The arguments of `rpiomega export`. `timeout`: seconds for the app to become ready again."""

    name: str
    destination: Destination
    host_paths: str = AUTO
    leave_stopped: bool = False
    timeout: int = 300


def export(session: Session, request: ExportRequest) -> None:
    """Copy an app while it runs, stop it for the rest, and start it again.

    :raises BadInput: there is no such app
    :raises Refused: ``not_empty``: the folder has content; ``unsettled``: a change of the app is unfinished
    :raises NodeError: the copy has failed; the folder then has no Compose file, and the app was started again
    """
    with DeployedApp.locked(session, request.name, request.timeout) as app:
        running = _running_services(app)
        others = [record.version for name, record in app.cluster.read_app_records().items() if name != _name(app)]
        left = _paths_left(app, others, request.host_paths)
        addresses = list(app.cluster.site.addresses.values())
        is_restricted = functools.partial(session.site.firewall.restricts, lan=session.site.lan)
        project = plain_project.convert(app.record, Surroundings(left, addresses, others, is_restricted))
        notes = [*project.notes, *_describe_shared(app, project, others), *left.values()]
        if session.dry_run:
            session.say(*(f"would copy {_origin(app, project, place)} to ./{place}" for place in project.trees))
            session.say(f"would copy the rest of the app's folder to ./{UNUSED}", *notes)
            return
        with _writer(session, request.destination) as writer:
            notes += _write(app, project, writer, running, request)
    session.say(*notes)
    _say_crontab(session, app.record.version, request.destination)
    _say_next_steps(session, _name(app), request, is_running=bool(running) and not request.leave_stopped)


def _name(app: DeployedApp) -> str:
    return app.record.version.name


def _running_services(app: DeployedApp) -> list[str]:
    """Return the services to start again. Raise Refused unless the node's data belongs to the recorded version."""
    state = app.cluster.query(app.node, control.read_state, _name(app))
    if not state or state.version != app.record.version.id or state.phase:
        cause = f"a deployment, update, restore or move of {_name(app)} is unfinished"
        raise Refused("unsettled", cause, "`rpiomega status` names the command that finishes it")
    idle = {name for name, service in state.services.items() if service.state in (STOPPED, FINISHED)}
    return [name for name in app.record.version.services if name not in idle]


def _paths_left(app: DeployedApp, others: list[AppVersion], mode: str) -> dict[str, str]:
    """Return {a host path that is not copied: a line that says so}."""
    version = app.record.version
    uses = plain_project.host_paths(version)
    caches = [path for path, use in uses.items() if use == DISPOSABLE]
    left = {path: f"not copied: {app.node}:{path}, which is disposable" for path in caches}
    paths = [path for path in uses if path not in caches]
    if mode == NONE:
        return left | {path: f"NOT COPIED: {app.node}:{path}; the project needs it at that path" for path in paths}

    neighbours = [other for other in others if app.cluster.placement.holder(other.name) == app.node]
    claims = ownership.all_claims([version, *neighbours])
    libraries = [path for path in paths if not _is_own(version.name, path, uses[path], claims)]
    if mode == ALL or not libraries:
        return left
    sizes = app.cluster.query(app.node, storage.measure, libraries)
    for path in libraries:
        size = sizes.get(path, storage.UNKNOWN_SIZE)
        if size == storage.UNKNOWN_SIZE or size > LARGE_LIBRARY:
            amount = "large" if size == storage.UNKNOWN_SIZE else units.size(size)
            hint = f"the project needs it at that path, or export again with --host-paths {ALL}"
            left[path] = f"NOT COPIED: the library {app.node}:{path} ({amount}); {hint}"
    return left


def _is_own(app: str, path: str, use: str, claims: list[ownership.Claim]) -> bool:
    owner = ownership.owner_of(path, claims)
    return use == "data" and owner.app == app and owner.use == ownership.OWN


def _describe_shared(app: DeployedApp, project: PlainProject, others: list[AppVersion]) -> Iterator[str]:
    for place, tree in project.trees.items():
        users = [other.name for other in others if tree.path in (*other.paths(), *other.names("volumes"))]
        if users:
            yield f"./{place} is a copy of {app.node}:{tree.path}, and is no longer shared with {', '.join(users)}"


def _origin(app: DeployedApp, project: PlainProject, place: str) -> str:
    return locations.as_written(_name(app), project.trees[place].path)


@contextlib.contextmanager
def _writer(session: Session, destination: Destination) -> Iterator[Writer]:
    with contextlib.ExitStack() as stack:
        if destination.host:
            host = stack.enter_context(session.host(destination.host, destination.user))
            writer = Writer.on_host(host.remote, destination.folder)
        else:
            if sys.platform != "linux":
                raise BadInput(
                    "only Linux can hold an app's files as they are", "export to HOST:FOLDER, such as a node"
                )
            if os.geteuid():
                session.say("sudo writes the folder, so that the files keep their owners")
            command = [*local_root.command(export_pipe.__name__), os.path.abspath(destination.folder)]
            pipe = subprocess.PIPE
            writer = Writer(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe))
        stack.callback(writer.close)
        yield writer


def _write(
    app: DeployedApp, project: PlainProject, writer: Writer, running: list[str], request: ExportRequest
) -> list[str]:
    """Write the folder, and return what the owner should know of its files."""
    route = Route(app.cluster.session, app.node, functools.partial(Peer, app.connect(), app.node), writer)
    copy = ExportCopy(app.cluster, _name(app), project, route)
    copy.prepare()
    if running:
        app.cluster.say(f"copying {_name(app)} from {app.node} while it runs")
        copy.copy_live()
    with _stopped(app, copy, running, request):
        return copy.finish()


@contextlib.contextmanager
def _stopped(app: DeployedApp, copy: ExportCopy, running: list[str], request: ExportRequest) -> Iterator[None]:
    """Stop the app for the block. After a failure it starts again, also with `leave_stopped`."""
    if not running:
        yield
        return
    name = _name(app)
    session = app.cluster.session
    try:
        copy.stop_app(lambda: _stop(app), lambda: _start(app, running, request.timeout))
        yield
    except BaseException as error:
        app.cluster.transport.resume_after(error)
        try:
            _start(app, running, request.timeout)
        except Failure, Stopped, KeyboardInterrupt:
            error.add_note(f"{name} may be STOPPED; to start it: rpiomega start {name}{session.site_option}")
        raise
    if request.leave_stopped:
        return
    try:
        _start(app, running, request.timeout)
    except (Failure, Stopped, KeyboardInterrupt) as error:
        error.add_note(f"the export is complete, but {name} may be STOPPED: rpiomega start {name}{session.site_option}")
        raise


def _stop(app: DeployedApp) -> None:
    name = _name(app)
    app.cluster.say(f"stopping {name} for the last changes; should this command be killed: rpiomega start {name}")
    app.cluster.call(app.node, control.stop, name, [])


def _start(app: DeployedApp, running: list[str], timeout: int) -> None:
    app.cluster.call(app.node, control.start, _name(app), running, timeout)
    app.cluster.say(f"{_name(app)} runs again on {app.node}")


def _say_crontab(session: Session, version: AppVersion, destination: Destination) -> None:
    """On another host, a relative folder is in the home directory, where cron starts too."""
    folder = destination.folder.removeprefix("~/") if destination.host else os.path.abspath(destination.folder)
    if lines := plain_project.crontab(version, folder):
        session.say("plain Compose runs no scheduled jobs; add these lines with `crontab -e`:")
        session.say(*(f"  {line}" for line in lines))


def _say_next_steps(session: Session, name: str, request: ExportRequest, is_running: bool) -> None:
    destination = request.destination
    where = f" on {destination.host}" if destination.host else ""
    session.say(f"exported {name} to {destination.folder}{where}")
    if is_running:
        session.say(f"what {name} writes from now on is not in the export; to leave for good, use --leave-stopped")
    else:
        session.say(f"{name} stays stopped in the cluster, with its data")
    if any(destination.host in (node.name, node.address) for node in session.site.nodes.values()):
        session.say(f"{destination.host} is a node, so first: rpiomega rm {name}{session.site_option}")
    folder = shlex.quote(destination.folder.removeprefix("~/"))
    session.say(f"next{where}: cd {folder} && docker compose up -d")


def offer(session: Session, apps: list[str]) -> None:
    """Before a reset: name the commands that export apps. In a terminal, offer to run them. Raise as `export`."""
    session.say(
        f"The reset stops {', '.join(apps)}. The folders that you deployed do not have the current data.",
        "To run an app under plain Compose, export it first:",
        *(f"  rpiomega export {name} --leave-stopped [HOST:]FOLDER{session.site_option}" for name in apps),
    )
    if session.dry_run or not session.ask("Export now, and leave the apps stopped?", default=False):
        return
    parent = Destination.parse(input("[HOST:]FOLDER, which gets a folder for each app: ").strip())
    folder = parent.folder if parent.host else os.path.expanduser(parent.folder)
    for name in apps:
        export(session, ExportRequest(name, replace(parent, folder=os.path.join(folder, name)), leave_stopped=True))
