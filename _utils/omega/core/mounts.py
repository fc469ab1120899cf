"""Read the kernel's mount table. os.path.ismount misses bind mounts within one file system."""

from __future__ import annotations

import os
import re

from omega.core.errors import Failure
from omega.core.service_data import within

MOUNTINFO = "/proc/self/mountinfo"
AUTOMOUNT = "x-systemd.automount"
# Options of a mount that refuses writes without being `ro`: ext4 after an error (fs/ext4/super.c, since Linux 6.15).
REFUSING = {"emergency_ro", "shutdown"}


def known(pid: str = "self") -> dict[str, str]:
    """Return a process's mounts as {mount point: type} (proc_pid_mountinfo(5): fields 5 and, after the dash, 1)."""
    mounts = {}
    with open(f"/proc/{pid}/mountinfo", encoding="utf-8", errors="surrogateescape") as file:
        for line in file:
            before, _, after = line.partition(" - ")
            mounts[plain(before.split()[4])] = after.split()[0]
    return mounts


def device_number(point: str) -> str:
    """Return MAJOR:MINOR of the file system that the node has mounted at a point, without accessing it; or ""."""
    with open("/proc/1/mountinfo", encoding="utf-8", errors="surrogateescape") as file:
        numbers = {plain(fields[4]): fields[2] for fields in map(str.split, file)}
    return numbers.get(point, "")


def aliases(directory: str) -> set[str]:
    """
    Return a directory, and each path at which a bind mount or a second mount of its disk shows it or a part of it.

    Only the mount table is read (proc_pid_mountinfo(5): fields 3 to 5), so no link is followed and no disk is woken.
    """
    with open(MOUNTINFO, encoding="utf-8", errors="surrogateescape") as file:
        # The later of two mounts at one point covers the earlier one.
        table = {plain(fields[4]): (fields[2], plain(fields[3])) for fields in map(str.split, file)}
    found = {directory}
    own_point = max((point for point in table if within(directory, point)), key=len, default="")
    if not own_point:
        return found
    own_device, own_root = table[own_point]
    on_disk = _moved(directory, own_point, own_root)
    for point, (device, root) in table.items():
        if device == own_device and within(on_disk, root):
            found.add(_moved(on_disk, root, point))
        elif device == own_device and within(root, on_disk):
            found.add(point)
    return found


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


def _options(path: str) -> set[str]:
    """Return the options of the mount that contains a path; empty if they cannot be read."""
    path = os.path.realpath(path)
    found = ("", set[str]())
    try:
        with open("/proc/self/mounts", encoding="utf-8", errors="surrogateescape") as stream:
            table = [line.split() for line in stream]
    except OSError:
        return set()
    for _device, point, _kind, options, *_ in table:
        # The later of two mounts at one point covers the earlier one.
        if len(point) >= len(found[0]) and os.path.commonpath([point, path]) == point:
            found = point, set(options.split(","))
    return found[1]


def plain(text: str) -> str:
    """Decode the octal escapes in a path from mountinfo, /proc/swaps or fstab (``\\040`` is a space)."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
