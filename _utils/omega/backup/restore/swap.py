"""Swaps a restored file or directory into place and keeps the previous version under another name.

After a crash or power cut at any point, both versions are intact.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterable, Sequence

from omega.backup.groups import KEPT, STAGING
from omega.backup.settings import BackupDirs
from omega.repository.errors import RestoreError
from omega.system import files, mounts
from omega.system.layout import KEPT_ON_DISK

_RENAME_EXCHANGE = 2  # renameat2(2)
_AT_FDCWD = -100  # AT_FDCWD
_RESTORE_ELSEWHERE_HINT = "restore the files to another directory with `rpiomega restore file --to`"


def staging_dir(target: str) -> str:
    """Return the staging directory for `target`, on the same file system: next to it, or inside a mount point."""
    return os.path.join(target if is_mount_point(target) else os.path.dirname(target), STAGING)


def is_mount_point(target: str) -> bool:
    """Return whether `target` is a directory and a mount point."""
    return target in mounts.known() and os.path.isdir(target)


def clear_staging(target: str) -> str:
    """Remove the staging directory left by an interrupted restore, and return its path.

    The staging directory never holds the only copy of any data (see `_replace`).
    """
    folder = staging_dir(target)
    files.remove_tree(folder)
    return folder


def kept_path(target: str, timestamp: str) -> str:
    """Return an unused path for the previous version of `target`: next to it, or inside a mount point."""
    prefix = f"{target}/" if is_mount_point(target) else target
    return files.free_name(f"{prefix}{KEPT}{timestamp}")


def register(kept: str, dirs: BackupDirs) -> None:
    """Have `rpiomega kept ls` list a `kept_path` once it exists. Call this before anything is renamed to it."""
    kept = os.path.join(os.path.realpath(os.path.dirname(kept)), os.path.basename(kept))
    os.makedirs(dirs.replaced, 0o700, exist_ok=True)
    name = KEPT.lstrip(".") + kept.rpartition(KEPT)[2]
    os.symlink(kept, files.free_name(os.path.join(dirs.replaced, name)))
    files.sync_folder(dirs.replaced)


def refuse_mounts(target: str) -> None:
    """Check that `target` can be renamed without moving a mounted file system.

    :raises RestoreError: mounted: `target` is or contains a mount point
    """
    # os.path.ismount does not detect a bind mount from the same file system.
    if os.path.realpath(target) in mounts.known():
        raise _mount_point_error(target)
    inside = [] if os.path.islink(target) else mounts.below(os.path.realpath(target))
    if inside:
        cause = f"contains the mount point {inside[0]}, which would be moved along with the current files"
        raise RestoreError("mounted", cause, _RESTORE_ELSEWHERE_HINT, target)


def _mount_point_error(target: str) -> RestoreError:
    return RestoreError("mounted", "cannot replace a mount point", _RESTORE_ELSEWHERE_HINT, target)


def into_place(restored: str, target: str, kept: str | None) -> bool:
    """Move `restored` to `target`. Return whether `target` existed.

    :param kept: unused path next to `target` for the previous version; None deletes the previous version
    :raises RestoreError: mounted: `target` is a mount point
    """
    if not os.path.lexists(target):
        os.rename(restored, target)
        files.sync_folder(os.path.dirname(target))
        return False
    try:
        _replace(restored, target, kept)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EXDEV):
            raise
        raise _mount_point_error(target) from None
    files.sync_folder(os.path.dirname(target))
    return True


def plan_renames(restored: str, target: str, kept: str, preserved: Collection[str]) -> list[tuple[str, str]]:
    """Return the renames that replace a directory entry by entry, for a directory that cannot be renamed itself.

    Identical entries are skipped. As a side effect, the directories that stay in place get the owner and mode of their
    restored counterparts.

    :param kept: directory that receives the current entries; `apply_renames` creates it
    :param preserved: paths below `target` that must not be moved
    """
    saved = os.stat(restored)
    with contextlib.suppress(PermissionError):  # FAT supports neither
        os.chown(target, saved.st_uid, saved.st_gid)
        shutil.copystat(restored, target)
    renames = []
    for name in sorted({*os.listdir(target), *os.listdir(restored)}):
        new, old, aside = (os.path.join(folder, name) for folder in (restored, target, kept))
        if old in preserved or name.startswith((STAGING, KEPT, KEPT_ON_DISK, "lost+found")) or identical(new, old):
            continue
        if any(path.startswith(f"{old}/") for path in preserved) and not os.path.islink(old):
            if os.path.isdir(new) and not os.path.islink(new):
                renames += plan_renames(new, old, aside, preserved)
        else:
            renames += [
                (source, destination) for source, destination in ((old, aside), (new, old)) if os.path.lexists(source)
            ]
    return renames


def apply_renames(renames: Iterable[Sequence[str]]) -> None:
    """Apply the renames from `plan_renames`. Safe to repeat with the same list after an interruption."""
    for source, target in renames:
        if os.path.lexists(source) and not os.path.lexists(target):
            os.makedirs(os.path.dirname(target), mode=0o700, exist_ok=True)
            os.rename(source, target)
            files.sync_folder(os.path.dirname(target))


def existing_paths(target: str, names: Iterable[str]) -> list[str]:
    """Return the paths of the relative `names` that exist below the directory `target`."""
    paths = () if os.path.islink(target) else (os.path.join(target, name) for name in names)
    return [path for path in paths if os.path.lexists(path)]


def _replace(restored: str, target: str, kept: str | None) -> None:
    if kept is None and not os.path.isdir(restored) and (os.path.islink(target) or not os.path.isdir(target)):
        os.replace(restored, target)
        return
    # The new version briefly has the kept name, so that the old version never enters the staging directory, which the
    # next restore deletes.
    aside = kept or kept_path(target, "replaced")
    os.rename(restored, aside)
    try:
        exchanged = exchange(aside, target)
    except OSError:
        os.rename(aside, restored)
        raise
    if not exchanged:
        # Without RENAME_EXCHANGE, use two renames. Both versions are intact in between.
        os.rename(aside, restored)
        os.rename(target, aside)
        files.sync_folder(os.path.dirname(target))
        os.rename(restored, target)
    if kept is None:
        files.remove_tree(aside)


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


def exchange(first: str, second: str) -> bool:
    """Exchange two paths atomically. Return False if the file system does not support it.

    :raises OSError: the exchange is supported but failed
    """
    renameat2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)  # glibc 2.28
    if renameat2 is None:
        return False
    if renameat2(_AT_FDCWD, os.fsencode(first), _AT_FDCWD, os.fsencode(second), _RENAME_EXCHANGE) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
        return False
    raise OSError(number, os.strerror(number), second)
