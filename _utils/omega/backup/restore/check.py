"""Validates the restored files of a group during a drill, by file type and with each service's check command."""

from __future__ import annotations

import contextlib
import os
import re
import sqlite3
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from omega.apps.model import owner_labels
from omega.backup import dump
from omega.backup.facts import Volume, mount_name, volume_path
from omega.backup.restore import compare
from omega.board.docker.engine import EngineError, api_errors
from omega.cluster.consul import snapshot as consul_snapshot
from omega.cluster.consul.client import ConsulError
from omega.repository.errors import RestoreError
from omega.system import dockerd
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient
    from docker.models.containers import Container
    from docker.types import Mount

CONTAINER_LABEL = "rpiomega.drill"  # marks the containers that a drill creates
MOUNT_POINT = "/rpiomega-restored"
TIMEOUT = 900  # seconds per check command
MAX_DATABASES = 20  # SQLite files checked per group
MAX_DATABASE_SIZE = 256 << 20  # bytes
_SQLITE_MAGIC = b"SQLite format 3\0"
# SQLite errors for a collation, function or tokenizer that only the application provides. FTS5 gives "SQL logic error".
_MISSING_EXTENSION = re.compile(r"no such (collation|function|module)|unknown (function|tokenizer)|SQL logic error")
# swarmkit: manager/state/raft/storage and node/node.go
_MANAGER_FILES = ("raft/wal-v3-encrypted", "certificates/swarm-node.crt", "certificates/swarm-node.key")


class ImageMissingError(EngineError):
    """The image needed to run a check command is not on this node."""


@dataclass(frozen=True)
class ServiceCheck:
    """The check command of a container that used a backed-up volume, as recorded in the manifest."""

    name: str
    image: str
    image_id: str
    command: str


def service_checks(manifest: dict[str, Any]) -> list[ServiceCheck]:
    """Return the distinct check commands in a manifest.

    If the volume's files were saved instead of a dump, commands that expect a dump are omitted.
    """
    checks: dict[str, ServiceCheck] = {}
    for volume in manifest.get("volumes") or ():
        for container in volume.get("containers") or ():
            labels = container.get("labels") or {}
            command = labels.get(owner_labels.CHECK)
            if command and ("dump" in manifest or labels.get(owner_labels.BACKUP) != "dump"):
                service = ServiceCheck(
                    container["name"], container.get("image", ""), container.get("image_id", ""), command
                )
                checks.setdefault(f"{service.image} {command}", service)
    return list(checks.values())


def run(client: DockerClient, service: ServiceCheck, manifest: dict[str, Any], root: str) -> None:
    """Run a check command on the restored data, in a container of the service's image without a network.

    Each volume is mounted at MOUNT_POINT/NAME (a bind mount at MOUNT_POINT/PATH). If a container on this node uses the
    volume, it is also mounted at that container's mount path. A dump is available as MOUNT_POINT/dump.

    :param root: directory that the manifest's paths were restored under
    :raises RestoreError: not_restored: the command failed or timed out
    :raises ImageMissingError: the image is not on this node
    :raises EngineError: a Docker request failed
    """
    subject = f"check command of {service.name}"
    with api_errors(f"cannot run the {subject}", "see `docker images` and `journalctl -u docker`"):
        container = client.containers.create(
            _local_image(client, service),
            command=dump.command_argv(service.command),
            entrypoint="",
            network_mode="none",
            mounts=_mounts(client, manifest, root),
            environment={"RPIOMEGA_RESTORED": MOUNT_POINT},
            labels={CONTAINER_LABEL: service.name},
            mem_limit="512m",
            pids_limit=512,
        )
        try:
            container.start()
            code = _wait(container, subject)
            output = container.logs(tail=5)
        finally:
            container.remove(force=True, v=True)
    if code:
        cause = f"exited with code {code}{dump.error_suffix(output)}"
        raise RestoreError("not_restored", cause, "", subject)


def remove_containers(client: DockerClient) -> None:
    """Remove the containers left by an interrupted drill."""
    with api_errors("cannot remove the containers of an interrupted drill"):
        for container in client.containers.list(all=True, filters={"label": CONTAINER_LABEL}):
            container.remove(force=True, v=True)


def validate_files(group: str, root: str, paths: list[str]) -> None:
    """Validate restored files by type: a Consul snapshot, a swarm manager's state, SQLite databases.

    :param paths: the group's original paths, restored under `root`
    :raises RestoreError: damaged
    """
    if group == "consul":
        _validate_consul(root, paths)
    elif group == "swarm":
        _validate_swarm(root, paths)
    elif group.startswith("volume:"):
        for path in _databases(root, paths):
            _validate_sqlite(path, path[len(root) :])


