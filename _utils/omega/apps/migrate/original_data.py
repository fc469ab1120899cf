"""What has become of the originals of this host since their import. Changes nothing. All functions raise Failure."""

from __future__ import annotations

import contextlib
import glob
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from omega.apps.migrate import originals, standalone, tree
from omega.apps.model.mounts import overlap
from omega.apps.run import docker_api, runtime
from omega.system import layout, mounts, rfc3339
from omega.system.service_data import bound_folder, has_content, is_system_path

MAX_QUICK_ENTRIES = 100  # of a copied directory, for `status`


@dataclass(frozen=True)
class OriginalState:
    """
    A project that an import has stopped.

    :param is_finished: its import is
    :param is_stopped: it has containers, and none of them runs
    :param has_run: a container was started after the import, and the copied data still exists
    :param changed: a copied path that has changed since, or ""
    """

    is_finished: bool = False
    is_running: bool = False
    is_stopped: bool = False
    has_run: bool = False
    changed: str = ""


@dataclass(frozen=True)
class CopiedPath:
    """A file or directory that an import has copied. `volume`: its name, or "". `objection`: to its deletion, or ""."""

    path: str
    volume: str = ""
    objection: str = ""


def states() -> dict[str, OriginalState]:
    """Return the state of each project with a record. It walks no tree, so it misses changes below the top level."""
    found = {}
    for project in originals.list_projects():
        with contextlib.suppress(ValueError):  # a damaged record must not hide the node's other facts
            if record := originals.read(project):
                found[project] = _state(project, record)
    return found


def _state(project: str, record: originals.Handover) -> OriginalState:
    containers = originals.containers_of(project)
    is_running = any(map(originals.is_active, containers))
    copied = {path: since for path, since in (record.copied or {}).items() if has_content(path)}
    starts = [rfc3339.seconds(container["State"]["StartedAt"]) for container in containers]
    changed = [path for path, since in copied.items() if _top_has_changed(path, since) and not _apps_using(path)]
    return OriginalState(
        is_finished=record.phase == originals.FINISHED,
        is_running=is_running,
        is_stopped=bool(containers) and not is_running,
        has_run=bool(copied) and max(starts, default=0) * 10**9 > record.stopped_at,
        changed=min(changed, default=""),
    )


def _top_has_changed(path: str, since: int) -> bool:
    try:
        statuses = [os.stat(path)]
        if os.path.isdir(path):
            with os.scandir(path) as entries:
                first = itertools.islice(entries, MAX_QUICK_ENTRIES)
                statuses += [entry.stat(follow_symlinks=False) for entry in first]
    except OSError:  # such as an entry that has just been deleted
        return True
    return any(tree.is_recent(status, since) for status in statuses)


def _apps_using(path: str) -> list[str]:
    """An app may come to this node later, and get the same host path."""
    versions = runtime.versions(skip_unreadable=True)
    return [version.name for version in versions if any(overlap(path, used) for used in version.paths())]


def check_copied(project: str, replaced: list[str]) -> list[CopiedPath]:
    """
    Return those copied paths of a project that still have content. It reads the ctime of all their files.

    :param replaced: the projects whose apps run, so that their stopped containers need no data
    """
    record = originals.read(project)
    volumes = docker_api.engine("GET", "/volumes")["Volumes"] or []
    names = {volume["Mountpoint"]: volume["Name"] for volume in volumes}
    users = [*_app_users(), *_container_users(replaced, volumes), *_process_users()]
    found = []
    for path, since in sorted((record.copied or {}).items() if record else ()):
        if has_content(path):
            found.append(CopiedPath(path, names.get(path, ""), _objection(os.path.realpath(path), since, users)))
    return found


def _objection(path: str, since: int, users: list[tuple[str, str]]) -> str:
    for user, used in users:
        if overlap(path, used):
            return f"{user} uses it"
    if below := mounts.below(path):
        return f"another file system is mounted at {below[0]}"
    if os.path.isdir(path) and has_content(f"{path}/{layout.KEPT_ON_DISK}"):
        return "it has data that `rpiomega kept ls` lists"
    for entry, status in tree.walk(path):
        if tree.is_recent(status, since):
            return f"{os.path.normpath(os.path.join(path, entry))!a} has changed since the import"
    return ""


# The following functions yield (a user, a path without links that it uses).


def _app_users() -> Iterator[tuple[str, str]]:
    for version in runtime.versions():
        yield from ((f"the app {version.name}", os.path.realpath(path)) for path in version.paths())


def _container_users(replaced: list[str], volumes: list[dict[str, Any]]) -> Iterator[tuple[str, str]]:
    """A mount of the system, such as / for a monitor, does not count."""
    own = [container for project in replaced for container in originals.containers_of(project)]
    retired = {container["Id"] for container in own if not originals.is_active(container)}
    directories = {item["Name"]: bound_folder(item["Options"] or {}) or item["Mountpoint"] for item in volumes}
    for container in docker_api.containers():
        if container["Id"] in retired:
            continue
        for mount in container["Mounts"]:
            user = f"the container {standalone.name_of(container)}"
            if directory := directories.get(mount.get("Name")):
                yield user, os.path.realpath(directory)
            elif mount["Type"] == "bind" and not is_system_path(mount["Source"]):
                yield user, os.path.realpath(mount["Source"])


def _process_users() -> Iterator[tuple[str, str]]:
    """Only open files count: many programs keep a directory above the data open."""
    for link in glob.glob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):  # it has been closed
            path = os.readlink(link)
            if path.startswith("/") and os.path.isfile(link):
                yield f"process {link.split('/')[2]}", path
