"""Read the kernel's mount table. os.path.ismount misses bind mounts within one file system."""

from __future__ import annotations

import re


def known() -> dict[str, str]:
    """Return /proc/self/mountinfo as {mount point: type} (proc_pid_mountinfo(5): fields 5 and, after the dash, 1)."""
    mounts = {}
    with open("/proc/self/mountinfo", encoding="utf-8", errors="surrogateescape") as file:
        for line in file:
            before, _, after = line.partition(" - ")
            mounts[plain(before.split()[4])] = after.split()[0]
    return mounts


def below(path: str) -> list[str]:
    """Return the sorted mount points below a directory, excluding the directory itself."""
    return sorted(point for point in known() if point.startswith(f"{path.rstrip('/')}/"))


def plain(text: str) -> str:
    """Decode the octal escapes in a path from mountinfo, /proc/swaps or fstab (``\\040`` is a space)."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
