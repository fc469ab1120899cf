"""
Mirrors a tree in several passes of `file_stream`, with owners and modes. A later pass sends only the changed files.

The receiver runs as root and trusts nothing in the stream. It keeps links as they are, but never follows one.
All functions raise CopyError or OSError.
"""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import IO

from omega.core import file_stream
from omega.core.file_stream import (
    BLOCK,
    DIRECTORY,
    END,
    FILE,
    LINK,
    SAME,
    CopyError,
    CopySummary,
    Header,
    StreamEntry,
)

# File timestamps come from a coarse clock, which on some file systems counts in seconds.
CLOCK_SLACK = 2_000_000_000  # nanoseconds


class Sender:
    """Packs trees, and remembers the files that it has sent."""

    def __init__(self) -> None:
        self._sent: set[tuple[str, int, int]] = set()
        self._settled = 0

    def begin_live_pass(self) -> None:
        """Let `pack` remember the files that have not changed since now."""
        self._settled = time.time_ns() - CLOCK_SLACK
        os.sync()  # with mmap, only the first write to a clean page updates the ctime

    def pack(
        self, entry: StreamEntry, is_live: bool, is_excluded: Callable[[str], bool], depth: int = 0
    ) -> Iterator[bytes]:
        """Yield the stream of a file or tree. `is_live`: files may change meanwhile, since another pass follows."""
        file_stream.check_depth(entry, depth)
        with contextlib.ExitStack() as stack:
            try:
                body = self._open(entry, stack, is_live, is_excluded, depth)
            except (CopyError, FileNotFoundError, NotADirectoryError):
                if not is_live or not depth:
                    raise
                return
            yield from body

    def _open(
        self,
        entry: StreamEntry,
        stack: contextlib.ExitStack,
        is_live: bool,
        is_excluded: Callable[[str], bool],
        depth: int,
    ) -> Iterator[bytes]:
        """Do all that fails if the entry has just been replaced, and return its stream."""
        status = os.stat(entry.name, dir_fd=entry.directory, follow_symlinks=False)
        header = file_stream.header_of(entry, status)
        if header.kind == FILE and _identity(entry, status) in self._sent:
            return iter([replace(header, kind=SAME).encode()])
        if header.kind == FILE:
            return self._file(entry, stack.enter_context(entry.open_file()), is_live)
        if header.kind == LINK:
            return iter([replace(header, target=os.readlink(entry.name, dir_fd=entry.directory)).encode()])
        if header.kind != DIRECTORY:
            return iter([header.encode()])
        descriptor = stack.enter_context(entry.open_directory())
        children = [entry.child(descriptor, name) for name in sorted(os.listdir(descriptor))]
        streams = [
            self.pack(child, is_live, is_excluded, depth + 1) for child in children if not is_excluded(child.path)
        ]
        return _directory(replace(header, mode=stat.S_IMODE(status.st_mode)), streams)

    def _file(self, entry: StreamEntry, file: IO[bytes], is_live: bool) -> Iterator[bytes]:
        status = os.fstat(file.fileno())
        yield file_stream.header_of(entry, status).encode()
        remaining = status.st_size
        while remaining:
            block = file.read(min(remaining, BLOCK))
            if not block and not is_live:
                raise CopyError("changed", f"{entry.path} changed while it was read", "stop what writes it")
            block = block or bytes(min(remaining, BLOCK))  # it has shrunk, so the next pass sends it again
            remaining -= len(block)
            yield block
        if is_live and status.st_ctime_ns < self._settled:
            self._sent.add(_identity(entry, status))


def _identity(entry: StreamEntry, status: os.stat_result) -> tuple[str, int, int]:
    """Unlike the mtime, no program can set the ctime. The inode tells the files of two swapped directories apart."""
    return entry.path, status.st_ino, status.st_ctime_ns


def _directory(header: Header, streams: list[Iterator[bytes]]) -> Iterator[bytes]:
    yield header.encode()
    for stream in streams:
        yield from stream
    yield Header(END).encode()


def validated(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield exactly one file or tree of an untrusted stream, so that it cannot add anything to what follows."""
    depth = 0
    while True:
        header = file_stream.read_header(stream)
        if header.kind == END and not depth:
            raise CopyError("invalid_stream", "invalid data: no directory is open", "the sender may be compromised")
        yield header.encode()
        if header.kind == FILE:
            yield from file_stream.read_content(stream, header)
        elif header.kind == DIRECTORY:
            depth += 1
        elif header.kind == END:
            depth -= 1
        if not depth:
            return


def receive(stream: IO[bytes], target: StreamEntry) -> CopySummary:
    """Make `target` equal to the stream's file or tree, and count all its files. Nothing is flushed to the disk."""
    summary = CopySummary()
    _write(stream, target, file_stream.read_header(stream), summary, depth=0)
    return summary


def _write(stream: IO[bytes], target: StreamEntry, header: Header, summary: CopySummary, depth: int) -> None:
    file_stream.check_depth(target, depth)
    if header.kind in (FILE, SAME):
        summary.files += 1
        summary.bytes += header.size
    if header.kind == SAME:
        status = target.status()
        if not status or not stat.S_ISREG(status.st_mode) or status.st_size != header.size:
            raise CopyError("changed", f"the copy of {target.path} has changed", "run the same command again")
        return
    if header.kind != DIRECTORY or target.kind() != DIRECTORY:
        remove(target)
    if header.kind == FILE:
        _write_file(stream, target, header)
    elif header.kind == DIRECTORY:
        _write_directory(stream, target, header, summary, depth)
    elif header.kind == LINK:
        os.symlink(header.target, target.name, dir_fd=target.directory)
        os.chown(target.name, header.uid, header.gid, dir_fd=target.directory, follow_symlinks=False)
    else:
        summary.skipped += 1


def _write_file(stream: IO[bytes], target: StreamEntry, header: Header) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    with open(os.open(target.name, flags, 0o600, dir_fd=target.directory), "wb") as file:
        file.writelines(file_stream.read_content(stream, header))
        file.flush()
        _set_attributes(file.fileno(), target, header)


def _write_directory(stream: IO[bytes], target: StreamEntry, header: Header, summary: CopySummary, depth: int) -> None:
    if not target.kind():
        os.mkdir(target.name, 0o700, dir_fd=target.directory)
    with target.open_directory() as descriptor:
        vanished = set(os.listdir(descriptor))
        while (child := file_stream.read_header(stream)).kind != END:
            vanished.discard(child.name)
            _write(stream, target.child(descriptor, child.name), child, summary, depth + 1)
        for name in vanished:
            remove(target.child(descriptor, name))
        _set_attributes(descriptor, target, header)


def _set_attributes(descriptor: int, target: StreamEntry, header: Header) -> None:
    try:
        os.fchown(descriptor, header.uid, header.gid)
        os.fchmod(descriptor, header.mode)
        os.utime(descriptor, (header.mtime, header.mtime))
    except (PermissionError, OverflowError):
        hint = "choose a folder on a file system that keeps owners, such as ext4"
        raise CopyError("wrong_type", f"cannot give {target.path} its owner and mode", hint) from None


def remove(entry: StreamEntry) -> None:
    """Remove a file, link or tree, if it exists."""
    if entry.kind() != DIRECTORY:
        entry.remove()
        return
    with entry.open_directory() as descriptor:
        for name in os.listdir(descriptor):
            remove(entry.child(descriptor, name))
    os.rmdir(entry.name, dir_fd=entry.directory)
