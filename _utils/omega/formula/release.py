"""Manage the formula's revisions as git worktrees. `omega.core.releases` describes the layout."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator

from omega.core import files
from omega.core import releases as layout
from omega.formula import repository as git

LOCK_TIMEOUT = 60
REF = layout.REF


class Releases:
    """
    The releases directory of a formula. Nothing is written before `prepare`.

    :param tree: path of the formula's symlink
    :param folder: the releases directory; by default next to the symlink
    :param alternate: another store whose git objects are reused, for a dry run in a temporary directory
    """

    def __init__(self, tree: str, folder: str | None = None, alternate: str | None = None) -> None:
        self.tree = tree.rstrip("/")
        self.folder = folder or layout.folder(tree)
        self.store = layout.store(self.folder)
        self.alternate = alternate

    def applied(self) -> tuple[str | None, ...]:
        """Return ``(commit, rev)`` of the last switch, each None if there was none."""
        values: list[str | None] = []
        for command in (("rev-parse", "--verify", "--quiet", REF), ("config", "--get", layout.CONFIG)):
            try:
                values.append(git.run(self.store, *command))
            except git.GitFailed:
                values.append(None)
        return tuple(values)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Context manager that locks the directory against concurrent updates, such as the scheduled one."""
        os.makedirs(self.folder, exist_ok=True)
        with open(os.path.join(self.folder, ".lock"), "w", encoding="utf-8") as lock:
            cause = f"another run has been updating {self.tree} for more than {LOCK_TIMEOUT} s"
            busy = git.FormulaError(cause, "retry when it has finished")
            files.lock(lock, LOCK_TIMEOUT, busy)
            yield

    def prepare(self, remote: str) -> None:
        """Create or complete the bare repository, and set ``remote`` as its origin."""
        os.makedirs(self.folder, exist_ok=True)
        git.run(self.folder, "init", "--quiet", "--bare", self.store)
        git.run(self.store, "config", "remote.origin.url", remote)
        git.run(self.store, "config", "remote.origin.fetch", layout.REFSPEC)
        if self.alternate:
            with open(os.path.join(self.store, "objects/info/alternates"), "w", encoding="utf-8") as file:
                file.write(os.path.join(self.alternate, "objects") + "\n")

    def check_out(self, commit: str) -> str:
        """Check out ``commit`` in a new worktree, replacing leftovers of an earlier run. Return its path."""
        path = layout.worktree_path(self.tree, self.folder, commit)
        self._remove(path)
        git.run(self.store, "worktree", "add", "--quiet", "--detach", path, commit, timeout=git.FETCH_TIMEOUT)
        return path

    def switch(self, path: str, commit: str, rev: str) -> str | None:
        """Make the tree a link to ``path``, save commit and rev, and remove all revisions but this and the one before.

        :return: as `omega.core.releases.switch`
        """
        keep = {path, os.path.realpath(self.tree)}
        # Steps that can fail, for example on a full disk, come before the atomic switch.
        git.run(self.store, "update-ref", REF, commit)
        git.run(self.store, "config", layout.CONFIG, rev)
        kept = layout.switch(self.tree, path)
        with contextlib.suppress(git.GitFailed):  # the next switch prunes as well
            for entry in os.scandir(self.folder):
                if entry.is_dir() and not {entry.path, os.path.realpath(entry.path)} & {*keep, self.store}:
                    self._remove(entry.path)
        return kept

    def _remove(self, path: str) -> None:
        shutil.rmtree(path, ignore_errors=True)
        git.run(self.store, "worktree", "prune")
