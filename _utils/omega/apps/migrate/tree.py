"""
Finds the files of a directory that have changed, and computes the checksum that verifies a copy.

Files are identified by a hash of their path (`file_id`), so no path from one node is ever opened on another.

While the app is down, only `changes` walks the whole tree. It gets the digests of the copy's large directories, and
all later steps skip those that are equal in the original.
"""

from __future__ import annotations

import ctypes
import errno
import fnmatch
import hashlib
import heapq
import os
import stat
import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from omega.system import mounts
from omega.system.errors import Failure

BLOCK = 1 << 20  # bytes
# Each skipped directory is an argument of rsync, which compares it with each file.
MAX_SKIPPED = 2000
MAX_SKIPPED_PATH = 200  # characters
# The extended attributes that belong to one machine or file system, and are neither copied nor compared. XFS shows each
# ACL a second time, under `trusted`.
LOCAL_ATTRIBUTES = ("security.selinux", "btrfs.*", "system.nfs4_*", "trusted.SGI_ACL_*")
CAPABILITIES = "security.capability"
_COARSE_CLOCK = 5  # CLOCK_REALTIME_COARSE, from which Linux takes the timestamps of files
_LIBC = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True)
class Changes:
    """
    The result of `changes`.

    :param time: nanoseconds since 1970, from which the next changes count
    :param files: the IDs of the changed files
    :param skipped: the IDs of the directories that the copy has as they are
    :param count: the number of all regular files
    :param size: their bytes
    """

    time: int
    files: list[str]
    skipped: list[str] = field(default_factory=list)
    count: int = 0
    size: int = 0


@dataclass(frozen=True)
class Checksum:
    """The digest of a tree, and those of its largest `directories` for `changes`; see `checksum`."""

    digest: str
    directories: list[str] = field(default_factory=list)


@dataclass
class _Subtree:
    """A directory with all below it. `digest`: the XOR of a SHA-256 of each entry, with its path."""

    digest: int = 0
    entries: int = 0
    can_skip: bool = True

    def add(self, digest: int, entries: int, can_skip: bool) -> None:
        self.digest ^= digest
        self.entries += entries
        self.can_skip &= can_skip


class _Digests:
    """Adds up the entries of a `walk`. A copy has the same digests as its original."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._subtrees: dict[str, _Subtree] = {}
        self._first_names: dict[int, str] = {}  # of each hard-linked file, by its inode

    def add(self, path: str, status: os.stat_result, attributes: list[str], content: str, has_changed: bool) -> None:
        """Add an entry. `attributes`: its `attribute_names`. `content`: the digest of that, if it counts."""
        full_path = f"{self._root}/{path}"
        entry: list[object] = [path, status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns]
        for name in attributes:
            entry += [name, os.getxattr(full_path, name, follow_symlinks=False)]
        is_linked = False
        if stat.S_ISDIR(status.st_mode):
            subtree = self._subtrees[path] = _Subtree()
        else:
            subtree = self._subtrees[path.rpartition("/")[0] or "."]
            is_linked = status.st_nlink > 1  # rsync keeps only the links between the files that it sees
        if stat.S_ISREG(status.st_mode):
            entry += [status.st_size, content, self._first_names.setdefault(status.st_ino, path) if is_linked else path]
        elif stat.S_ISLNK(status.st_mode):
            entry.append(os.readlink(full_path))
        digest = int.from_bytes(hashlib.sha256(ascii(entry).encode()).digest(), "big")
        subtree.add(digest, 1, can_skip=not has_changed and not is_linked)

    def finish(self) -> tuple[str, dict[str, str]]:
        """Return the digest of the whole tree, and {digest: path} of the largest directories that can be skipped."""
        candidates = []
        while len(self._subtrees) > 1:
            path, subtree = self._subtrees.popitem()  # the last one, so those below it have been added to it
            self._subtrees[path.rpartition("/")[0] or "."].add(subtree.digest, subtree.entries, subtree.can_skip)
            if subtree.can_skip and len(path) <= MAX_SKIPPED_PATH:
                candidates.append((subtree.entries, path, subtree.digest))
        largest = {f"{digest:x}": path for _, path, digest in heapq.nlargest(MAX_SKIPPED, candidates)}
        return f"{self._subtrees['.'].digest:x}", largest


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
            names = sorted(os.listdir(f"{root}/{folder}"))
        except (FileNotFoundError, NotADirectoryError):
            continue
        for name in names:
            path = folder + name
            if path in excluded:
                continue
            try:
                status = os.lstat(f"{root}/{path}")
            except (FileNotFoundError, NotADirectoryError):
                continue
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                folders.append(f"{path}/")


def file_id(path: str) -> str:
    """Return the ID of a relative path."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16]


