"""`rpiomega cp`, `edit` and `config`. Each raises BadInput for an unknown app or path, and NodeError for a failure."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from omega.apps.data import file_stream
from omega.apps.data.file_access import ABSENT, AppFile, Owner, WriteOptions
from omega.apps.data.file_stream import DIRECTORY, END, FILE, CopySummary, Header
from omega.apps.model.naming import APP_LABEL
from omega.apps.model.state import FINISHED, STOPPED, AppState
from omega.apps.records import in_progress
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.apps.run import control
from omega.plans import proxy_check
from omega.system import units
from omega.system.compose_file import escaped
from omega.system.errors import Failure
from rpiomega import paths
from rpiomega.apps import locations, records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.locations import AppPath, Location
from rpiomega.apps.project import redaction
from rpiomega.errors import BadInput, Refused
from rpiomega.remote import file_transfer
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote

MAX_EDIT_SIZE = 16 << 20  # bytes


@dataclass(frozen=True)
class DeployedApp:
    """An app with its current node. `service`: the one that the owner has named, or ""."""

    cluster: SshCluster
    record: AppRecord
    node: str
    service: str

    @classmethod
    def find(cls, session: Session, name: str) -> DeployedApp:
        """Return the app for APP or APP_SERVICE. Raise Refused if its node is down."""
        cluster = SshCluster(session)
        name, service = _resolve(cluster, name)
        node = cluster.placement.app_node(name)
        return cls(cluster, _app_record(session, name), node, service)

    @classmethod
    @contextlib.contextmanager
    def locked(cls, session: Session, name: str, timeout: float = in_progress.DEFAULT_TIMEOUT) -> Iterator[DeployedApp]:
        """Like `find`, under `Cluster.lock`: for each change of the app's files."""
        cluster = SshCluster(session)
        name, service = _resolve(cluster, name)
        with cluster.lock(name, timeout):
            node = cluster.placement.app_node(name)
            yield cls(cluster, _app_record(session, name), node, service)

    def locate(self, path: str) -> Location:
        """Return `locations.locate` of a path."""
        return locations.locate(self.record, path, self.service)

    def connect(self) -> Remote:
        """Connect to the app's node."""
        return self.cluster.session.node(self.node).remote


def _resolve(cluster: SshCluster, name: str) -> tuple[str, str]:
    if name in cluster.swarm.stacks:  # `app_node` explains that a stack is no app
        return name, ""
    return cluster.swarm.resolve(name)


def _record(session: Session, name: str) -> DeploymentRecord:
    records.require_own(session, name)
    record = records.read(session, name).get(name)
    if not record:
        raise BadInput(f"the master has no record of {name}", "`rpiomega ps` lists the apps and stacks")
    return record


def _app_record(session: Session, name: str) -> AppRecord:
    record = _record(session, name)
    if not isinstance(record, AppRecord):
        raise BadInput(f"{name} is a stack, not an app", "`rpiomega ps` lists the apps")
    return record


def config(session: Session, name: str, with_secrets: bool) -> dict[str, Any]:
    """Return the Compose file of a deployed app or stack, from the master's record."""
    record = _record(session, name)
    compose = escaped(record.version.compose) if isinstance(record, AppRecord) else record.compose
    compose = {key: section for key, section in compose.items() if section}
    return compose if with_secrets else redaction.redacted(compose)


def is_app(compose: dict[str, Any]) -> bool:
    """Return whether the result of `config` is that of an app."""
    return any(APP_LABEL in service.get("labels", {}) for service in compose["services"].values())


# -- cp ----------------------------------------------------------------------------------------------------


def download(session: Session, source: AppPath, destination: str) -> CopySummary:
    """Copy a file or directory of an app to a path of the workstation, or into it if that is a directory."""
    app = DeployedApp.find(session, source.name)
    location = app.locate(source.path)
    warn_of_nested_mounts(session, location)
    if destination.endswith("/"):
        Path(destination).mkdir(exist_ok=True)
    target = Path(os.path.realpath(destination))
    if target.is_dir():
        target /= _name_in_directory(source.path)
    with (
        file_stream.open_entry(str(target.parent), target.name) as entry,
        file_transfer.download(app.connect(), location.file) as stream,
    ):
        return file_stream.Unpacker(stream).unpack(entry)


def upload(app: DeployedApp, source: str, destination: str, owner: Owner | None) -> CopySummary:
    """Copy a file or directory of the workstation to a path of an app, or into it if that is a directory."""
    name = _name_in_directory(source)
    if name and _is_mount(app, os.path.join(destination, name)):
        destination = os.path.join(destination, name)
        name = ""
    location = app.locate(destination)
    location.require_writable()
    if not name:
        warn_of_nested_mounts(app.cluster.session, location)
    options = WriteOptions(name, owner, location.user)
    remote = app.connect()
    if name and destination.endswith("/"):
        empty_directory = [Header(DIRECTORY, name, 0o755).encode(), Header(END).encode()]
        file_transfer.upload(remote, location.file, replace(options, name=""), empty_directory)
    with file_stream.open_entry(*os.path.split(os.path.realpath(source))) as entry:
        entry.require(FILE, DIRECTORY)
        return file_transfer.upload(remote, location.file, options, file_stream.pack(entry))


