"""Desired file contents: diffs, and atomic writes that survive a power loss."""

from __future__ import annotations

import contextlib
import errno
import functools
import grp
import os
import pwd
import stat
from dataclasses import dataclass

from omega.agent.board import Board, read_file
from omega.agent.errors import StepError
from omega.agent.step import Diff, Step
from omega.system.files import replacing, sync_folder


def write(path: str, text: str | bytes, mode: int | None = None, owner: tuple[int, int] | None = None) -> None:
    """Replace a file atomically: write a temporary file, fsync, rename, and fsync the directory.

    Without `mode` and `owner`, an existing file keeps its mode and owner; a new file gets 0644 and the current user.
    """
    data = text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text
    path = os.path.realpath(path)
    folder = os.path.dirname(path)
    try:
        os.makedirs(folder, mode=0o755, exist_ok=True)
        mode, owner = _kept(path, mode, owner)
        with replacing(path, functools.partial(_rename, data=data)) as stream:
            stream.write(data)
            _set_attributes(stream.fileno(), mode, owner)
        with contextlib.suppress(OSError):  # FAT and overlay folders may refuse
            sync_folder(folder)
    except OSError as error:
        raise StepError(f"{path} cannot be written: {error.strerror}", _hint(error)) from None


def _hint(error: OSError) -> str:
    if error.errno == errno.ENOSPC:
        return "free some space on the card (`df -h`)"
    if error.errno == errno.EROFS:
        return "the file system is read-only: look for card errors with `dmesg`, then `mount -o remount,rw`"
    return "check the folder's owner and mode"


def _kept(path: str, mode: int | None, owner: tuple[int, int] | None) -> tuple[int, tuple[int, int]]:
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return (0o644 if mode is None else mode), owner or (os.geteuid(), os.getegid())
    kept = stat.S_IMODE(found.st_mode) if mode is None else mode
    return kept, owner or (found.st_uid, found.st_gid)


def _set_attributes(handle: int, mode: int, owner: tuple[int, int]) -> None:
    try:
        os.fchmod(handle, mode)
        os.fchown(handle, *owner)
    except PermissionError:
        # The boot partition is FAT: it has no owners and no modes.
        if os.geteuid() == 0:
            return
        raise


def _rename(temporary: str, path: str, data: bytes) -> None:
    try:
        os.replace(temporary, path)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        # A bind mount (a container's /etc/hosts) cannot be renamed over, only rewritten.
        with open(path, "r+b") as stream:
            stream.write(data)
            stream.truncate()
            os.fsync(stream.fileno())


@dataclass
class File:
    """A desired file; if `text` is None, the file must be absent. `owner` is ``user:group``."""

    path: str
    text: str | None
    mode: int | None = None
    owner: str | None = None

    def diff(self, board: Board) -> Diff:
        """Return how the board's file differs."""
        diff = Diff()
        path = board.path(self.path)
        old = read_file(path)
        if self.text is None:
            if old is not None:
                diff.add(f"remove {self.path}")
            return diff
        if old != self.text:
            diff.add_text(self.path, old, self.text)
        if old is not None:
            found = os.stat(path)
            if self.mode is not None and stat.S_IMODE(found.st_mode) != self.mode:
                diff.add(f"mode of {self.path}: {stat.S_IMODE(found.st_mode):04o} -> {self.mode:04o}")
            ids = self._ids()
            if ids and (found.st_uid, found.st_gid) != ids:
                diff.add(f"owner of {self.path}: {found.st_uid}:{found.st_gid} -> {self.owner}")
        return diff

    def apply(self, board: Board) -> bool:
        """Write or remove the file if it differs; return whether it changed."""
        if not self.diff(board):
            return False
        if self.text is None:
            os.unlink(board.path(self.path))
        else:
            write(board.path(self.path), self.text, self.mode, self._ids())
        return True

    def _ids(self) -> tuple[int, int] | None:
        if not self.owner:
            return None
        user, group = self.owner.split(":")
        try:
            return pwd.getpwnam(user).pw_uid, grp.getgrnam(group).gr_gid
        except KeyError:
            return None  # the package that creates the user is not installed yet


def apply_all(board: Board, desired: list[File]) -> list[str]:
    """Apply all files; return the paths of those that changed."""
    return [file.path for file in desired if file.apply(board)]


class FileStep(Step[None]):
    """A step that writes or removes a single file."""

    def file(self) -> File:
        """Return the desired file."""
        raise NotImplementedError

    def check(self) -> Diff:
        """Return how the board's file differs."""
        return self.file().diff(self.board)

    def apply(self) -> None:
        """Write or remove the file."""
        self.file().apply(self.board)
