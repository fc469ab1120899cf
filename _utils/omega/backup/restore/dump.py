"""Restores a database dump by piping it into the command in the container's restore label.

The command runs in the service's running container or, if there is none, in a temporary container (see `standalone`)
with empty data directories.
"""

from __future__ import annotations

import contextlib
import os
import socket
import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from omega.apps.model import owner_labels
from omega.backup import dump
from omega.backup.facts import BackupContainer
from omega.backup.restore import fetch, standalone
from omega.backup.restore.destinations import Destinations
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository.errors import ResticError, RestoreError
from omega.repository.restic import Repository
from omega.system import dockerd, files
from omega.system.polling import until, until_clear

if TYPE_CHECKING:
    from docker import DockerClient

TIMEOUT = 6 * 3600  # seconds
ACCEPT_TIMEOUT = 60.0  # seconds to retry while a freshly started server refuses connections
_OUTPUT_TAIL = 2000


def running_container(users: Iterable[BackupContainer]) -> BackupContainer | None:
    """Return the running container to load the dump into, or None.

    The container must have both commands as its own labels. A command from a manifest runs only in a temporary
    container.
    """
    labelled = (
        container
        for container in users
        if container.labels.get(owner_labels.RESTORE) and container.labels.get(owner_labels.DUMP)
    )
    return next((container for container in labelled if container.status == "running"), None)


def restore_command(manifest: dict[str, Any], container: BackupContainer | None) -> str:
    """Return the restore command from the running container's label or, without a container, from the manifest.

    :raises RestoreError: not_restored: there is no restore command
    """
    command = (container.labels if container else _saved_container(manifest)["labels"]).get(owner_labels.RESTORE)
    if not command:
        path = manifest["dump"]["path"]
        hint = (
            "add the label (see `rpiomega help backup backup-of-databases`), "
            f"or extract the dump with `rpiomega restore file NODE:{path}`"
        )
        raise RestoreError(
            "not_restored", f"the backup is a dump, but the service has no {owner_labels.RESTORE} label", hint
        )
    return str(command)


@contextlib.contextmanager
def downloaded(
    repository: Repository, snapshot: dict[str, Any], manifest: dict[str, Any], subject: str, dirs: BackupDirs
) -> Iterator[str]:
    """Download the dump in a snapshot to a temporary file and yield its path.

    :raises RestoreError: damaged: checksum mismatch; no_space
    """
    dump_info = manifest["dump"]
    fetch.require_space(dirs.state, int(dump_info["size"]), subject)
    scratch = tempfile.mkdtemp(prefix="restore-", dir=dirs.state)
    try:
        path = fetch.restore_into(repository, snapshot, dump_info["path"], scratch)
        if files.sha256(path) != dump_info["sha256"]:
            raise RestoreError(
                "damaged", "the dump does not match its checksum", "choose another backup with --at", subject
            )
        yield path
    finally:
        files.discard_tree(scratch)


def load_into_container(client: DockerClient, container: BackupContainer, path: str, kept: str) -> None:
    """Dump the database of a running container to `kept`, then load the dump at `path` into it.

    :raises RestoreError: not_restored: the dump command or the restore command failed
    """
    try:
        dump.write(client, container, container.labels[owner_labels.DUMP], kept)
    except ResticError as error:
        service = container.labels.get(dockerd.SERVICE_NAME)
        stop = f"docker service scale {service}=0" if service else f"docker stop {container.name}"
        hint = f"nothing was changed. Run `{stop}` and restore again, which keeps the volume's files instead of a dump"
        raise RestoreError("not_restored", f"cannot dump the current database: {error.message}", hint) from error
    with open(kept, "rb") as file:
        os.fsync(file.fileno())
    if problem := _run_restore_command(client, container.id, container.labels[owner_labels.RESTORE], path):
        hint = f"the database may be incomplete; a dump from before the restore is at {kept}"
        raise RestoreError("not_restored", problem, hint, f"container {container.name}")


