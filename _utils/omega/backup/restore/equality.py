"""Tells whether a restore would change a file or directory at all."""

from __future__ import annotations

import os
import stat


def identical(first: str, second: str) -> bool:
    """Return whether two files or directory trees have the same content, owners, modes and extended attributes."""
    try:
        return _identical(first, second)
    except OSError:  # a file in use may change during the comparison
        return False


def _identical(first: str, second: str) -> bool:
    first_stat = os.lstat(first)
    second_stat = os.lstat(second)
    if any(getattr(first_stat, key) != getattr(second_stat, key) for key in ("st_mode", "st_uid", "st_gid", "st_rdev")):
        return False
    if _attributes(first) != _attributes(second):
        return False
    if stat.S_ISLNK(first_stat.st_mode):
        return os.readlink(first) == os.readlink(second)
    if stat.S_ISDIR(first_stat.st_mode):
        names = set(os.listdir(first))
        inside = ((os.path.join(first, name), os.path.join(second, name)) for name in names)
        return names == set(os.listdir(second)) and all(_identical(*pair) for pair in inside)
    return (
        not stat.S_ISREG(first_stat.st_mode) or first_stat.st_size == second_stat.st_size and _same_bytes(first, second)
    )


def _attributes(path: str) -> dict[str, bytes]:
    names = os.listxattr(path, follow_symlinks=False)
    return {name: os.getxattr(path, name, follow_symlinks=False) for name in names}


def _same_bytes(first: str, second: str) -> bool:
    with open(first, "rb") as first_file, open(second, "rb") as second_file:
        while True:
            block = first_file.read(1 << 20)
            if block != second_file.read(1 << 20):
                return False
            if not block:
                return True
