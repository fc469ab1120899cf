"""
A node's local Docker volume: its state, and the operations that install a copy and retire the original.

The copy is written to a staging directory next to the volume's `_data`, then renamed to `_data`. An origin file names
the source node: until the services run here, the volume on that node is the valid one. A directory of an app
counts as a volume, with its path as its name.
"""

from __future__ import annotations

import contextlib
import dataclasses
import http.client
import json
import os
import shutil
import signal
from dataclasses import dataclass, field
from typing import IO, Any
from urllib.parse import quote

from omega.core import dockerd, files, image_pull, local_api
from rpiomega.node import api
from rpiomega.node.errors import StepError
from rpiomega.node.volume import tree

WORK_DIRECTORY = ".rpiomega-moving"  # next to `_data`; contains `data` (the staging directory), `origin` and `lock`
ENGINE_TIMEOUT = 120.0  # seconds
TASK_LABEL = "com.docker.swarm.task.id"
BACKUP_LABEL = "rpiomega.backup"


@dataclass(frozen=True)
class VolumeState:
    """A Docker volume on one node. Sizes are in bytes.

    :param free: the free space of the file system with Docker's volumes
    :param standalone: names of the running containers that use the volume and belong to no service
    :param staged: the size of an unfinished copy
    :param copied_from: the source node, if the data is a copy whose move is unfinished
    :param modified: that copy has been written to
    :param mounted: a running container uses the volume
    """

    free: int
    exists: bool = False
    driver: str = ""
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    standalone: list[str] = field(default_factory=list)
    has_data: bool = False
    size: int = 0
    staged: int = 0
    copied_from: str = ""
    modified: bool = False
    mounted: bool = False


def inspect(name: str) -> dict[str, Any] | None:
    """Return a volume as the Engine API describes it, or None if it does not exist."""
    if name.startswith("/"):
        return {"Driver": "local", "Options": {}, "Labels": {}, "Mountpoint": os.path.realpath(name)}
    try:
        status, volume = _request("GET", f"/volumes/{quote(name)}", expected=(http.client.NOT_FOUND,))
    except StepError as error:
        if dockerd.NO_VOLUME in error.message:
            return None
        raise
    return volume if status == http.client.OK else None


def data_directory(name: str) -> str:
    """Return the directory with a volume's data. Raise StepError if the volume does not exist."""
    volume = inspect(name)
    if not volume:
        raise StepError(f"volume {name} no longer exists", "see `docker volume ls` on that node")
    return str(volume["Mountpoint"])


def staging_directory(name: str) -> str:
    """Return the directory with the unfinished copy of a volume. Raise as `data_directory`."""
    return _work_path(data_directory(name), "data")


def require_unused(name: str) -> None:
    """Raise StepError if a running container mounts a volume."""
    if names := " ".join(container["Names"][0].lstrip("/") for container in containers(name)):
        hint = f"`docker stop {names}`, then run the same command again"
        raise StepError(f"containers still use volume {name}: {names}", hint)


def containers(name: str) -> list[dict[str, Any]]:
    """Return the running or paused containers that mount a volume."""
    matches = _request("GET", f"/containers/json?filters={quote(json.dumps({'volume': [name]}))}")[1]
    # The filter also matches mount paths.
    return [item for item in matches if any(mount.get("Name") == name for mount in item.get("Mounts") or ())]


def read_state(name: str) -> VolumeState:
    """Return the state of a volume on this node."""
    folder = name if name.startswith("/") else os.path.join(_request("GET", "/info")[1]["DockerRootDir"], "volumes")
    while not os.path.exists(folder):
        folder = os.path.dirname(folder)
    space = os.statvfs(folder)
    free = space.f_bavail * space.f_frsize
    volume = inspect(name)
    if not volume:
        return VolumeState(free)
    running = containers(name)
    state = VolumeState(
        free,
        exists=True,
        driver=volume["Driver"],
        options=volume["Options"] or {},
        labels=volume["Labels"] or {},
        standalone=[item["Names"][0].lstrip("/") for item in running if TASK_LABEL not in (item.get("Labels") or {})],
        mounted=bool(running),
    )
    if state.driver != "local" or state.options:
        return state
    mountpoint = volume["Mountpoint"]
    size, last_change = _usage(mountpoint)
    staged, _ = _usage(_work_path(mountpoint, "data"))
    state = dataclasses.replace(state, has_data=_has_data(mountpoint), size=size, staged=staged)
    origin_file = _work_path(mountpoint, "origin")
    origin = json.loads(files.read(origin_file) or "null")
    if not origin or not os.path.isdir(mountpoint) or os.stat(mountpoint).st_ino != origin["inode"]:
        return state
    modified = last_change > os.stat(origin_file).st_mtime_ns
    return dataclasses.replace(state, copied_from=origin["source"], modified=modified)


def pull(image: str, report: image_pull.Report) -> str:
    """Pull an image if it is missing; return the error, or "". The swarm may still pull it with its registry login."""

    def present() -> bool:
        return _request("GET", f"/images/{quote(image)}/json", expected=(http.client.NOT_FOUND,))[0] == http.client.OK

    if not image or present():
        return ""
    if error := image_pull.pull(image, report):
        return f"cannot pull image {image}: {error}"
    return "" if present() else f"cannot pull image {image}"