def load_into_directories(
    client: DockerClient,
    manifest: dict[str, Any],
    path: str,
    folders: Mapping[str, str],
    dirs: BackupDirs,
    destinations: Destinations,
) -> None:
    """Build a database from the dump at `path`, using a temporary container.

    :param folders: {volume name or bind mount path: new directory for its files}
    :raises RestoreError: not_restored: the restore command failed
    :raises omega.board.docker.engine.EngineError: the image cannot be pulled, or a Docker request failed
    """
    command = restore_command(manifest, None)

    def load(idle: bool, prefix: str = "") -> None:
        with standalone.temporary_container(
            client, manifest["container"], folders, _secrets_dir(dirs), destinations, idle
        ) as container:
            timeout = 0 if idle else ACCEPT_TIMEOUT
            if problem := until_clear(
                lambda: _run_restore_command(client, container, command, path), timeout, (), pause=2
            ):
                hint = "nothing was changed; try another backup with --at; for a volume: start its service, add --force"
                raise RestoreError("not_restored", prefix + problem, hint)

    try:
        load(idle=False)
    except standalone.StartError as error:
        # The app may not start without a network. An embedded database such as SQLite can be loaded without the app.
        for folder in folders.values():
            files.remove_tree(folder)
        load(idle=True, prefix=f"{error.message}; with the app not running, ")


def clean_up(client: DockerClient, dirs: BackupDirs) -> None:
    """Remove the temporary container left by an interrupted `load_into_directories`."""
    standalone.remove_containers(client, _secrets_dir(dirs))


def _secrets_dir(dirs: BackupDirs) -> str:
    return os.path.join(dirs.run, "restore-secrets")


def _saved_container(manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the manifest entry of the container that produced the dump."""
    return next(container for volume in manifest["volumes"] for container in volume.get("containers") or ())


def _run_restore_command(client: DockerClient, container: str, command: str, path: str) -> str:
    """Run the restore command with the dump on stdin. Return an error message, or "" on success."""
    with api_errors("cannot run the restore command", "see `docker ps`"):
        execution = client.api.exec_create(container, dump.command_argv(command), stdin=True, stdout=True, stderr=True)
        stream = client.api.exec_start(execution["Id"], socket=True)
        raw = getattr(stream, "_sock", stream)
        raw.settimeout(TIMEOUT)
        output: list[bytes] = []
        # Read the output concurrently: once its output buffer is full, the command would stop reading the dump.
        reader = threading.Thread(target=_read_output, args=(raw, output), daemon=True)
        reader.start()
        try:
            with open(path, "rb") as file, contextlib.suppress(BrokenPipeError, ConnectionResetError):
                while block := file.read(1 << 16):
                    raw.sendall(block)
                raw.shutdown(socket.SHUT_WR)
            reader.join(TIMEOUT)
        finally:
            stream.close()
        code = _exit_code(client, execution["Id"])
    return f"the restore command exited with code {code}{dump.error_suffix(b''.join(output))}" if code else ""


def _read_output(raw: socket.socket, output: list[bytes]) -> None:
    """Collect the tail of the command's output. Each frame has an 8-byte header (Engine API, ContainerAttach)."""
    pending = b""
    with contextlib.suppress(OSError):
        while block := raw.recv(1 << 16):
            pending += block
            while len(pending) >= 8 and len(pending) >= 8 + int.from_bytes(pending[4:8], "big"):
                size = int.from_bytes(pending[4:8], "big")
                output[:] = [(b"".join(output) + pending[8 : 8 + size])[-_OUTPUT_TAIL:]]
                pending = pending[8 + size :]


def _exit_code(client: DockerClient, exec_id: str) -> int:
    def exited() -> bool:
        return not client.api.exec_inspect(exec_id)["Running"]

    until(exited, 30, "the end of the restore command")
    return int(client.api.exec_inspect(exec_id)["ExitCode"])