def find_directories(root: str, ids: Iterable[str]) -> set[str]:
    """Return the relative paths of the outermost directories with these IDs."""
    missing = set(ids)
    found = set()
    folders = [""]
    while folders and missing:
        folder = folders.pop()
        with os.scandir(f"{root}/{folder}") as entries:
            paths = [folder + entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        for path in paths:
            if file_id(path) in missing:
                missing.remove(file_id(path))
                found.add(path)
            else:
                folders.append(f"{path}/")
    return found


def flush(paths: Iterable[str]) -> int:
    """
    Write these trees to their disks. Return a time in nanoseconds, such that each later change `is_recent`.

    With mmap, only the first write to a clean page updates the timestamps (Linux, page_mkwrite), so this cleans all.
    """
    now = time.time_ns()
    while time.clock_gettime_ns(_COARSE_CLOCK) <= now <= time.time_ns():  # one tick, unless the clock is set back
        os.sched_yield()
    for path in filter(os.path.exists, paths):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            if _LIBC.syncfs(descriptor):
                raise OSError(number := ctypes.get_errno(), os.strerror(number), path)
        finally:
            os.close(descriptor)
    return now


def is_recent(status: os.stat_result, flushed: int) -> bool:
    """Return whether a file may have changed after a `flush`. Some file systems round their timestamps down."""
    ctime = status.st_ctime_ns
    return ctime > flushed or (ctime % 10**7 == 0 and ctime > flushed - 2 * 10**9)


def changes(root: str, since: int | None, excluded: Collection[str] = (), copied: list[str] | None = None) -> Changes:
    """
    Return the regular files that have changed since the `Changes.time` of an earlier call; none if `since` is None.

    rsync compares size and mtime, which misses a program that restores the mtime, and writes through mmap.

    :param copied: for a stopped app, the `Checksum.directories` of the copy
    :raises Failure: the tree has a file that the confined rsync cannot create
    """
    now = flush([root, *filter(os.path.isdir, mounts.inside(root))]) if copied is None else 0
    digests = _Digests(root)
    changed = []
    count = 0
    size = 0
    for path, status in walk(root, excluded):
        attributes = attribute_names(f"{root}/{path}")
        if failure := obstacle(root, path, status, attributes):
            raise failure
        has_changed = since is not None and is_recent(status, since)
        if copied:
            digests.add(path, status, attributes, "", has_changed)
        if stat.S_ISREG(status.st_mode):
            count += 1
            size += status.st_size
            if has_changed:
                changed.append(file_id(path))
    directories = digests.finish()[1] if copied else {}
    skipped = [file_id(directories[digest]) for digest in copied or () if digest in directories]
    return Changes(now, changed, skipped, count, size)


def obstacle(root: str, path: str, status: os.stat_result, attributes: list[str]) -> Failure | None:
    """Return why the confined rsync cannot create an entry of a `walk`, or None. `attributes`: `attribute_names`."""
    if stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode):
        kind = "c" if stat.S_ISCHR(status.st_mode) else "b"
        numbers = f"{os.major(status.st_rdev)} {os.minor(status.st_rdev)}"
        create = f"mknod -m {stat.S_IMODE(status.st_mode):o} FILE {kind} {numbers}"
        hint = f"move it elsewhere with `mv`; afterwards, unless the app creates it when it starts: `{create}`"
        return Failure(f"{root} contains the device file {path!a}, which a copy cannot get", hint)
    for name in attributes:
        if name.startswith(("trusted.", "security.")) and name != CAPABILITIES:  # xattr(7): CAP_SYS_ADMIN
            cause = f"{path!a} in {root} has the extended attribute {name!a}, which a copy cannot get"
            save = "in that directory, save all with `getfattr -Rhd -m - . > ~/attributes`"
            restore = "afterwards, in the copy: `setfattr -h --restore` with that file"
            return Failure(cause, f"{save}, and remove only this one with `setfattr -x`; {restore}")
    return None


def invalidate(root: str, changed: Collection[str] | None, excluded: Collection[str] = ()) -> None:
    """Make rsync compare the content of the files with the IDs `changed` in a copy; None: of all files."""
    for path, status in walk(root, excluded):
        if not stat.S_ISREG(status.st_mode) or (changed is not None and file_id(path) not in changed):
            continue
        full_path = os.path.join(root, path)
        if status.st_nlink > 1:  # the source may have split the link, and --inplace would write to both names
            os.unlink(full_path)
        else:
            # rsync compares the content unless the size and the mtime are equal. The original's mtime may be any.
            os.utime(full_path, ns=(status.st_atime_ns, time.time_ns()), follow_symlinks=False)


def drop_cache(root: str) -> None:
    """Evict synced files from the page cache, so that the next read shows the disk's data."""
    for path, status in walk(root):
        if stat.S_ISREG(status.st_mode):
            with open(os.path.join(root, path), "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def checksum(root: str, changed: Collection[str], excluded: Collection[str] = (), uncached: bool = False) -> Checksum:
    """
    Return a checksum of the metadata of all entries, and of the content of the files with the IDs `changed`.

    :param uncached: read that content from the disk
    """
    digests = _Digests(root)
    for path, status in walk(root, excluded):
        content = ""
        if changed and stat.S_ISREG(status.st_mode) and file_id(path) in changed:
            content = _content_digest(f"{root}/{path}", uncached)
        digests.add(path, status, attribute_names(f"{root}/{path}"), content, has_changed=False)
    digest, directories = digests.finish()
    return Checksum(digest, list(directories))


def _content_digest(path: str, uncached: bool) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        if uncached:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        while block := file.read(BLOCK):
            digest.update(block)
    return digest.hexdigest()


def attribute_names(path: str) -> list[str]:
    """Return the names of a file's extended attributes, with its ACLs but without the LOCAL_ATTRIBUTES."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOENT):
            raise
        return []
    if not names:  # the usual case, in each walk
        return names
    return sorted(name for name in names if not any(fnmatch.fnmatch(name, local) for local in LOCAL_ATTRIBUTES))
