"""
A shadow copy: the files of a running app at one instant, for which the app is held only during one walk.

It is made in `passes`. A pass trusts an entry only if its inode and its timestamps are as before, and older than the
previous pass.

The app may be hostile, so no path of its tree is opened through a link. Nobody else may write to the copy's folder.
"""

from __future__ import annotations

import array
import bisect
import contextlib
import errno
import fcntl
import functools
import marshal
import os
import stat
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Optional

from omega.apps.data import passes
from omega.apps.migrate.tree import attribute_names, flush, is_recent
from omega.system import files
from omega.system.errors import ClassifiedFailure

BLOCK = 1 << 17  # bytes that are compared at a time
# The blocks of one file, which may be sparse and have any size. A 32-bit Python's hashes would miss a change.
MAX_HASHES = 1 << 17 if sys.hash_info.width >= 64 else 0
RESERVE = 64_000_000  # bytes that a copy leaves free
SPACE_INTERVAL = 8_000_000  # bytes that are written between two checks of the free space
SHORT_PASS = 0.5  # seconds; after such a pass, another would not shorten the hold
MIN_HOLD = 3.0  # seconds that the first attempt may take in any case
MAX_HOLD = 600.0
FICLONE = 0x40049409  # linux/fs.h
_ROOTS = ""  # in the index, the directory of which the roots are entries
_PLACEHOLDER = 1  # a bit that no `_signature` has

# {name in a directory: its `_signature`, once it is copied, and perhaps _PLACEHOLDER}. "" is the directory itself.
_Entries = dict[str, Optional[int]]


class ShadowError(ClassifiedFailure):
    """There is no copy. `kind`: no_space, or busy (the files change faster than they are copied)."""


class _Overdue(Exception):
    """A hold has reached its limit, or somebody has written during it."""


class _Hashes:
    """A set that needs 8 bytes for each member, because there may be millions."""

    def __init__(self) -> None:
        self._values = array.array("q")
        self._is_sorted = True

    def add(self, member: object) -> None:
        self._values.append(hash(member))
        self._is_sorted = False

    def __contains__(self, member: object) -> bool:
        if not self._is_sorted:
            self._values = array.array("q", sorted(self._values))
            self._is_sorted = True
        value = hash(member)
        position = bisect.bisect_left(self._values, value)
        return position < len(self._values) and self._values[position] == value


@dataclass
class Base:
    """
    A snapshot of the running app. A file that has not changed since needs no content in the copy: see `ShadowCopy`.

    :param started: the result of `flush`, from before the snapshot
    """

    snapshot: str
    started: int
    _versions: _Hashes = field(default_factory=_Hashes)
    _lookalikes: _Hashes = field(default_factory=_Hashes)

    def add(self, path: str, inode: int, ctime: int, size: int, mtime: int) -> None:
        """Note one of its files. Times are in nanoseconds."""
        self._versions.add((path, inode, ctime, size, mtime))
        self._lookalikes.add((path, size, mtime))

    def has(self, path: str, status: os.stat_result) -> bool:
        """Return whether it has the present content of a file."""
        version = (path, status.st_ino, status.st_ctime_ns, status.st_size, status.st_mtime_ns)
        return version in self._versions and not is_recent(status, self.started)

    def has_lookalike(self, path: str, size: int, mtime: int) -> bool:
        """Return whether its file at a path has this size and mtime, and so would pass for unchanged."""
        return (path, size, mtime) in self._lookalikes