def _local_image(client: DockerClient, service: ServiceCheck) -> str:
    import docker

    for name in filter(None, (service.image_id, service.image)):
        with contextlib.suppress(docker.errors.NotFound):
            client.api.inspect_image(name)
            return name
    raise ImageMissingError(f"image {service.image} is not on this node", f"run `docker pull {service.image}`")


def _wait(container: Container, subject: str) -> int:
    import requests

    try:
        return int(container.wait(timeout=TIMEOUT)["StatusCode"])
    except (requests.exceptions.ReadTimeout, requests.exceptions.ConnectionError):
        raise RestoreError("not_restored", f"timed out after {TIMEOUT} s", "", subject) from None


def _mounts(client: DockerClient, manifest: dict[str, Any], root: str) -> list[Mount]:
    from docker.types import Mount

    dump_info = manifest.get("dump")
    if dump_info:
        return [
            Mount(MOUNT_POINT, _restored_path(root, os.path.dirname(dump_info["path"])), type="bind", read_only=True)
        ]
    mounts = []
    for entry in manifest.get("volumes") or ():
        volume = Volume(
            entry["name"],
            options=entry.get("options") or {},
            path=entry.get("path") or "",
            bind_target=entry.get("data") or "",
        )
        for target in (f"{MOUNT_POINT}/{volume.name.lstrip('/')}", *_destinations(client, volume.name)):
            mounts.append(Mount(target, _restored_path(root, volume_path(volume)), type="bind"))
    return mounts


def _restored_path(root: str, path: str) -> str:
    """Return where a path was restored. Raise RestoreError (damaged) if a symlink leads to the node's own files."""
    real = os.path.realpath(root + path)
    if not within(real, os.path.realpath(root)):
        raise RestoreError("damaged", "a symlink in the snapshot leads out of the restored data", "", path)
    return real


def _destinations(client: DockerClient, name: str) -> list[str]:
    containers = client.api.containers(all=True)
    targets = {m["Destination"] for info in containers for m in info.get("Mounts") or () if mount_name(m) == name}
    return sorted(targets)[:1]


def _validate_consul(root: str, paths: list[str]) -> None:
    snapshots = [path for path in _regular_files(root, paths) if path.endswith(".snap")]
    if not snapshots:
        raise RestoreError("damaged", "the backup contains no Consul snapshot", "", "consul")
    for path in snapshots:
        try:
            consul_snapshot.inspect(path)
        except ConsulError as error:
            raise RestoreError("damaged", str(error).replace(root, ""), "", "consul") from None


def _validate_swarm(root: str, paths: list[str]) -> None:
    """Check that a manager could start from the restored state: it needs its certificate and the Raft log."""
    for path in (path for path in paths if os.path.basename(path) == "swarm"):
        if dockerd.autolocked(root + os.path.dirname(path)):
            hint = "run `docker swarm update --autolock=false` on a manager"
            raise RestoreError("damaged", "an autolocked swarm cannot be restored", hint, "swarm")
        for name in _MANAGER_FILES:
            restored = f"{root}{path}/{name}"
            non_empty = (
                os.listdir(restored)
                if os.path.isdir(restored)
                else os.path.isfile(restored) and os.path.getsize(restored)
            )
            if not non_empty:
                raise RestoreError("damaged", f"{path}/{name} is missing or empty", "", "swarm")


def _databases(root: str, paths: list[str]) -> Iterator[str]:
    remaining = MAX_DATABASES
    for path in _regular_files(root, paths):
        if remaining and 0 < os.path.getsize(path) <= MAX_DATABASE_SIZE and _read_magic(path) == _SQLITE_MAGIC:
            remaining -= 1
            yield path


def _validate_sqlite(path: str, name: str) -> None:
    try:
        with contextlib.closing(sqlite3.connect(path, timeout=30)) as database:
            result = str(database.execute("PRAGMA quick_check(1)").fetchone()[0])
    except sqlite3.DatabaseError as error:
        result = "ok" if _MISSING_EXTENSION.match(str(error)) else str(error)
    if result != "ok":
        hint = "back up the volume in mode pause or dump; see `rpiomega help backup`"
        raise RestoreError("damaged", f"the SQLite database is damaged: {' '.join(result.split())[:200]}", hint, name)


def _read_magic(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(len(_SQLITE_MAGIC))


def _regular_files(root: str, paths: list[str]) -> Iterator[str]:
    for path in paths:
        yield from compare.regular_files(root + path)
