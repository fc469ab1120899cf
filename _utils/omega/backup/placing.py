"""Put a restored file or folder in its place; what was there is kept under a name of its own.

A kill or a power cut at any moment leaves the old or the new one whole in its place, and deletes neither.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterable, Sequence

from omega.backup.pick import RestoreError
from omega.core import files, mounts

STAGING = ".rpiomega-restoring"
KEPT = ".before-restore-"
EXCHANGE = 2  # RENAME_EXCHANGE, renameat2(2)
HERE = -100  # AT_FDCWD
_ELSEWHERE = "restore its files to another folder: rpiomega restore file --to"


def staging(place: str) -> str:
    """Return the folder beside `place` that a restore writes to first: the same file system.

    For the mount point of a disk it is inside.
    """
    return os.path.join(place if is_disk(place) else os.path.dirname(place), STAGING)


def is_disk(place: str) -> bool:
    """Return whether `place` is a folder and a mount point."""
    return place in mounts.known() and os.path.isdir(place)


def cleared(place: str) -> str:
    """Remove what an interrupted restore left in the staging folder of `place`; return that folder.

    The staging folder never has the only copy of anything (`put`).
    """
    folder = staging(place)
    files.remove_tree(folder)
    return folder


def kept_name(place: str, stamp: str) -> str:
    """Return a name beside `place` that no file has; for the mount point of a disk, inside it."""
    return files.free_name(f"{place}{'/' * is_disk(place)}{KEPT}{stamp}")


def refuse_mount(place: str) -> None:
    """Check that `place` can be renamed, and takes no mounted disk with it.

    :raises RestoreError: mounted: it is a mount point, or has one below it
    """
    # Not os.path.ismount: it does not see a bind mount of the same file system.
    if os.path.realpath(place) in mounts.known():
        raise _mounted(place)
    inside = [] if os.path.islink(place) else mounts.below(os.path.realpath(place))
    if inside:
        cause = f"{inside[0]} is mounted below it, and would be moved away with the present files"
        raise RestoreError("mounted", cause, _ELSEWHERE, place)


def _mounted(place: str) -> RestoreError:
    return RestoreError("mounted", "it is a mount point, which cannot be renamed", _ELSEWHERE, place)


def put(made: str, place: str, kept: str | None) -> bool:
    """Move `made` to `place`; what was there goes to `kept`, or is removed. Return whether something was there.

    :param kept: a name that no file has, beside `place`; None: nothing is kept
    :raises RestoreError: mounted: `place` is a mount point
    """
    if not os.path.lexists(place):
        os.rename(made, place)
        files.sync_folder(os.path.dirname(place))
        return False
    try:
        _replace(made, place, kept)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EXDEV):
            raise
        raise _mounted(place) from None
    files.sync_folder(os.path.dirname(place))
    return True


def moves(made: str, place: str, kept: str, staying: Collection[str]) -> list[tuple[str, str]]:
    """Return the renames that replace a folder entry by entry, for `move`: for a folder that cannot be renamed itself.

    The folders that stay get the owner and mode of the restored ones here. Equal entries are left alone.

    :param kept: the folder that gets the present entries; `move` creates it
    :param staying: paths below `place` that must not be moved
    """
    saved = os.stat(made)
    with contextlib.suppress(PermissionError):  # FAT has neither
        os.chown(place, saved.st_uid, saved.st_gid)
        shutil.copystat(made, place)
    found = []
    for name in sorted({*os.listdir(place), *os.listdir(made)}):
        new, old, aside = (os.path.join(folder, name) for folder in (made, place, kept))
        if old in staying or name.startswith((STAGING, KEPT, "lost+found")) or equal(new, old):
            continue
        if any(one.startswith(f"{old}/") for one in staying) and not os.path.islink(old):
            found += moves(new, old, aside, staying) if os.path.isdir(new) and not os.path.islink(new) else []
        else:
            found += [(source, target) for source, target in ((old, aside), (new, old)) if os.path.lexists(source)]
    return found


def move(renames: Iterable[Sequence[str]]) -> None:
    """Do the renames of `moves`. After an interruption, call it again with the same list."""
    for source, target in renames:
        if os.path.lexists(source) and not os.path.lexists(target):
            os.makedirs(os.path.dirname(target), mode=0o700, exist_ok=True)
            os.rename(source, target)
            files.sync_folder(os.path.dirname(target))


def present(place: str, names: Iterable[str]) -> list[str]:
    """Return the paths of those relative `names` that exist below the folder `place`."""
    paths = () if os.path.islink(place) else (os.path.join(place, name) for name in names)
    return [path for path in paths if os.path.lexists(path)]


def _replace(made: str, place: str, kept: str | None) -> None:
    if kept is None and not os.path.isdir(made) and (os.path.islink(place) or not os.path.isdir(place)):
        os.replace(made, place)
        return
    # For a moment the new one has the kept name. The old one is never in the staging folder: the next run empties that.
    aside = kept or kept_name(place, "replaced")
    os.rename(made, aside)
    try:
        exchanged = exchange(aside, place)
    except OSError:
        os.rename(aside, made)
        raise
    if not exchanged:
        # Two steps where the file system cannot exchange: in between, both are whole beside `place`.
        os.rename(aside, made)
        os.rename(place, aside)
        files.sync_folder(os.path.dirname(place))
        os.rename(made, place)
    if kept is None:
        files.remove_tree(aside)


def equal(one: str, other: str) -> bool:
    """Return whether two files or folders have the same contents, owners, modes and extended attributes."""
    try:
        return _equal(one, other)
    except OSError:  # one that is in use changes meanwhile
        return False


def _equal(one: str, other: str) -> bool:
    here, there = os.lstat(one), os.lstat(other)
    if any(getattr(here, key) != getattr(there, key) for key in ("st_mode", "st_uid", "st_gid", "st_rdev")):
        return False
    if _attributes(one) != _attributes(other):
        return False
    if stat.S_ISLNK(here.st_mode):
        return os.readlink(one) == os.readlink(other)
    if stat.S_ISDIR(here.st_mode):
        names = set(os.listdir(one))
        inside = ((os.path.join(one, name), os.path.join(other, name)) for name in names)
        return names == set(os.listdir(other)) and all(_equal(*pair) for pair in inside)
    return not stat.S_ISREG(here.st_mode) or here.st_size == there.st_size and _same_bytes(one, other)


def _attributes(path: str) -> dict[str, bytes]:
    names = os.listxattr(path, follow_symlinks=False)
    return {name: os.getxattr(path, name, follow_symlinks=False) for name in names}


def _same_bytes(one: str, other: str) -> bool:
    with open(one, "rb") as here, open(other, "rb") as there:
        while True:
            block = here.read(1 << 20)
            if block != there.read(1 << 20):
                return False
            if not block:
                return True


def exchange(one: str, other: str) -> bool:
    """Exchange two names of one file system in one step; return False where the file system cannot.

    :raises OSError: it can, and refused
    """
    call = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)  # glibc 2.28
    if call is None:
        return False
    if call(HERE, os.fsencode(one), HERE, os.fsencode(other), EXCHANGE) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
        return False
    raise OSError(number, os.strerror(number), other)