class ShadowCopy:
    """
    A copy of some trees. The methods raise ShadowError or OSError.

    :param places: {a directory or file: the path of its copy}
    :param is_excluded: whether a path below those is left out
    :param bases: a file that all of these have becomes a placeholder: a sparse file with its size and attributes
    :param on_progress: is called with the bytes that a live pass has read so far; may raise
    """

    def __init__(
        self,
        places: Mapping[str, str],
        is_excluded: Callable[[str], bool],
        bases: Sequence[Base] = (),
        on_progress: Callable[[int], object] = lambda done: None,
    ) -> None:
        self.places = dict(sorted(places.items()))
        self._is_excluded = is_excluded
        self._bases = bases
        self._on_progress = on_progress
        self._index: dict[str, bytes] = {}  # {directory: its `_Entries`}, serialized to save memory
        # {signature: (the copy of a file's first name in this pass, whether that is a placeholder)}
        self._links: dict[int, tuple[str, bool]] = {}
        # {the copy of a file: the hashes of its first whole blocks; 0 if unknown}, so that a hold need not read it too
        self._blocks: dict[str, array.array[int]] = {}
        self._flushed = 0  # the `flush` of the last complete pass
        self._duration = 0.0  # of that pass
        self._deadline: float | None = None
        self._read = 0  # bytes
        self._unchecked = SPACE_INTERVAL  # bytes written since the last check of the free space

    @property
    def placeholders(self) -> int:
        """The number of files whose content only the bases have."""
        return sum(_is_placeholder(entry) for path in self._index for entry in self._entries(path).values())

    def is_placeholder(self, path: str) -> bool:
        """Return whether only the bases have the content of a file."""
        return _is_placeholder(self._entry(path))

    def has(self, path: str) -> bool:
        """Return whether the copy has a path."""
        return path in self.places or os.path.basename(path) in self._entries(os.path.dirname(path))

    def is_current(self, path: str) -> bool:
        """Return whether a file has not changed since the last pass."""
        try:
            return _matches(self._entry(path), os.lstat(path))
        except OSError:
            return False

    def catch_up(self) -> None:
        """While the app runs, repeat passes for as long as that makes them shorter."""
        passes.catch_up(self._run_live_pass, SHORT_PASS)

    def _run_live_pass(self) -> None:
        flushed = flush(list(self.places))
        started = time.monotonic()  # other programs' writes may have slowed the flush, but do not lengthen a hold
        self.run_pass()
        self._flushed = flushed
        self._duration = time.monotonic() - started

    def complete(self, hold: Callable[[], AbstractContextManager[object]]) -> None:
        """After `catch_up`, make the copy that of one instant. `hold` keeps all writers still during its block."""
        for factor in passes.LIMIT_FACTORS:
            limit = min(max(MIN_HOLD, 2 * self._duration) * factor, MAX_HOLD)
            with contextlib.suppress(_Overdue), hold():
                self.run_pass(time.monotonic() + limit)
                return
            self.catch_up()
        cause = f"the files in {', '.join(self.places)} change too fast to be copied in a pause of {limit:.0f} s"
        raise ShadowError("busy", cause, "try again when the app is quiet")

    # -- the index -----------------------------------------------------------------------------------------

    def _entries(self, directory: str) -> Mapping[str, int | None]:
        return _decode(self._index[directory]) if directory in self._index else {}

    def _entry(self, path: str) -> int | None:
        directory, name = (_ROOTS, path) if path in self.places else os.path.split(path)
        return self._entries(directory).get(name)

    @contextlib.contextmanager
    def _editing(self, directory: str) -> Iterator[_Entries]:
        entries = dict(self._entries(directory))
        try:
            yield entries
        finally:
            self._index[directory] = marshal.dumps(entries)

    # -- one pass ------------------------------------------------------------------------------------------

    def run_pass(self, deadline: float | None = None) -> None:
        """Update the copy once. `deadline`: the `time.monotonic` at which a hold ends."""
        self._deadline = deadline
        self._links = {}
        self._read = 0
        for root, copy in self.places.items():
            status = os.lstat(root)
            os.makedirs(os.path.dirname(copy), exist_ok=True)
            if not stat.S_ISDIR(status.st_mode):
                with self._editing(_ROOTS) as known:
                    self._try_entry(known, root, root, root, copy, status)
                continue
            os.makedirs(copy, exist_ok=True)
            pending = [(root, copy, status)]
            while pending:
                pending += self._update_directory(*pending.pop())

    def _update_directory(self, path: str, copy: str, status: os.stat_result) -> list[tuple[str, str, os.stat_result]]:
        """Update the entries of a directory, and return the arguments for its subdirectories."""
        self._check()
        with contextlib.ExitStack() as stack:
            try:
                descriptor = stack.enter_context(_opened(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW))
                opened = os.fstat(descriptor)
                if not os.path.samestat(opened, status):  # a parent may have become a link
                    raise FileNotFoundError(errno.ENOENT, "it was replaced during the copy", path)
                known = stack.enter_context(self._editing(path))
                subdirectories, has_changed = self._update_entries(descriptor, path, copy, known)
                if has_changed or known.get("") != _signature(opened) or is_recent(opened, self._flushed):
                    known[""] = None
                    _copy_attributes(f"/proc/self/fd/{descriptor}/.", copy, opened)
                    known[""] = _signature(opened)
            except OSError as error:
                if not _is_race(error, path, status):
                    raise
                if self._deadline is not None:
                    raise _Overdue from error
                return []
        return subdirectories

    def _update_entries(
        self, descriptor: int, path: str, copy: str, known: _Entries
    ) -> tuple[list[tuple[str, str, os.stat_result]], bool]:
        """Return the subdirectories, and whether the copy has changed. This loop is most of a hold."""
        subdirectories = []
        present = {""}  # the directory's own entry
        has_changed = False
        names = os.listdir(descriptor)
        for name in names:
            if name not in known and self._is_excluded(f"{path}/{name}"):
                continue
            try:
                status = os.lstat(name, dir_fd=descriptor)
            except FileNotFoundError:
                continue
            if stat.S_ISSOCK(status.st_mode):
                continue
            present.add(name)
            is_trusted = _matches(known.get(name), status) and not is_recent(status, self._flushed)
            if is_trusted and status.st_nlink == 1:
                continue
            child = f"{path}/{name}"
            child_copy = f"{copy}/{name}"
            if stat.S_ISDIR(status.st_mode):
                subdirectories.append((child, child_copy, status))
                if name in known and child in self._index:
                    continue
                self._remove(known, name, child, child_copy)
                known[""] = known[name] = None
                os.makedirs(child_copy, exist_ok=True)
                self._index[child] = marshal.dumps({})
            else:
                known[""] = None
                self._try_entry(known, name, f"/proc/self/fd/{descriptor}/{name}", child, child_copy, status)
            has_changed = True
        for name in known.keys() - present:
            known[""] = None
            self._remove(known, name, f"{path}/{name}", f"{copy}/{name}")
            has_changed = True
        return subdirectories, has_changed

    def _try_entry(self, known: _Entries, name: str, source: str, path: str, copy: str, status: os.stat_result) -> None:
        """Call `_update_entry`. What is removed or replaced meanwhile is left to the next pass."""
        try:
            self._update_entry(known, name, source, path, copy, status)
        except OSError as error:
            if not _is_race(error, source, status):
                error.filename = path
                raise
            self._remove(known, name, path, copy)
            if self._deadline is not None and os.path.lexists(source):
                raise _Overdue from error

    def _update_entry(
        self, known: _Entries, name: str, source: str, path: str, copy: str, status: os.stat_result
    ) -> None:
        """Update anything but a directory. `source` reaches its `path` without a link."""
        self._check()
        signature = _signature(status)
        first_name = self._links.get(signature)
        if not first_name and _matches(known.get(name), status) and not is_recent(status, self._flushed):
            self._links[signature] = copy, _is_placeholder(known[name])
            return
        can_overwrite = stat.S_ISREG(status.st_mode) and not first_name and name in known and _is_single_file(copy)
        if not can_overwrite:
            self._remove(known, name, path, copy)
            self._blocks.pop(copy, None)
        known[name] = None
        if first_name:
            os.link(first_name[0], copy, follow_symlinks=False)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(source), copy)
        elif not stat.S_ISREG(status.st_mode):
            os.mknod(copy, status.st_mode, status.st_rdev)
        is_placeholder = False
        if stat.S_ISREG(status.st_mode):
            lacks_content = not first_name or first_name[1]
            is_placeholder = self._update_file(source, path, copy, status, lacks_content)
        else:
            _copy_attributes(source, copy, status)
        known[name] = signature | _PLACEHOLDER if is_placeholder else signature
        if status.st_nlink > 1:
            self._links.setdefault(signature, (copy, is_placeholder))

    def _update_file(self, source: str, path: str, copy: str, status: os.stat_result, lacks_content: bool) -> bool:
        """Give a regular file its content, unless a hard link has, and its attributes. Return `is_placeholder`."""
        is_saved = bool(self._bases) and all(base.has(path, status) for base in self._bases)
        with _opened(copy, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW) as target:
            if is_saved and lacks_content:
                self._blocks.pop(copy, None)
                os.ftruncate(target, status.st_size)
                _copy_attributes(source, copy, status)
                if os.fstat(target).st_mtime_ns == status.st_mtime_ns:  # the copy's disk may have coarser timestamps
                    return True
            if lacks_content:
                self._copy_content(source, status, target, copy)
                _copy_attributes(source, copy, status)
            written = os.fstat(target)
            mtime = written.st_mtime_ns
            while not is_saved and any(base.has_lookalike(path, written.st_size, mtime) for base in self._bases):
                mtime += 1  # so that restic reads it
                os.utime(target, ns=(status.st_atime_ns, mtime))
            if os.fstat(target).st_mtime_ns != mtime:
                os.utime(target, ns=(status.st_atime_ns, mtime + 2 * 10**9))
        return False

    def _copy_content(self, source: str, status: os.stat_result, target: int, copy: str) -> None:
        with _opened(source, os.O_PATH | os.O_NOFOLLOW) as handle:  # to open a device could have an effect
            if not os.path.samestat(os.fstat(handle), status) or not stat.S_ISREG(os.fstat(handle).st_mode):
                raise FileNotFoundError(errno.ENOENT, "it was replaced during the copy", source)
            with _opened(f"/proc/self/fd/{handle}", os.O_RDONLY) as original:
                os.ftruncate(target, os.fstat(original).st_size)
                hashes = self._blocks.pop(copy, None) or array.array("q")
                try:
                    fcntl.ioctl(target, FICLONE, original)
                except OSError:  # no reflinks here
                    self._write_differences(original, target, copy, hashes)

    def _write_differences(self, original: int, target: int, copy: str, hashes: array.array[int]) -> None:
        """Make a file equal to another of its size. Holes stay holes. `hashes`: its former `_blocks`."""
        size = os.fstat(target).st_size
        count = min(size // BLOCK, MAX_HASHES)
        del hashes[count:]
        hashes.extend([0] * (count - len(hashes)))
        if hashes:
            self._blocks[copy] = hashes
        offset = 0
        while (offset := min(_next_data(original, offset, size), _next_data(target, offset, size))) < size:
            self._check()
            number = offset // BLOCK
            offset = number * BLOCK
            block = os.pread(original, min(BLOCK, size - offset), offset)
            digest = hash(block)  # SipHash, with a key that the app does not know
            if number < count and hashes[number]:
                differs = digest != hashes[number]
            else:
                differs = block != os.pread(target, BLOCK, offset)
            if differs:
                self._require_space(target, len(block), copy)
                if os.pwrite(target, block, offset) < len(block):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), copy)
            if number < count:
                hashes[number] = digest
            offset += BLOCK
            self._read += len(block)

    def _require_space(self, target: int, size: int, copy: str) -> None:
        self._unchecked += size
        if self._unchecked < SPACE_INTERVAL:
            return
        self._unchecked = 0
        space = os.fstatvfs(target)
        if space.f_bfree * space.f_frsize < RESERVE:
            raise ShadowError("no_space", f"there is no room for a temporary copy, at {copy}", "see `df -h`")

    def _remove(self, known: _Entries, name: str, path: str, copy: str) -> None:
        if name not in known:
            return
        pending = [path]
        while pending:
            forgotten = pending.pop()
            pending += [f"{forgotten}/{child}" for child in self._entries(forgotten) if child]
            self._index.pop(forgotten, None)
        files.remove_tree(copy)
        del known[name]

    def _check(self) -> None:
        if self._deadline is None:
            self._on_progress(self._read)
        elif time.monotonic() > self._deadline:
            raise _Overdue


