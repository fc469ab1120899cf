"""The desired content of a file on a board, and how the file differs from it."""

from __future__ import annotations

import grp
import os
import pwd
import stat
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.system import files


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
        old = board.read(self.path)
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
            files.rewrite(board.path(self.path), self.text, self.mode, self._ids())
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
