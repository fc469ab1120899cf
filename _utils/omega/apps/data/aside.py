"""
Sets data aside and brings it back, by renaming it on its own file system. That needs neither time nor space.

Nothing here deletes or overwrites a file, and each function but `swap` can be repeated after a power cut.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
from collections.abc import Collection

from omega.apps.model import naming
from omega.apps.model.trees import Tree, is_directory
from omega.system import files, layout, mounts, process
from omega.system.errors import Failure
from omega.system.service_data import within

COPY_TIMEOUT = 24 * 3600  # seconds
_RENAME_EXCHANGE = 2  # renameat2(2)
_AT_FDCWD = -100


def folder_for(app: str, checkpoint_id: str, path: str) -> str:
    """Return a checkpoint's directory on the file system of a path."""
    records = os.path.realpath(naming.kept_of(app))
    root = _root_of(path)
    # The folder of a replicated app is a mount of the pool, to which data is copied.
    if root in (_root_of(records), os.path.realpath(naming.folder_of(app))):
        return f"{records}/{checkpoint_id}"
    return os.path.join(root, layout.KEPT_ON_DISK, f"{app}-{checkpoint_id}")


def _root_of(path: str) -> str:
    """rename(2) crosses neither a bind mount, which only the table shows, nor the edge of a btrfs subvolume."""
    points = mounts.known("1")
    while path not in points and not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def move_tree(source: Tree, target: str) -> None:
    """Move the entries of a tree, if it exists. A directory itself stays, since it may be mounted somewhere."""
    require_no_link(source.path)
    require_no_link(target)
    is_file_in_the_way = os.path.isfile(target)
    if is_directory(source.path) and not is_file_in_the_way:
        _merge(source.path, target, source.excluded_paths)
    elif os.path.lexists(source.path):
        move(source.path, target)


def _merge(source: str, target: str, excluded: Collection[str]) -> None:
    os.makedirs(target, exist_ok=True)
    copy_attributes(source, target)
    for name in sorted(os.listdir(source)):
        old = os.path.join(source, name)
        new = os.path.join(target, name)
        if old in excluded:
            continue
        has_excluded = any(within(path, old) for path in excluded)
        if is_directory(old) and is_directory(new):
            _merge(old, new, excluded)
        elif is_directory(old) and has_excluded:
            _merge(old, files.free_name(new), excluded)
        else:
            move(old, new)


def add_tree(source: Tree, target: str) -> int:
    """Move those entries of a tree whose places in `target` are free, and return the number of their files."""
    require_no_link(os.path.dirname(source.path))
    if not os.path.lexists(source.path):
        return 0
    if not os.path.lexists(target):
        count = sum(1 for _ in source.files())
        if source.excluded:
            move_tree(source, target)
        else:
            move(source.path, target)
        return count
    if not (is_directory(source.path) and is_directory(target)):
        return 0
    count = 0
    for name in sorted(os.listdir(source.path)):
        path = os.path.join(source.path, name)
        if source.covers(path):
            count += add_tree(Tree(path).without(source.excluded_paths), os.path.join(target, name))
    return count


def move(source: str, target: str) -> None:
    """Rename a file or directory. If somebody has created `target` meanwhile, it gets a number."""
    mounts.require_none_inside(source)
    require_no_link(os.path.dirname(target))
    os.makedirs(os.path.dirname(target), exist_ok=True)
    target = files.free_name(target)
    try:
        os.rename(source, target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        _move_by_copying(source, target)


def swap(new: str, path: str, old: str) -> None:
    """
    Move `path` to `old` and `new` to `path`, where they exist; in one step, if the file system can do that.

    The present data is never at `new`, which may be deleted. Instead `new` is briefly at `old`: after a power cut,
    the caller must recognize it by its inode, and move it back.
    """
    require_no_link(os.path.dirname(path))
    mounts.require_none_inside(path)
    if os.path.lexists(new) and os.path.lexists(path) and not os.path.lexists(old):
        move(new, old)
        if _exchange(old, path):
            return
        move(old, new)
    for source, target in ((path, old), (new, path)):
        if os.path.lexists(source):
            move(source, target)


def _exchange(first: str, second: str) -> bool:
    """Exchange two paths atomically. Return False if the file system cannot."""
    renameat2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)  # glibc 2.28
    if renameat2 is None:
        return False
    if renameat2(_AT_FDCWD, os.fsencode(first), _AT_FDCWD, os.fsencode(second), _RENAME_EXCHANGE) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EXDEV):
        return False
    raise OSError(number, os.strerror(number), second)


def _move_by_copying(source: str, target: str) -> None:
    """For another file system. Also, mergerfs and overlayfs refuse some renames within one mount."""
    partial = target + files.TEMPORARY
    files.remove_tree(partial)
    result = process.run(["cp", "--archive", "--sparse=always", "--no-target-directory", source, partial], COPY_TIMEOUT)
    if result.returncode:
        raise Failure(f"cannot move {source}: {result.error}", "see `df -h`")
    os.sync()
    os.rename(partial, target)
    os.sync()
    files.remove_tree(source)


def create_parents(source: str, target: str) -> None:
    """Create the missing directories above `target` with the owners and modes of those above `source`."""
    parent = os.path.dirname(target)
    if not os.path.lexists(parent):
        create_parents(os.path.dirname(source), parent)
        require_no_link(parent)
        os.mkdir(parent)
        copy_attributes(os.path.dirname(source), parent)


def copy_attributes(source: str, target: str) -> None:
    """Give a directory the owner, mode, times and extended attributes of another."""
    status = os.stat(source)
    with contextlib.suppress(PermissionError):  # FAT has neither owners nor modes
        os.chown(target, status.st_uid, status.st_gid)
        shutil.copystat(source, target)


def require_no_link(path: str) -> None:
    """Raise Failure if a path leads through a link, which an app or a backup may have put there."""
    if os.path.realpath(path) != path:
        raise Failure(f"{path} leads through a link", "remove the link")