def warn_of_nested_mounts(session: Session, location: Location) -> None:
    """Name the paths below a directory that a copy or restore of that directory does not reach."""
    for path in location.nested:
        session.warn(f"warning: {path} is another mount, and is not included")


def _name_in_directory(source: str) -> str:
    """Return the name that a source gets in a directory; "" for DIRECTORY/., which means its contents."""
    name = os.path.basename(source.rstrip("/"))
    return "" if name in (".", "..", "~") else name


def _is_mount(app: DeployedApp, path: str) -> bool:
    try:
        return not app.locate(path).file.relative
    except BadInput:
        return False


# -- edit --------------------------------------------------------------------------------------------------


def edit(session: Session, path: AppPath, timeout: int) -> None:
    """Open a file of an app in the owner's editor, save it, and offer a restart that may take `timeout` seconds."""
    app = DeployedApp.find(session, path.name)
    location = app.locate(path.path)
    location.require_writable()
    original = _read_file(app, location.file, path)
    if original is None:
        session.say(f"{path} is a new file")

    with _draft(path, original or b"") as draft:
        _run_editor(draft)
        content = draft.read_bytes()
        if content == (original or b""):
            session.say(f"{path} is unchanged")
            return
        # No lock while the editor is open, so the app may have moved.
        with DeployedApp.locked(session, path.name, timeout) as app:
            _save_file(app, app.locate(path.path), content, original)
    session.say(f"saved {path}")
    try:
        _offer_restart(app, location, timeout)
    except Failure as error:
        error.hint = error.hint or f"rpiomega logs {location.file.app}"
        if original is not None:
            command = shlex.join(["rpiomega", "cp", str(_private_copy(path, original)), str(path)])
            error.add_note(f"to undo the edit: {command} && rpiomega restart {location.file.app}")
        raise


def _read_file(app: DeployedApp, file: AppFile, path: AppPath) -> bytes | None:
    """Return the content of a file; None if it does not exist."""
    try:
        with file_transfer.download(app.connect(), file) as stream:
            header = file_stream.read_header(stream)
            if header.kind != FILE:
                raise BadInput(f"{path} is a {header.kind}", "name a file")
            if header.size > MAX_EDIT_SIZE:
                raise BadInput(f"{path} is too large to edit: {units.size(header.size)}", "use `rpiomega cp`")
            return b"".join(file_stream.read_content(stream, header))
    except Refused as error:
        if error.kind == "not_found":
            return None
        raise


def _save_file(app: DeployedApp, location: Location, content: bytes, original: bytes | None) -> None:
    expected = ABSENT if original is None else hashlib.sha256(original).hexdigest()
    options = WriteOptions(service_user=location.user, expected=expected)
    header = Header(FILE, "draft", 0o644, mtime=time.time(), size=len(content))
    file_transfer.upload(app.connect(), location.file, options, [header.encode(), content])


def _private_copy(path: AppPath, content: bytes) -> Path:
    """Write a file to a new directory among the drafts."""
    paths.drafts().mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"{path.name}-", dir=paths.drafts()))
    draft = folder / (_name_in_directory(path.path) or "draft")  # editors choose the syntax by the name
    draft.touch(0o600)
    draft.write_bytes(content)
    return draft


@contextlib.contextmanager
def _draft(path: AppPath, content: bytes) -> Iterator[Path]:
    """Yield a private copy of a file. After an error, a changed copy stays, and the error says where."""
    draft = _private_copy(path, content)
    folder = draft.parent
    try:
        yield draft
    except BaseException as error:
        is_untouched = list(folder.iterdir()) == [draft] and draft.read_bytes() == content  # no recovery file either
        if is_untouched:
            shutil.rmtree(folder)
        else:
            command = shlex.join(["rpiomega", "cp", str(draft), str(path)])
            error.add_note(f"your version is kept; to overwrite the app's file with it: {command}")
        raise
    shutil.rmtree(folder)


def _run_editor(file: Path) -> None:
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or shutil.which("nano") or "vi"
    # As for git, the variable is a shell command, and Ctrl-C belongs to the editor.
    with subprocess.Popen(["sh", "-c", f'trap : INT; {editor} "$1"', "sh", file]) as process:
        handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
        try:
            code = process.wait()
        finally:
            signal.signal(signal.SIGINT, handler)
    if code:
        raise Failure(f"`{editor}` exited with code {code}, so nothing was saved", "check $VISUAL and $EDITOR")


def _offer_restart(app: DeployedApp, location: Location, timeout: int) -> None:
    """Restart the services that see a file if the owner agrees. Stopped services and finished jobs stay as they are."""
    session = app.cluster.session
    name = location.file.app
    state = app.cluster.query(app.node, control.read_state, name) or AppState()
    idle = {key for key, service in state.services.items() if service.state in (STOPPED, FINISHED)}
    services = [service for service in location.services if service not in idle]
    if not services:
        session.say(f"{name} reads it at its next start")
        return
    words = name if len(app.record.version.services) == len(services) else " ".join([name, *services])
    if session.yes or session.ask(f"Restart {words}?", default=False):
        with app.cluster.lock(name, timeout):
            node = app.cluster.placement.app_node(name)
            app.cluster.call(node, control.start, name, services, timeout, restart=True)
        proxy_check.check_started(app.cluster, app.record)
        session.say(f"restarted {words}")
    else:
        session.say(f"next: rpiomega restart {words}{session.site_option}")
