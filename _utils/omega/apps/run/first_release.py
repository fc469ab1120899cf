"""
Renames what the first release has left on a node to the places where this one reads it. `omega.system.formats` converts
the content of the files. No data is deleted, and an interrupted run can be repeated.

salt/apps/first_release.sls runs this module while NEEDS exists. Its input is the argument of `adopt`, as JSON.
"""

from __future__ import annotations

import calendar
import contextlib
import glob
import json
import os
import re
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from omega.apps.data import aside, kept, store
from omega.apps.data.model import ASIDE, MOVED, RESTORE, Checkpoint
from omega.apps.model import naming
from omega.apps.model.trees import Tree, outermost
from omega.apps.run import docker_api, runtime
from omega.apps.run.runtime import App
from omega.system import files, layout, mounts, service_data

NEEDS = "/var/lib/rpiomega/needs"  # now `layout.APP_REQUIREMENTS`; each node of the first release has it
_MOVED = re.compile(r"\.moved(-\d+)?$")
_BEFORE_RESTORE = re.compile(r"\.before-restore-(\d{8}T\d{6}Z)(-\d+)?$")


@dataclass(frozen=True)
class FormerCopy:
    """Data that a move or a restore has renamed from `original` to `path`. `root`: the data directory that had it."""

    path: str
    original: str
    root: str
    reason: str
    time: int


def adopt(host_data: Mapping[str, list[str]]) -> None:
    """
    Make the earlier checkpoints and copies kept data. While a disk is absent, NEEDS stays for the next apply.

    :param host_data: {app that has been on this node: its `AppVersion.host_data`}
    """
    _adopt_requirements()
    roots = _data_roots(host_data)
    for name, paths in roots.items():
        app = App(name)
        with app.locked():
            _adopt_checkpoints(name)
            _adopt_observations(name)
            _adopt_copies(name, [copy for path in paths for copy in _copies_of(path)])
    _adopt_dumps()
    _link_other_copies([path for paths in roots.values() for path in paths])
    os.sync()
    disks = {path: "" for paths in roots.values() for path in [layout.APP_DATA, *paths]}
    disks |= {path: disk for version in runtime.versions() for path, disk in version.disks.items()}
    if not any(runtime.absent_disk(path, disk) for path, disk in disks.items()):
        files.remove_tree(NEEDS)


def _adopt_requirements() -> None:
    """An app registers them only when it starts."""
    os.makedirs(layout.APP_REQUIREMENTS, exist_ok=True)
    for path in glob.glob(f"{NEEDS}/*"):
        target = f"{layout.APP_REQUIREMENTS}/{os.path.basename(path)}"
        if not os.path.exists(target):
            os.rename(path, target)


def _data_roots(host_data: Mapping[str, list[str]]) -> dict[str, list[str]]:
    """Return {app that has or had data here: the real paths of its folder and host data, except on shares}."""
    found = {name: set(paths) for name, paths in host_data.items()}
    for version in runtime.versions():
        found.setdefault(version.name, set()).update(version.host_data())
    for pattern in ("*.checkpoints", "*.moved*", "*.before-restore-*"):
        for path in glob.glob(f"{layout.APP_DATA}/{pattern}"):
            found.setdefault(os.path.basename(path).partition(".")[0], set())
    roots = {}
    for name, paths in found.items():
        local = [path for path in [naming.folder_of(name), *sorted(paths)] if not _is_on_share(path)]
        roots[name] = [os.path.realpath(path) for path in local]
    return roots


def _is_on_share(path: str) -> bool:
    known = mounts.known("1")
    return service_data.is_share(known.get(mounts.mount_point(path, known), ""))


def _adopt_checkpoints(app: str) -> None:
    folder = f"{naming.folder_of(app)}.checkpoints"
    if not os.path.isdir(folder):
        return
    os.makedirs(naming.kept_of(app), 0o700, exist_ok=True)
    for name in sorted(os.listdir(folder)):  # a copy precedes its record, which would be pruned without it
        os.rename(f"{folder}/{name}", f"{naming.kept_of(app)}/{name}")
    os.rmdir(folder)


def _adopt_observations(app: str) -> None:
    """They say how old an image is, for unattended updates."""
    with contextlib.suppress(FileNotFoundError):
        os.rename(f"{layout.APP_VERSIONS}/{app}/sightings.json", f"{layout.APP_VERSIONS}/{app}/observations.json")