@functools.lru_cache(maxsize=1)  # one directory may have all files
def _decode(entries: bytes) -> Mapping[str, int | None]:
    return marshal.loads(entries)


def _signature(status: os.stat_result) -> int:
    return hash((status.st_dev, status.st_ino, status.st_ctime_ns, status.st_size, status.st_mtime_ns)) << 1


def _matches(entry: int | None, status: os.stat_result) -> bool:
    return entry is not None and entry & ~_PLACEHOLDER == _signature(status)


def _is_placeholder(entry: int | None) -> bool:
    return bool(entry and entry & _PLACEHOLDER)


def _is_race(error: OSError, path: str, status: os.stat_result) -> bool:
    """Return whether an error comes from a change of a path since its `status` was read."""
    if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EINVAL, errno.ENODATA):
        return False
    try:
        return _signature(os.lstat(path)) != _signature(status)
    except (FileNotFoundError, NotADirectoryError):
        return True


def _is_single_file(path: str) -> bool:
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_nlink == 1


def _next_data(descriptor: int, offset: int, size: int) -> int:
    try:
        return os.lseek(descriptor, offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return size


def _copy_attributes(source: str, copy: str, status: os.stat_result) -> None:
    """The owner comes first, because a change of it clears the setuid bit and the capabilities."""
    os.chown(copy, status.st_uid, status.st_gid, follow_symlinks=False)
    names = attribute_names(source)
    for name in set(attribute_names(copy)).difference(names):  # such as an inherited ACL
        os.removexattr(copy, name, follow_symlinks=False)
    for name in names:
        os.setxattr(copy, name, os.getxattr(source, name, follow_symlinks=False), follow_symlinks=False)
    if not stat.S_ISLNK(status.st_mode):
        os.chmod(copy, stat.S_IMODE(status.st_mode))
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)


@contextlib.contextmanager
def _opened(path: str, flags: int) -> Iterator[int]:
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
