"""Read the kernel's mount table. os.path.ismount misses bind mounts within one file system."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from omega.system.errors import Failure
from omega.system.service_data import within

MOUNTINFO = "/proc/{pid}/mountinfo"
AUTOMOUNT = "x-systemd.automount"
# Options of a mount that refuses writes without being `ro`: ext4 after an error (fs/ext4/super.c, since Linux 6.15).
REFUSING = {"emergency_ro", "shutdown"}


class MountedFileSystem(NamedTuple):
    """A line of the mount table: the directory `root` of the file system on `device` (MAJOR:MINOR) is at `point`."""

    device: str
    root: str
    point: str
    kind: str
    options: frozenset[str]
    source: str = ""  # such as /dev/sda1 or nas:/films


def table(pid: str = "self") -> dict[str, MountedFileSystem]:
    """
    Return a process's mounts by their mount point; of two at one point, the later, which covers the other.

    No file system is accessed, so no link is followed and no disk is woken. The format is proc_pid_mountinfo(5).

    :raises OSError: there is no such process, or no /proc
    """
    with open(MOUNTINFO.format(pid=pid), encoding="utf-8", errors="surrogateescape") as file:
        return {mount.point: mount for mount in map(_parse, file)}


def _parse(line: str) -> MountedFileSystem:
    of_mount, _, of_file_system = line.partition(" - ")
    device, root, point, mount_options = of_mount.split()[2:6]
    kind, *source, file_system_options = of_file_system.split()
    options = frozenset(f"{mount_options},{file_system_options}".split(","))
    return MountedFileSystem(device, plain(root), plain(point), kind, options, plain("".join(source)))


def mount_point(path: str, points: Iterable[str]) -> str:
    """Return which of these mount points has the file system that contains `path`; "" if none does."""
    return max((point for point in points if within(path, point)), key=len, default="")


def known(pid: str = "self") -> dict[str, str]:
    """Return a process's mounts as {mount point: type}."""
    return {point: mount.kind for point, mount in table(pid).items()}


def device_number(point: str) -> str:
    """Return MAJOR:MINOR of the file system that the node has mounted at a point, without accessing it; or ""."""
    mount = table("1").get(point)
    return mount.device if mount else ""


def aliases(directory: str) -> set[str]:
    """Return a directory, and each path where a bind mount or a second mount of its disk shows it or a part of it."""
    found = {directory}
    on_disk, same_disk = _locate(directory, table())
    for mount in same_disk:
        if within(on_disk, mount.root):
            found.add(_moved(on_disk, mount.root, mount.point))
        elif within(mount.root, on_disk):
            found.add(mount.point)
    return found


def _locate(directory: str, mounted: dict[str, MountedFileSystem]) -> tuple[str, list[MountedFileSystem]]:
    """Return a directory's path within its file system, and all mounts of that file system."""
    own = mounted.get(mount_point(directory, mounted))
    if not own:
        return directory, []
    same_disk = [mount for mount in mounted.values() if mount.device == own.device]
    return _moved(directory, own.point, own.root), same_disk


def pool_aliases(directories: Collection[str]) -> set[str]:
    """Return each path where a mergerfs pool shows one of these directories, or a part of one."""
    found = set()
    for pool in table().values():
        if pool.kind != "fuse.mergerfs" or pool.root != "/":
            continue
        for branch in _branches(pool.point):
            for directory in directories:
                if within(directory, branch):
                    found |= aliases(_moved(directory, branch, pool.point))
                elif within(branch, directory):
                    found |= aliases(pool.point)
    return found


def all_paths(directories: Iterable[str]) -> dict[str, set[str]]:
    """Return {directory: each path of the node that shows all of it}, through bind mounts and mergerfs pools."""
    mounted = table("1")
    pools = [mount.point for mount in mounted.values() if mount.kind == "fuse.mergerfs" and mount.root == "/"]
    pairs = [(branch, pool) for pool in pools for branch in _branches(pool)]
    pairs += [(pool, branch) for branch, pool in pairs]
    found = {}
    for directory in directories:
        bound = _bound_paths(directory, mounted)
        pooled = [_moved(path, old, new) for path in bound for old, new in pairs if within(path, old)]
        found[directory] = bound.union(*(_bound_paths(path, mounted) for path in pooled))
    return found


def _bound_paths(directory: str, mounted: dict[str, MountedFileSystem]) -> set[str]:
    found = {directory}
    on_disk, same_disk = _locate(directory, mounted)
    for mount in same_disk:
        if within(on_disk, mount.root):
            path = _moved(on_disk, mount.root, mount.point)
            if mount_point(path, mounted) == mount.point:  # no other disk covers it there
                found.add(path)
    return found


def _branches(pool: str) -> list[str]:
    """The mount table abbreviates them (mergerfs(1), "Runtime config")."""
    try:
        listed = os.fsdecode(os.getxattr(f"{pool}/.mergerfs", "user.mergerfs.branches"))
    except OSError:  # its daemon has ended
        return []
    return [os.path.realpath(entry.rpartition("=")[0]) for entry in listed.split(":")]


def _moved(path: str, old_parent: str, new_parent: str) -> str:
    return os.path.normpath(os.path.join(new_parent, os.path.relpath(path, old_parent)))


def below(path: str) -> list[str]:
    """Return the sorted mount points below a directory, excluding the directory itself."""
    return sorted(point for point in known() if point.startswith(f"{path.rstrip('/')}/"))


def inside(path: str) -> list[str]:
    """Return the sorted mount points that deleting or renaming a path would reach: itself, and those below it."""
    if os.path.islink(path):
        return []
    prefix = os.path.join(os.path.realpath(path), "")
    try:
        return sorted(point for point in known() if f"{point}/".startswith(prefix))
    except FileNotFoundError:  # a workstation without /proc
        return []


def require_none_inside(path: str) -> None:
    """Raise Failure if a path has a mount point `inside`."""
    if points := inside(path):
        raise Failure(f"cannot delete or replace {path}: {points[0]} is a mount point", "unmount it first")


def fstab(path: str = "/etc/fstab") -> dict[str, tuple[str, list[str]]]:
    """Return {mount point: (type, options)} for the fstab(5) entries that are mounted at boot or on first access."""
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            rows = [line.split() for line in file if line.strip() and not line.lstrip().startswith("#")]
    except FileNotFoundError:
        return {}
    entries = {os.path.normpath(plain(row[1])): (row[2], row[3].split(",")) for row in rows if len(row) >= 4}
    return {
        point: row
        for point, row in entries.items()
        if point[0] == "/" and {"noauto", AUTOMOUNT} & set(row[1]) != {"noauto"}
    }


def expected() -> list[str]:
    """Return the mount points that `fstab` has besides the root file system."""
    return [point for point, (kind, _) in fstab().items() if kind != "swap" and point != "/"]


def is_read_only(path: str) -> bool:
    """Return whether the file system that contains a path refuses writes. Raise OSError."""
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY or _options(path) & REFUSING)


def _options(path: str) -> frozenset[str]:
    """Return the options of the mount that contains a path; empty if they cannot be read."""
    try:
        mounted = table()
    except OSError:
        return frozenset()
    mount = mounted.get(mount_point(os.path.realpath(path), mounted))
    return mount.options if mount else frozenset()


def plain(text: str) -> str:
    """Decode the octal escapes in a path from mountinfo, /proc/swaps or fstab (``\\040`` is a space)."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
