"""
Measures folders within a time limit, on all disks at once.

du(1) would give no result for a terabyte of photos, and would spend the time of the folders after it. Here the folders
of a disk take turns, so the small ones finish, and a large one has a lower bound.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import stat
import time
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from omega.health.facts import storage
from omega.health.top import model
from omega.health.top.model import Disk, DiskItem
from omega.system import layout, mount_health, mounts
from omega.system.mounts import MountedFileSystem
from omega.system.service_data import MEMORY_FILE_SYSTEMS, NETWORK_FILE_SYSTEMS

TURN = 200  # files that are counted in one folder before the next has its turn
LINK_TIMEOUT = 2.0  # seconds to resolve the links in all paths
GRACE = 2.0  # seconds after the time limit until a disk counts as hanging
MountTable = Mapping[str, MountedFileSystem]


def locate(items: Iterable[DiskItem], table: MountTable, expected: Collection[str]) -> list[Disk]:
    """
    Return the node's disks, each with its items, not yet measured. An item with a mount inside becomes two.

    :param items: of two with the same path, the first counts. A plugin's volume may have no path, and is left out
    :param expected: the mount points at which there should be a disk
    """
    by_path: dict[str, DiskItem] = {}
    for item in _resolved([item for item in items if os.path.isabs(item.path)], table):
        by_path.setdefault(item.path, item)
    for point, mount in table.items():
        outer = mounts.mount_point(point, by_path)
        if outer and (storage.is_watched(mount) or _is_remote(mount)) and _path_of(point, table) == point:
            by_path.setdefault(point, replace(by_path[outer], path=point))

    disks = {}
    for point in sorted({_path_of(point, table) for point in table if _is_local_disk(table[point])}):
        kept = DiskItem(model.KEPT, path=os.path.join(point, layout.KEPT_ON_DISK))
        disks[point] = Disk(point, [kept])
    for item in by_path.values():
        point = mounts.mount_point(item.path, [*table, *expected])
        if point not in table:
            disk = Disk(point, problem="it is not mounted")
        elif _is_remote(table[point]):
            disk = Disk(point, problem=f"it is a share ({table[point].kind})")
        else:
            disk = Disk(_path_of(point, table))
        disks.setdefault(disk.path, disk).items.append(item)
    return list(disks.values())


def path_of(path: str, table: MountTable) -> str:
    """Return the `Disk.path` for a path on a local disk."""
    [item] = _resolved([DiskItem(model.DATA, path=path)], table)
    return _path_of(mounts.mount_point(item.path, table), table)


def _path_of(point: str, table: MountTable) -> str:
    """Return the mount point under which the owner knows a file system that may have several."""
    same = [mount for mount in table.values() if mount.device == table[point].device]
    return min(same, key=lambda mount: (mount.root != "/", not storage.is_watched(mount), len(mount.point))).point


def _is_local_disk(mount: MountedFileSystem) -> bool:
    return storage.is_watched(mount) and not _is_remote(mount) and mount.kind not in MEMORY_FILE_SYSTEMS


def _is_remote(mount: MountedFileSystem) -> bool:
    """Counting on a share would load the network, and an access would trigger an automount."""
    is_fuse = mount.kind.startswith("fuse.") and mount.kind != "fuse.mergerfs"
    return is_fuse or mount.kind in (*NETWORK_FILE_SYSTEMS, "autofs")


def _resolved(items: Sequence[DiskItem], table: MountTable) -> list[DiskItem]:
    """Return the items with their real paths. One that leads to a hung disk keeps its path."""

    def resolve(item: DiskItem) -> DiskItem:
        if _is_remote(table[mounts.mount_point(item.path, table)]):
            return item
        real = mount_health.call_with_timeout(item.path, functools.partial(os.path.realpath, item.path), LINK_TIMEOUT)
        return replace(item, path=real or item.path)

    with ThreadPoolExecutor(max_workers=64) as pool:
        return list(pool.map(resolve, items))


def measure(disk: Disk, boundaries: Collection[str], seconds: float) -> Disk:
    """
    Return a disk with its sizes, after `seconds` and GRACE at the latest.

    :param boundaries: the paths at which counting stops: the mount points, and the paths of all items
    """
    if disk.problem:
        return disk
    items = list(disk.items)
    space: list[os.statvfs_result] = []
    deadline = time.monotonic() + seconds

    def work() -> None:
        space.append(os.statvfs(disk.path))
        _count(items, boundaries, deadline)

    try:
        mount_health.call_with_timeout((__name__, disk.path), work, seconds + GRACE)
    except OSError as error:
        return replace(disk, problem=error.strerror or str(error))
    if not space:
        return replace(disk, problem="it does not respond")
    used = (space[0].f_blocks - space[0].f_bfree) * space[0].f_frsize
    return Disk(disk.path, list(items), used, space[0].f_bavail * space[0].f_frsize)


def _count(items: list[DiskItem], boundaries: Collection[str], deadline: float) -> None:
    """Update the items in place, so that the caller has the sizes so far even if the disk hangs."""
    linked: set[tuple[int, int]] = set()
    turns = deque((index, _sizes(item.path, boundaries, linked)) for index, item in enumerate(items))
    while turns and time.monotonic() < deadline:
        index, remaining = turns.popleft()
        try:
            sizes = list(itertools.islice(remaining, TURN))
        except OSError:  # an I/O error: the item stays incomplete
            continue
        is_complete = len(sizes) < TURN
        items[index] = replace(items[index], size=items[index].size + sum(sizes), is_complete=is_complete)
        if not is_complete:
            turns.append((index, remaining))


def _sizes(root: str, boundaries: Collection[str], linked: set[tuple[int, int]]) -> Iterator[int]:
    """Yield the allocated bytes of each file and directory. `linked`: the files with several names seen so far."""
    pending = [root]
    while pending:
        path = pending.pop()
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # an app has just deleted it
            status = os.lstat(path)
            if stat.S_ISLNK(status.st_mode) and path == root:
                raise OSError(f"{root} leads to a disk that does not respond")
            if stat.S_ISDIR(status.st_mode):
                with os.scandir(path) as entries:
                    pending += [entry.path for entry in entries if entry.path not in boundaries]
            elif status.st_nlink > 1:
                if (status.st_dev, status.st_ino) in linked:
                    yield 0
                    continue
                linked.add((status.st_dev, status.st_ino))
            yield status.st_blocks * 512
