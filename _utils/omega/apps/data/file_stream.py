"""
Copies a file or a directory tree as a stream, between parties that trust neither the stream nor the directories.

Each entry is a line of JSON (`Header`). A file's bytes follow its header, and a directory's entries follow until END.
Unlike tar, the format has no paths, only single names, and a truncated stream is always an error.

All access is relative to an open directory and follows no link, so a process that changes the tree meanwhile cannot
redirect it.
"""

from __future__ import annotations

import contextlib
import errno
import io
import json
import os
import secrets
import stat
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, replace
from typing import IO, Annotated, Any

from omega.system import files, schema, units
from omega.system.errors import ClassifiedFailure

FILE = "file"
DIRECTORY = "directory"
LINK = "link"
SPECIAL = "special file"
END = "end"
BLOCK = 1 << 16  # bytes
MAX_HEADER = 1 << 15  # bytes
MAX_DEPTH = 100  # directories
MAX_SKIPPED = 20  # paths in a `CopySummary`
PERMISSIONS = 0o777  # without setuid and setgid
DIRECTORY_PERMISSIONS = 0o3777  # here setgid only passes on the group
_KINDS = {stat.S_IFREG: FILE, stat.S_IFDIR: DIRECTORY, stat.S_IFLNK: LINK}


class CopyError(ClassifiedFailure):
    """A copy has failed. `kind`: wrong_type, too_large, changed, truncated or invalid_stream."""


@dataclass(frozen=True)
class Header:
    """An entry of a stream. `size`: of a file, in bytes; `target`: of a link."""

    kind: Annotated[str, schema.Matches("|".join([FILE, DIRECTORY, LINK, SPECIAL, END]))]
    name: str = ""
    mode: int = 0
    uid: int = 0
    gid: int = 0
    mtime: schema.Timestamp = 0.0
    size: int = 0
    target: str = ""

    def encode(self) -> bytes:
        """Return the header's line."""
        return json.dumps(asdict(self)).encode() + b"\n"