def create(name: str, labels: dict[str, str]) -> str:
    """Create a local volume unless it exists; return its data directory."""
    _request("POST", "/volumes/create", {"Name": name, "Driver": "local", "Labels": labels})
    return data_directory(name)


def prepare(name: str) -> tuple[str, IO[str]]:
    """
    Prepare a volume for a copy; return its staging directory, and a locked file that the caller keeps open.

    The files of an interrupted copy are reused. A process that still holds the lock belongs to a workstation that has
    disappeared, and is killed.

    :raises StepError: the volume is in use, or has other data
    """
    mountpoint = data_directory(name)
    staging = staging_directory(name)
    os.makedirs(staging, mode=0o700, exist_ok=True)
    lock = open(_work_path(mountpoint, "lock"), "w", encoding="ascii")  # noqa: SIM115 - the caller closes it
    if holder := files.holder(lock.name):
        with contextlib.suppress(ProcessLookupError):
            os.kill(holder, signal.SIGKILL)
    files.lock(lock, 10)
    os.makedirs(mountpoint, exist_ok=True)
    require_unused(name)
    if os.listdir(mountpoint):
        state = read_state(name)
        if not state.copied_from or state.modified:
            raise StepError(f"volume {name} already has data", "move or remove it first (`docker volume ls`)")
        shutil.rmtree(staging)
        os.rename(mountpoint, staging)
        os.mkdir(mountpoint, 0o755)
        files.sync_folder(os.path.dirname(mountpoint))
    files.remove(_work_path(mountpoint, "origin"))
    return staging, lock


def install(name: str, source: str) -> None:
    """Make the staged copy from the node `source` the volume's data. Raise StepError if the volume is in use."""
    mountpoint = data_directory(name)
    require_unused(name)
    if os.listdir(mountpoint):
        raise StepError(f"volume {name} already has data", "move or remove it first (`docker volume ls`)")
    os.rmdir(mountpoint)
    os.rename(_work_path(mountpoint, "data"), mountpoint)
    files.sync_folder(os.path.dirname(mountpoint))
    origin = {"source": source, "inode": os.stat(mountpoint).st_ino}
    files.write(_work_path(mountpoint, "origin"), json.dumps(origin), 0o600)


def finalize(name: str) -> None:
    """Remove the record that a volume is a copy: from now on it is the valid one."""
    if volume := inspect(name):
        shutil.rmtree(_work_path(volume["Mountpoint"]), ignore_errors=True)


def retire(name: str) -> str:
    """Move a volume's data to a new volume, and remove the empty one. Return the new name; "" if there was no data."""
    volume = inspect(name)
    new_name = ""
    if name.startswith("/"):
        if os.path.exists(old := os.path.realpath(name)):
            os.rename(old, new_name := files.free_name(f"{old}.moved"))
        return new_name
    if volume and _has_data(volume["Mountpoint"]):
        require_unused(name)
        number = 1
        new_name = f"{name}.moved"
        while (existing := inspect(new_name)) and _has_data(existing["Mountpoint"]):
            number += 1
            new_name = f"{name}.moved-{number}"
        old = volume["Mountpoint"]
        new = create(new_name, {**(volume["Labels"] or {}), BACKUP_LABEL: "no"})
        with contextlib.suppress(FileNotFoundError):
            os.rmdir(new)
        os.rename(old, new)
        os.mkdir(old, 0o755)
        for mountpoint in (new, old):
            files.sync_folder(os.path.dirname(mountpoint))
    # CONFLICT: exited containers still refer to the volume.
    _request("DELETE", f"/volumes/{quote(name)}", expected=(http.client.NOT_FOUND, http.client.CONFLICT))
    return new_name


def _request(method: str, path: str, body: Any = None, expected: tuple[int, ...] = ()) -> tuple[int, Any]:
    """Return the engine's (status, body). Raise StepError for an error status that is not `expected`."""
    try:
        response = local_api.request(api.DOCKER, method, path, ENGINE_TIMEOUT, body)
    except ConnectionError as error:
        raise StepError(f"the Docker Engine is unreachable: {error}", "see `journalctl -u docker`") from None
    if response.status >= http.client.BAD_REQUEST and response.status not in expected:
        raise StepError(f"the Docker Engine refused {method} {path}: {response.message}", "see `journalctl -u docker`")
    return response.status, response.data


def _work_path(mountpoint: str, *names: str) -> str:
    folder, name = os.path.split(mountpoint)
    return os.path.join(folder, WORK_DIRECTORY if name == "_data" else f"{WORK_DIRECTORY}-{name}", *names)


def _has_data(mountpoint: str) -> bool:
    return os.path.isdir(mountpoint) and bool(os.listdir(mountpoint))


def _usage(directory: str) -> tuple[int, int]:
    """Return (allocated bytes, newest ctime in nanoseconds) of a directory tree; zeros if it does not exist."""
    size = last_change = 0
    if os.path.isdir(directory):
        for _, status in tree.walk(directory):
            size += status.st_blocks * 512
            last_change = max(last_change, status.st_ctime_ns)
    return size, last_change
