"""A part of a node's files. What a plan prints, saves and replaces is one list of these."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from omega.system.service_data import within


@dataclass(frozen=True)
class Tree:
    """A directory or file. The paths `excluded`, relative to it, are left alone."""

    path: str
    excluded: list[str] = field(default_factory=list)

    @property
    def excluded_paths(self) -> list[str]:
        """The absolute paths of `excluded`."""
        return [os.path.join(self.path, name) for name in self.excluded]

    def covers(self, path: str) -> bool:
        """Return whether an absolute path is a part of the tree."""
        return within(path, self.path) and not any(within(path, excluded) for excluded in self.excluded_paths)

    def without(self, paths: Iterable[str]) -> Tree:
        """Return the tree without those of these absolute paths that are below it."""
        below = [path for path in (*self.excluded_paths, *paths) if path != self.path and within(path, self.path)]
        return Tree(self.path, [os.path.relpath(path, self.path) for path in outermost(below)])

    def files(self) -> Iterator[tuple[str, os.stat_result]]:
        """On its node: yield (path, lstat) of all entries but the directories. The app may be deleting some."""
        excluded = set(self.excluded_paths)
        pending = [self.path]
        while pending:
            path = pending.pop()
            if path in excluded:
                continue
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                status = os.lstat(path)
                if stat.S_ISDIR(status.st_mode):
                    pending += [f"{path.rstrip('/')}/{name}" for name in os.listdir(path)]
                else:
                    yield path, status

    def has_files(self) -> bool:
        """On its node: return whether the tree has anything but directories."""
        return next(self.files(), None) is not None


def common(first: Sequence[Tree], second: Sequence[Tree]) -> list[Tree]:
    """Return the trees of the paths that both lists cover, sorted."""
    found = {}
    for one in first:
        for other in second:
            path = max(one.path, other.path, key=len)
            if one.covers(path) and other.covers(path):
                found[path] = Tree(path).without([*one.excluded_paths, *other.excluded_paths])
    return [found[path] for path in sorted(found)]


def covered(path: str, trees: Iterable[Tree]) -> bool:
    """Return whether one of the trees covers a path."""
    return any(tree.covers(path) for tree in trees)


def outermost(paths: Iterable[str]) -> list[str]:
    """Return the paths that are not below another of them, sorted."""
    found: list[str] = []
    for path in sorted(set(paths)):
        if not any(within(path, outer) for outer in found):
            found.append(path)
    return found


def is_directory(path: str) -> bool:
    """Return whether a path is a directory, and not a link to one."""
    return os.path.isdir(path) and not os.path.islink(path)