@dataclass
class CopySummary:
    """The `files` and `bytes` that were copied, the number of entries `skipped`, and the first of their paths."""

    files: int = 0
    bytes: int = 0
    skipped: int = 0
    skipped_paths: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class StreamEntry:
    """A name in an open directory. It need not exist. `path` is only for messages."""

    directory: int
    name: str
    path: str

    def status(self) -> os.stat_result | None:
        """Return the entry's own status, also for a link; None if it does not exist."""
        try:
            return os.stat(self.name, dir_fd=self.directory, follow_symlinks=False)
        except FileNotFoundError:
            return None

    def kind(self) -> str:
        """Return FILE, DIRECTORY, LINK or SPECIAL; "" if the entry does not exist."""
        status = self.status()
        return _kind_of(status) if status else ""

    def require(self, *kinds: str) -> None:
        """Raise CopyError if the entry exists, and has none of these kinds."""
        found = self.kind()
        if not found or found in kinds:
            return
        if found == LINK:
            target = os.readlink(self.name, dir_fd=self.directory)
            raise CopyError("wrong_type", f"{self.path} is a link to {target}", "name its target: no link is followed")
        raise CopyError("wrong_type", f"{self.path} is a {found}, not a {kinds[0]}", "name another path")

    def child(self, descriptor: int, name: str) -> StreamEntry:
        """Return an entry of this directory. `descriptor`: that of `open_directory`."""
        return StreamEntry(descriptor, name, os.path.join(self.path, name))

    @contextlib.contextmanager
    def open_directory(self) -> Iterator[int]:
        """Yield the descriptor of a directory. Raise CopyError or OSError for anything else."""
        self.require(DIRECTORY)
        with _closing(self._open(os.O_RDONLY | os.O_DIRECTORY)) as descriptor:
            yield descriptor

    def open_file(self, mode: str = "rb") -> IO[bytes]:
        """Open an existing regular file. Raise CopyError or OSError for anything else."""
        self.require(FILE)
        if not hasattr(os, "O_PATH"):  # a workstation with macOS, which only reads the owner's files
            return open(self._open(os.O_RDONLY), mode)
        # A container can create device files, and opening one has effects. O_PATH does not open the file itself.
        with _closing(self._open(os.O_PATH)) as handle:
            if not stat.S_ISREG(os.fstat(handle).st_mode):
                raise _changed(self)
            with self._named_in_errors():
                return open(f"/proc/self/fd/{handle}", mode)

    @contextlib.contextmanager
    def staged(self, mode: int) -> Iterator[StagedFile]:
        """Yield a new, hidden file beside this entry. It is removed afterwards, unless it was renamed."""
        temporary = replace(self, name=f".{secrets.token_hex(8)}{files.TEMPORARY}")
        with open(temporary._open(os.O_RDWR | os.O_CREAT | os.O_EXCL, mode), "r+b") as file:
            try:
                yield StagedFile(temporary, file)
            finally:
                temporary.remove()

    def remove(self) -> None:
        """Remove a file or link if it exists."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.name, dir_fd=self.directory)

    def _open(self, flags: int, mode: int = 0) -> int:
        with self._named_in_errors():
            return os.open(self.name, flags | os.O_NOFOLLOW, mode, dir_fd=self.directory)

    @contextlib.contextmanager
    def _named_in_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            error.filename = self.path
            raise


@dataclass(frozen=True)
class StagedFile:
    """An open file under a temporary name."""

    entry: StreamEntry
    file: IO[bytes]

    def rename(self, target: StreamEntry) -> None:
        """Give the file its final name, atomically, and only once its content is on the disk."""
        self.file.flush()
        os.fsync(self.file.fileno())
        os.rename(self.entry.name, target.name, src_dir_fd=self.entry.directory, dst_dir_fd=target.directory)


@contextlib.contextmanager
def open_entry(root: str, relative: str) -> Iterator[StreamEntry]:
    """Yield the entry at a normalized path below a trusted directory. Raise CopyError for a link on the way."""
    first, *others = relative.split("/")
    with contextlib.ExitStack() as stack:
        top = stack.enter_context(_closing(os.open(root, os.O_RDONLY | os.O_DIRECTORY)))
        entry = StreamEntry(top, first, os.path.join(root, first))
        for name in others:
            entry = entry.child(stack.enter_context(entry.open_directory()), name)
        yield entry


@contextlib.contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _kind_of(status: os.stat_result) -> str:
    return _KINDS.get(stat.S_IFMT(status.st_mode), SPECIAL)


def _changed(entry: StreamEntry) -> CopyError:
    return CopyError("changed", f"{entry.path} changed while it was read", "try again, or stop what writes it")


def _check_depth(entry: StreamEntry, depth: int) -> None:
    """Raise CopyError for an entry that is more than MAX_DEPTH directories deep."""
    if depth > MAX_DEPTH:
        raise CopyError("too_large", f"{entry.path} is more than {MAX_DEPTH} directories deep", "copy it by itself")


# -- sending -----------------------------------------------------------------------------------------------


def pack(entry: StreamEntry, depth: int = 0) -> Iterator[bytes]:
    """Yield the stream of a file or tree, without entries that vanish meanwhile. Raise CopyError or OSError."""
    _check_depth(entry, depth)
    status = entry.status()
    if not status:
        return
    header = _header_of(entry, status)
    if header.kind == FILE:
        yield from _pack_file(entry)
    elif header.kind == DIRECTORY:
        with entry.open_directory() as descriptor:
            yield header.encode()
            for name in sorted(os.listdir(descriptor)):
                yield from pack(entry.child(descriptor, name), depth + 1)
        yield Header(END).encode()
    elif header.kind == LINK:
        yield replace(header, target=os.readlink(entry.name, dir_fd=entry.directory)).encode()
    else:
        yield header.encode()


def _pack_file(entry: StreamEntry) -> Iterator[bytes]:
    with entry.open_file() as file:
        header = _header_of(entry, os.fstat(file.fileno()))
        yield header.encode()
        try:
            yield from read_content(file, header)
        except CopyError:
            raise _changed(entry) from None


def _header_of(entry: StreamEntry, status: os.stat_result) -> Header:
    """Return the header of an entry, without the target of a link."""
    mode = status.st_mode & PERMISSIONS
    return Header(_kind_of(status), entry.name, mode, status.st_uid, status.st_gid, status.st_mtime, status.st_size)


# -- receiving ---------------------------------------------------------------------------------------------


def as_file(chunks: Iterator[bytes]) -> IO[bytes]:
    """Return a readable file with the content of chunks, none of which is empty."""
    return io.BufferedReader(_ChunkReader(chunks), BLOCK)


class _ChunkReader(io.RawIOBase):
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._pending = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._pending or next(self._chunks, b"")
        size = min(len(buffer), len(data))
        buffer[:size] = data[:size]
        self._pending = data[size:]
        return size


def read_header(stream: IO[bytes]) -> Header:
    """Return the next header of a stream, validated. Raise CopyError."""
    line = stream.readline(MAX_HEADER)
    if len(line) < MAX_HEADER and not line.endswith(b"\n"):
        raise _truncated()
    try:
        header: Header = schema.decode(Header, json.loads(line), "header")
        if b"\0" in os.fsencode(header.name + header.target) or header.size < 0:
            raise ValueError("a name or size is impossible")
        if header.kind != END and (header.name in ("", ".", "..") or "/" in header.name):
            raise ValueError(f"{header.name!r} is not the name of a file")
    except (ValueError, RecursionError) as error:
        raise CopyError("invalid_stream", f"invalid data: {error}", "the sender may be compromised") from None
    allowed = DIRECTORY_PERMISSIONS if header.kind == DIRECTORY else PERMISSIONS
    return replace(header, mode=header.mode & allowed)


def read_content(stream: IO[bytes], header: Header) -> Iterator[bytes]:
    """Yield the content of the file whose header was just read. Raise CopyError if it ends early."""
    remaining = header.size
    while remaining:
        block = stream.read(min(remaining, BLOCK))
        if not block:
            raise _truncated()
        remaining -= len(block)
        yield block


def _truncated() -> CopyError:
    return CopyError("truncated", "the copy ended early", "run the same command again")


class Unpacker:
    """
    Writes a stream as the current user, and merges it with existing directories.

    Each file appears complete or not at all, and a replaced file keeps its mode. Special files are skipped, and so are
    links that lead out of the tree.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._summary = CopySummary()

    def unpack(self, target: StreamEntry) -> CopySummary:
        """Write the stream's file or tree as `target`, whatever name the sender gives. Raise CopyError or OSError."""
        self._write(target, read_header(self._stream), depth=0)
        return self._summary

    def set_attributes(self, descriptor: int, target: StreamEntry, header: Header, old: os.stat_result | None) -> None:
        """Set the owner and mode of a new file or directory. `old`: the file that it will replace."""
        if old:
            with if_supported():
                os.fchmod(descriptor, old.st_mode & PERMISSIONS)

    def commit(self, staged: StagedFile, target: StreamEntry) -> None:
        """Put a complete file in its place."""
        staged.rename(target)

    def allows_link(self, header: Header, depth: int) -> bool:
        """Return whether to create a link. `depth`: 1 for an entry of the top directory."""
        names = header.target.split("/")
        ups = names.count("..")
        # After a name, which may be a link itself, ".." could lead anywhere.
        return names[0] != "" and ups < depth and ".." not in names[ups:]

    def _write(self, target: StreamEntry, header: Header, depth: int) -> None:
        _check_depth(target, depth)
        if header.kind == FILE:
            self._write_file(target, header)
        elif header.kind == DIRECTORY:
            self._write_directory(target, header, depth)
        elif header.kind == LINK and self.allows_link(header, depth):
            target.require(LINK)
            target.remove()
            os.symlink(header.target, target.name, dir_fd=target.directory)
        else:
            self._summary.skipped += 1
            if self._summary.skipped <= MAX_SKIPPED:
                self._summary.skipped_paths.append(target.path)

    def _write_directory(self, target: StreamEntry, header: Header, depth: int) -> None:
        is_new = not target.kind()
        if is_new:
            os.mkdir(target.name, header.mode & PERMISSIONS | stat.S_IRWXU, dir_fd=target.directory)
        with target.open_directory() as descriptor:
            if is_new:
                self.set_attributes(descriptor, target, header, None)
            while (child := read_header(self._stream)).kind != END:
                self._write(target.child(descriptor, child.name), child, depth + 1)

    def _write_file(self, target: StreamEntry, header: Header) -> None:
        target.require(FILE)
        _require_space(target, header.size)
        old = target.status()
        with target.staged(0o600 if old else header.mode) as staged:
            staged.file.writelines(read_content(self._stream, header))
            staged.file.flush()
            with if_supported():
                os.utime(staged.file.fileno(), (header.mtime, header.mtime))
            self.set_attributes(staged.file.fileno(), target, header, old)
            self.commit(staged, target)
        self._summary.files += 1
        self._summary.bytes += header.size


@contextlib.contextmanager
def if_supported() -> Iterator[None]:
    """Ignore that a file system refuses an owner, a mode or a time, as FAT and many shares do."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EACCES, errno.ENOTSUP):
            raise


def _require_space(target: StreamEntry, size: int) -> None:
    space = os.fstatvfs(target.directory)
    free = space.f_bavail * space.f_frsize
    if space.f_blocks and size > free:  # some FUSE file systems report no size
        cause = f"{target.path} needs {units.size(size)}, but its disk has {units.size(free)} free"
        raise CopyError("too_large", cause, "free some space")
