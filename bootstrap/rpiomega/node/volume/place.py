"""
A local volume on a node: its state, and the steps by which a copy becomes the volume and the original is set aside.

The copy is made in a folder beside the volume's `_data`, then renamed to `_data`. A file beside it names the node it
was copied from: until the services run here, the volume on that node is the valid one.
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

from omega.core import dockerd, files
from rpiomega.node import api
from rpiomega.node.errors import StepError
from rpiomega.node.volume import tree

FOLDER = ".rpiomega-moving"
SLOW = 120.0  # seconds that a busy engine may take
TASK = "com.docker.swarm.task.id"
IN_USE = "see `docker ps` on that node, then run the same command again"  # the hint
BACKUP = "rpiomega.backup"  # the label of omega.backup.plan


@dataclass(frozen=True)
class Volume:
    """A Docker volume on a node. `free`: free bytes of the disk with the volumes; `data`: whether the volume has any;
    `copy`: the node whose volume was copied to it, "" for none; `used`: whether that copy was written to since;
    `staged`: bytes of an unfinished copy; `plain`: names of running containers that use it and belong to no service;
    `mounted`: whether any running container uses it.
    """

    free: int
    exists: bool = False
    driver: str = ""
    options: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    plain: list[str] = field(default_factory=list)
    data: bool = False
    bytes: int = 0
    staged: int = 0
    copy: str = ""
    used: bool = False
    mounted: bool = False


def ask(method: str, path: str, body: Any = None, known: tuple[int, ...] = ()) -> tuple[int, Any]:
    """Return (status, answer) of the engine. Raise StepError for an error whose status is not in `known`."""
    try:
        status, answer = dockerd.ask(method, path, SLOW, api.DOCKER, body)
    except (OSError, http.client.HTTPException) as error:
        raise StepError(f"the Docker Engine does not answer: {error}", "see `journalctl -u docker`") from None
    if status >= http.client.BAD_REQUEST and status not in known:
        said = answer.get("message") if isinstance(answer, dict) else answer
        raise StepError(f"the Docker Engine refused {method} {path}: {said}", "see `journalctl -u docker`")
    return status, answer


def inspect(name: str) -> dict[str, Any] | None:
    """Return a volume as the engine describes it, None if there is none."""
    try:
        status, found = ask("GET", f"/volumes/{quote(name)}", known=(http.client.NOT_FOUND,))
    except StepError as error:
        if dockerd.NO_VOLUME in error.cause:
            return None
        raise
    return found if status == http.client.OK else None


def users(name: str) -> list[dict[str, Any]]:
    """Return the running or paused containers that have the volume."""
    found = ask("GET", f"/containers/json?filters={quote(json.dumps({'volume': [name]}))}")[1]
    # The filter also takes the beginning of a path.
    return [one for one in found if any(mount.get("Name") == name for mount in one.get("Mounts") or ())]


def look(name: str) -> Volume:
    """Return what a node has of a volume."""
    volumes = os.path.join(ask("GET", "/info")[1]["DockerRootDir"], "volumes")
    space = os.statvfs(volumes)
    free, found = space.f_bavail * space.f_frsize, inspect(name)
    if not found:
        return Volume(free)
    running = users(name)
    plain = [one["Names"][0].lstrip("/") for one in running if TASK not in (one.get("Labels") or {})]
    described = found["Driver"], found["Options"] or {}, found["Labels"] or {}
    result = Volume(free, True, *described, plain, mounted=bool(running))
    if result.driver != "local" or result.options:
        return result
    place, count, size, newest = found["Mountpoint"], 0, 0, 0
    for _, entry in tree.walk(place) if os.path.isdir(place) else ():
        count, size, newest = count + 1, size + entry.st_blocks * 512, max(newest, entry.st_ctime_ns)
    staged = os.path.join(_beside(place), "data")
    under_way = sum(entry.st_blocks * 512 for _, entry in tree.walk(staged)) if os.path.isdir(staged) else 0
    return dataclasses.replace(result, data=count > 1, bytes=size, staged=under_way, **_copy(place, newest))


def _copy(place: str, newest: int) -> dict[str, Any]:
    path = os.path.join(_beside(place), "placed")
    noted = json.loads(files.read(path) or "null")
    if not noted or not os.path.isdir(place) or os.stat(place).st_ino != noted["inode"]:
        return {"copy": "", "used": False}
    return {"copy": noted["source"], "used": newest > os.stat(path).st_mtime_ns}


def _beside(place: str) -> str:
    return os.path.join(os.path.dirname(place), FOLDER)


def fetch(image: str) -> str:
    """Pull an image if it is missing; return why that failed, "" if the node has it.

    The swarm may still get it later, if it has a login for the registry.
    """
    path = f"/images/{quote(image)}/json"
    if not image or ask("GET", path, known=(http.client.NOT_FOUND,))[0] == http.client.OK:
        return ""
    try:
        ask("POST", f"/images/create?fromImage={quote(image, safe='')}")
    except StepError as error:
        return error.cause
    missing = ask("GET", path, known=(http.client.NOT_FOUND,))[0] != http.client.OK
    return f"image {image} cannot be pulled" if missing else ""


def prepare(name: str, labels: dict[str, str]) -> tuple[str, IO[str]]:
    """
    Return (the folder for the copy, a lock file that this process holds). Files of an interrupted copy are kept there.

    Another process that has the lock belongs to a workstation that is gone, and is killed.

    :raises StepError: the volume has data of its own
    """
    ask("POST", "/volumes/create", {"Name": name, "Driver": "local", "Labels": labels})
    found = inspect(name) or {}
    place = found["Mountpoint"]
    beside = _beside(place)
    os.makedirs(os.path.join(beside, "data"), mode=0o700, exist_ok=True)
    lock = open(os.path.join(beside, "lock"), "w", encoding="ascii")  # noqa: SIM115 - the caller holds it
    other = files.holder(lock.name)
    if other:
        with contextlib.suppress(ProcessLookupError):
            os.kill(other, signal.SIGKILL)
    files.lock(lock, 10)
    os.makedirs(place, exist_ok=True)
    if users(name):
        raise StepError(f"volume {name} is in use here", IN_USE)
    if os.listdir(place):
        state = look(name)
        if not state.copy or state.used:
            raise StepError(f"volume {name} has data here already", "move or remove that first (`docker volume ls`)")
        shutil.rmtree(os.path.join(beside, "data"))
        os.rename(place, os.path.join(beside, "data"))
        os.mkdir(place, 0o755)
        files.sync_folder(os.path.dirname(place))
    files.remove(os.path.join(beside, "placed"))
    return os.path.join(beside, "data"), lock


def put(name: str, source: str) -> None:
    """Make the copy, which came from the node `source`, the volume's data. Raise StepError if the volume is in use."""
    place = (inspect(name) or {})["Mountpoint"]
    if users(name) or os.listdir(place):
        raise StepError(f"volume {name} is in use here, or has data", IN_USE)
    os.rmdir(place)
    os.rename(os.path.join(_beside(place), "data"), place)
    files.sync_folder(os.path.dirname(place))
    noted = {"source": source, "inode": os.stat(place).st_ino}
    files.write(os.path.join(_beside(place), "placed"), json.dumps(noted), 0o600)


