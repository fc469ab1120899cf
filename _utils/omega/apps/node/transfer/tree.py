"""
Finds the files of a directory that have changed, and computes the checksum that verifies a copy.

Files are identified by a hash of their path (`file_id`), so no path from one node is ever opened on another.
"""

from __future__ import annotations

import errno
import fnmatch
import hashlib
import os
import stat
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from omega.core.errors import Failure

BLOCK = 1 << 20  # bytes
# File timestamps come from a coarse clock that lags behind the system clock by a few milliseconds.
CLOCK_SLACK = 50_000_000  # nanoseconds
# The extended attributes that belong to one machine or file system, and are neither copied nor compared. XFS shows each
# ACL a second time, under `trusted`.
LOCAL_ATTRIBUTES = ("security.selinux", "btrfs.*", "system.nfs4_*", "trusted.SGI_ACL_*")
CAPABILITIES = "security.capability"


@dataclass(frozen=True)
class Changes:
    """The IDs of the changed `files`, and the `time` (nanoseconds since 1970) from which the next changes count."""

    time: int
    files: list[str]


@dataclass(frozen=True)
class Checksum:
    """The number of regular files in a tree, their total size, and a SHA-256 digest; see `checksum`."""

    files: int
    bytes: int
    digest: str


def walk(root: str, excluded: Collection[str] = ()) -> Iterator[tuple[str, os.stat_result]]:
    """
    Yield (relative path, lstat) of a tree, each directory before its contents. `root` comes first, as ".".

    :param excluded: relative paths that are left out, with their contents
    """
    yield ".", os.lstat(root)
    folders = [""]
    while folders:
        folder = folders.pop()
        try:
            names = sorted(os.listdir(os.path.join(root, folder)))
        except FileNotFoundError:
            continue
        for name in names:
            path = os.path.join(folder, name)
            if path in excluded:
                continue
            try:
                status = os.lstat(os.path.join(root, path))
            except FileNotFoundError:
                continue
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                folders.append(path)


def file_id(path: str) -> str:
    """Return the ID of a relative path."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16]


def changes(root: str, since: int | None, sync: bool, excluded: Collection[str] = ()) -> Changes:
    """
    Return the regular files whose ctime is not older than `since`; none if `since` is None.

    rsync compares size and mtime, which misses two kinds of writes. A program can restore the mtime. With mmap, only
    the first write to a clean page updates the timestamps (Linux, file_update_time in a file system's page_mkwrite).

    :param sync: clean all pages, so that each later write counts as a change; needed while the services run
    :raises Failure: the tree has a file that the confined rsync cannot create
    """
    now = time.time_ns() - CLOCK_SLACK
    if sync:
        os.sync()
    changed = []
    for path, status in walk(root, excluded):
        if stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode):
            raise Failure(f"{root} contains the device file {path!a}", "delete that file")
        for name in attribute_names(os.path.join(root, path)):
            if name.startswith(("trusted.", "security.")) and name != CAPABILITIES:  # xattr(7): CAP_SYS_ADMIN
                cause = f"{path!a} in {root} has the extended attribute {name!a}, which a copy cannot get"
                raise Failure(cause, "save it with `getfattr -d -m -`, and remove it with `setfattr -x`")
        if since is not None and stat.S_ISREG(status.st_mode) and status.st_ctime_ns >= since:
            changed.append(file_id(path))
    return Changes(now, changed)


def invalidate(root: str, changed: Collection[str] | None) -> None:
    """Make rsync compare the content of the files with the IDs `changed` in a copy; None: of all files."""
    for path, status in walk(root):
        if not stat.S_ISREG(status.st_mode) or (changed is not None and file_id(path) not in changed):
            continue
        full_path = os.path.join(root, path)
        if status.st_nlink > 1:  # the source may have split the link, and --inplace would write to both names
            os.unlink(full_path)
        else:
            # rsync compares the content unless the size and the mtime are equal. The original's mtime may be any.
            os.utime(full_path, ns=(status.st_atime_ns, time.time_ns()), follow_symlinks=False)


def drop_cache(root: str, only: Collection[str] | None = None) -> None:
    """Evict synced files, or `only` those with these IDs, from the page cache: the next read shows the disk's data."""
    for path, status in walk(root):
        if stat.S_ISREG(status.st_mode) and (only is None or file_id(path) in only):
            with open(os.path.join(root, path), "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def checksum(root: str, changed: Collection[str], excluded: Collection[str] = ()) -> Checksum:
    """Return a checksum of the metadata of all entries, and of the content of the files with the IDs `changed`."""
    digest = hashlib.sha256()
    files = 0
    size = 0
    inodes: dict[int, str] = {}  # the first name of each hard-linked file
    for path, status in walk(root, excluded):
        full_path = os.path.join(root, path)
        entry: list[object] = [path, status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns]
        entry += [(name, os.getxattr(full_path, name, follow_symlinks=False)) for name in attribute_names(full_path)]
        if stat.S_ISLNK(status.st_mode):
            entry.append(os.readlink(full_path))
        if stat.S_ISREG(status.st_mode):
            entry += [status.st_size, inodes.setdefault(status.st_ino, path) if status.st_nlink > 1 else path]
            files = files + 1
            size = size + status.st_size
            if file_id(path) in changed:
                with open(full_path, "rb") as file:
                    while block := file.read(BLOCK):
                        digest.update(block)
        digest.update(ascii(entry).encode())
    return Checksum(files, size, digest.hexdigest())


def attribute_names(path: str) -> list[str]:
    """Return the names of a file's extended attributes, with its ACLs but without the LOCAL_ATTRIBUTES."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOENT):
            raise
        return []
    return sorted(name for name in names if not any(fnmatch.fnmatch(name, local) for local in LOCAL_ATTRIBUTES))
