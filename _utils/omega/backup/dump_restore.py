"""
Restores a dump: the command in the container's label gets it on its standard input. That is the service's running
container, or else a temporary one (`standalone`) on new, empty folders.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from omega.backup import dump, fetch, pick, standalone
from omega.backup.facts import Container
from omega.backup.pick import RestoreError
from omega.backup.restic import Repository
from omega.backup.restic_errors import ResticError
from omega.backup.settings import Places
from omega.core import dockerd, files, service_data
from omega.core.polling import until, until_clear
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

LABEL = "rpiomega.backup.restore"
DUMP_LABEL = "rpiomega.backup.dump"
TIMEOUT = 6 * 3600  # seconds
ACCEPT_TIMEOUT = 60.0  # seconds in which a server that has just started may refuse its clients
_TAIL = 2000


def running_container(manifest: dict[str, Any], users: Iterable[Container]) -> Container | None:
    """Return the running container into which a dump is restored, None if there is none."""
    # The labels of a service are known to managers only; the manifest has them from the time of the dump.
    saved = _saved_container(manifest)["name"].split(".")[0]
    able = (item for item in users if item.labels.get(LABEL) or item.name.split(".")[0] == saved)
    return next((item for item in able if item.status == "running"), None)


def restore_command(manifest: dict[str, Any], item: Container | None) -> str:
    """Return the command that reads the dump: that of the running container `item`, else the saved one.

    :raises RestoreError: not_restored: there is none
    """
    command = (item.labels.get(LABEL) if item else "") or _saved_container(manifest)["labels"].get(LABEL)
    if not command:
        hint = f"add the label (docs/backup.md); `rpiomega restore file` of {manifest['dump']['path']} gives the dump"
        raise RestoreError("not_restored", f"it is saved as a dump, and its service has no label {LABEL}", hint)
    return str(command)


def kept_path(places: Places, name: str) -> str:
    """Return a new path for the dump of the database that a restore of volume `name` replaces."""
    file = f"{service_data.slug(name)}.before-restore-{pick.stamp(time.time())}"
    return files.free_name(os.path.join(places.state, "kept", file), ".dump")


@contextlib.contextmanager
def fetched(
    repository: Repository, row: dict[str, Any], manifest: dict[str, Any], what: str, places: Places
) -> Iterator[str]:
    """Yield the path of a temporary file with the dump of a snapshot.

    :raises RestoreError: damaged: the dump is not what the manifest says; no_space
    """
    noted = manifest["dump"]
    fetch.room(places.state, int(noted["size"]), what)
    scratch = tempfile.mkdtemp(prefix="restore-", dir=places.state)
    try:
        path = fetch.into(repository, row, noted["path"], scratch)
        if files.sha256(path) != noted["sha256"]:
            raise RestoreError("damaged", "the dump is not what its manifest says", "give another --at", what)
        yield path
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def into_running(client: DockerClient, item: Container, manifest: dict[str, Any], path: str, kept: str) -> None:
    """Dump the database of a running container to `kept`, then replace it by the dump in `path`.

    :raises RestoreError: not_restored: one of the two commands failed
    """
    try:
        dump.write(client, item, item.labels.get(DUMP_LABEL) or manifest["dump"]["command"], kept)
    except ResticError as error:
        service = item.labels.get(dockerd.SERVICE_NAME)
        stop = f"docker service scale {service}=0" if service else f"docker stop {item.name}"
        hint = f"nothing was changed. `{stop}`, then restore again: the volume's files are kept instead"
        raise RestoreError("not_restored", f"the present database cannot be kept: {error.cause}", hint) from error
    with open(kept, "rb") as file:
        os.fsync(file.fileno())
    if problem := _feed(client, item.id, restore_command(manifest, item), path):
        hint = f"the database may be incomplete; its dump from before the restore is {kept}"
        raise RestoreError("not_restored", problem, hint, f"container {item.name}")


def into_folders(
    client: DockerClient, manifest: dict[str, Any], path: str, folders: Mapping[str, str], places: Places
) -> None:
    """Create a database from the dump in `path`, with a temporary container.

    :param folders: {volume name or bind path: a new path that gets its files}
    :raises RestoreError: not_restored: the restore command failed
    :raises omega.docker.engine.EngineError: the image cannot be pulled, or the engine refused
    """
    command = restore_command(manifest, None)

    def load(idle: bool, before: str = "") -> None:
        with standalone.running(client, manifest["container"], folders, _secrets(places), idle) as container:
            timeout = 0 if idle else ACCEPT_TIMEOUT
            if problem := until_clear(lambda: _feed(client, container, command, path), timeout, (), pause=2):
                hint = "nothing was changed; start the service, then restore again with --force"
                raise RestoreError("not_restored", before + problem, hint)

    try:
        load(idle=False)
    except standalone.NotStarted as error:
        # An app may not run without its network. A database without a server, such as SQLite, does not need it.
        for folder in folders.values():
            files.remove_tree(folder)
        load(idle=True, before=f"{error.cause}; without it ")


def clear(client: DockerClient, places: Places) -> None:
    """Remove the container that an interrupted `into_folders` has left."""
    standalone.clear(client, _secrets(places))


def _secrets(places: Places) -> str:
    return os.path.join(places.run, "restore-secrets")


def _saved_container(manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the manifest's entry of the container that wrote the dump."""
    return next(one for volume in manifest["volumes"] for one in volume["containers"])


def _feed(client: DockerClient, container: str, command: str, path: str) -> str:
    """Run the restore command with the dump as its input; return why it failed, "" if it did not."""
    what = "the restore command"
    with asking(f"{what} cannot be run", "see `docker ps`"):
        made = client.api.exec_create(container, dump.arguments(command), stdin=True, stdout=True, stderr=True)
        stream = client.api.exec_start(made["Id"], socket=True)
        raw = getattr(stream, "_sock", stream)
        raw.settimeout(TIMEOUT)
        said: list[bytes] = []
        # Read its output at the same time: with a full buffer the command would stop reading the dump.
        reader = threading.Thread(target=_read, args=(raw, said), daemon=True)
        reader.start()
        try:
            with open(path, "rb") as file, contextlib.suppress(BrokenPipeError, ConnectionResetError):
                while block := file.read(1 << 16):
                    raw.sendall(block)
                raw.shutdown(socket.SHUT_WR)
            reader.join(TIMEOUT)
        finally:
            stream.close()
        code = _code(client, made["Id"])
    return f"{what} ended with code {code}{dump.because(b''.join(said))}" if code else ""


def _read(raw: socket.socket, said: list[bytes]) -> None:
    """Keep the end of what the command prints (Engine API, ContainerAttach: frames with a header of 8 bytes)."""
    pending = b""
    with contextlib.suppress(OSError):
        while block := raw.recv(1 << 16):
            pending += block
            while len(pending) >= 8 and len(pending) >= 8 + int.from_bytes(pending[4:8], "big"):
                size = int.from_bytes(pending[4:8], "big")
                said[:] = [(b"".join(said) + pending[8 : 8 + size])[-_TAIL:]]
                pending = pending[8 + size :]


def _code(client: DockerClient, identity: str) -> int:
    def ended() -> bool:
        return not client.api.exec_inspect(identity)["Running"]

    until(ended, 30, "the end of the restore command")
    return int(client.api.exec_inspect(identity)["ExitCode"])