def _copies_of(root: str) -> Iterator[FormerCopy]:
    """Yield the copies beside a data directory, and those of the files and volumes in it."""
    beside = glob.glob(f"{glob.escape(root)}.*")
    for path in beside:
        if _MOVED.fullmatch(path, len(root)):
            yield FormerCopy(path, root, root, MOVED, int(os.lstat(path).st_ctime))
    points = mounts.known("1")
    for path in [*beside, *_entries(root)]:
        match = _BEFORE_RESTORE.search(path)
        if not match:
            continue
        original = os.path.normpath(path[: match.start()])  # the copy of a mount point is inside it
        if original == root or path not in beside:
            disk = mounts.mount_point(original, points)
            restored_at = calendar.timegm(time.strptime(match[1], "%Y%m%dT%H%M%SZ"))
            yield FormerCopy(path, original, max(root, disk, key=len), RESTORE, restored_at)


def _entries(root: str) -> Iterator[str]:
    """Yield the paths below a directory, but not those inside a copy, kept data or a share."""
    skipped = {point for point, kind in mounts.known("1").items() if service_data.is_share(kind)}
    skipped.update(_own_folders())
    for directory, directories, names in os.walk(root):
        yield from (os.path.join(directory, name) for name in (*directories, *names))
        for name in list(directories):
            if name == layout.KEPT_ON_DISK or _BEFORE_RESTORE.search(name) or os.path.join(directory, name) in skipped:
                directories.remove(name)


def _adopt_copies(app: str, copies: list[FormerCopy]) -> None:
    """They get no version: a restore left the databases that have dumps in place, so a copy may lack them."""
    groups: dict[tuple[int, str], list[FormerCopy]] = {}
    for copy in {copy.path: copy for copy in copies}.values():
        groups.setdefault((copy.time, copy.reason), []).append(copy)
    for (created, reason), group in sorted(groups.items()):
        checkpoint = _create_checkpoint(app, reason, created, sorted({copy.root for copy in group}))
        for copy in group:
            aside.move(copy.path, checkpoint.place_of(copy.original))


def _create_checkpoint(app: str, reason: str, created: int, roots: list[str]) -> Checkpoint:
    number = created
    while os.path.exists(f"{naming.kept_of(app)}/{number}.json"):
        number += 1
    folders = {root: aside.folder_for(app, str(number), root) for root in roots}
    location = " and ".join(sorted(set(folders.values())))
    trees = [Tree(root) for root in roots]
    checkpoint = Checkpoint(app, str(number), ASIDE, "", created, trees, location, reason, folders=folders)
    checkpoint = store.write(replace(checkpoint, mount_points=store.mount_points_of(trees)))
    for folder in folders.values():
        aside.require_no_link(folder)
        os.makedirs(folder, 0o700, exist_ok=True)
    return checkpoint


def _adopt_dumps() -> None:
    """Move the dumps of the databases that restores have replaced."""
    for path in glob.glob(f"{layout.BACKUP_STATE}/kept/*"):
        os.rename(path, _free_entry(os.path.basename(path)))


def _link_other_copies(data_roots: list[str]) -> None:
    """List what restores have left outside the apps' data, and the partial copies of moves. They stay in place."""
    found = [os.path.join(os.path.dirname(root), f".rpiomega-moving-{os.path.basename(root)}") for root in data_roots]
    for directory in outermost(_restorable_directories()):
        found += glob.glob(f"{glob.escape(directory)}.before-restore-*")
        found += filter(_BEFORE_RESTORE.search, _entries(directory))
    listed = {item.path for item in kept.read_all()}
    for path in sorted(set(filter(os.path.lexists, found)) - listed):
        os.symlink(path, _free_entry("-".join(path.split("/")[-2:])))


def _restorable_directories() -> set[str]:
    """Return the real paths of what the backups have: `backup.paths`, Docker's volumes and the bind mounts."""
    paths = json.loads(files.read(layout.BACKUP_SETTINGS) or "{}").get("paths") or []
    paths += [volume["Mountpoint"] for volume in docker_api.engine("GET", "/volumes")["Volumes"] or []]
    for container in docker_api.engine("GET", "/containers/json?all=true"):
        sources = [mount["Source"] for mount in container["Mounts"] if mount["Type"] == "bind"]
        paths += [source for source in sources if not service_data.is_system_path(source)]
    real = {os.path.realpath(path) for path in paths if not _is_on_share(path)}
    return {path for path in real if not any(service_data.within(path, folder) for folder in _own_folders())}


def _own_folders() -> list[str]:
    """The checkpoints and replicas in these have copies of the copies."""
    return [os.path.realpath(folder) for folder in (layout.APP_DATA, layout.POOL)]


def _free_entry(name: str) -> str:
    """Return an unused path in `layout.REPLACED`, whose name `rpiomega kept` accepts."""
    os.makedirs(layout.REPLACED, 0o700, exist_ok=True)
    return files.free_name(f"{layout.REPLACED}/{re.sub('[^A-Za-z0-9_.-]', '_', name).lstrip('.-')}")


if __name__ == "__main__":
    adopt(json.load(sys.stdin))