def settle(name: str) -> None:
    """Forget that the volume was a copy: it is the one that counts."""
    found = inspect(name)
    if found:
        shutil.rmtree(_beside(found["Mountpoint"]), ignore_errors=True)


def retire(name: str) -> str:
    """Move a volume's data to a new volume and remove the empty one; return the new name, "" if there was no data."""
    found = inspect(name)
    if not found or not os.path.isdir(found["Mountpoint"]) or not os.listdir(found["Mountpoint"]):
        return _removed(name, "")
    if users(name):
        raise StepError(f"volume {name} is in use here", IN_USE)
    place, number, kept = found["Mountpoint"], 1, f"{name}.moved"
    while (there := inspect(kept)) and os.path.isdir(there["Mountpoint"]) and os.listdir(there["Mountpoint"]):
        number += 1
        kept = f"{name}.moved-{number}"
    labels = {**(found["Labels"] or {}), BACKUP: "no"}
    ask("POST", "/volumes/create", {"Name": kept, "Driver": "local", "Labels": labels})
    to = (inspect(kept) or {})["Mountpoint"]
    with contextlib.suppress(FileNotFoundError):
        os.rmdir(to)
    os.rename(place, to)
    os.mkdir(place, 0o755)
    for folder in (to, place):
        files.sync_folder(os.path.dirname(folder))
    return _removed(name, kept)


def _removed(name: str, kept: str) -> str:
    """Remove an empty volume, unless containers that have ended still name it."""
    ask("DELETE", f"/volumes/{quote(name)}", known=(http.client.NOT_FOUND, http.client.CONFLICT))
    return kept


def delete(name: str) -> None:
    """Remove a volume that was kept, with its data."""
    ask("DELETE", f"/volumes/{quote(name)}", known=(http.client.NOT_FOUND,))
