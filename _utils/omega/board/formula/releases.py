"""
Fetch the formula's revisions, and switch between them atomically. Used by the bootstrap and by Salt.

The formula `/srv/rpiomega/formula` is a symlink into `/srv/rpiomega/formula.releases`::

      store.git        the bare repository
      0123456789ab     one git worktree each for the active and the previous revision

A worktree is synced to disk before the symlink is replaced with rename(2), so after a power failure the symlink points
to a complete revision.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator

from omega.system import files, git
from omega.system.git import FormulaError, GitFailed

# The ref of the last activated commit, and the git config key of its branch or tag.
REF, CONFIG = "refs/rpiomega/applied", "rpiomega.rev"
# The standard refspec, so that a manual `git fetch` in the worktree behaves as in any clone.
REFSPEC = "+refs/heads/*:refs/remotes/origin/*"
# Always fetch into a pack, which git syncs to disk. Loose objects may be empty after a power failure (git-config(1),
# core.fsync), and every later fetch would then fail.
PACKED = ("-c", "fetch.unpackLimit=1")
# The author of a commit without history, which the workstation creates from an installed package or a shallow clone.
SNAPSHOT_AUTHOR = "rpiomega@localhost"
STALE_LOCK_AGE = 3600.0  # seconds; an older lock file belongs to a killed git process
FETCH_TIMEOUT = 600
LOCK_TIMEOUT = 60


class Releases:
    """
    The revisions of a formula. A failed git command raises `omega.system.git.GitFailed`.

    :param tree: path of the formula's symlink
    """

    def __init__(self, tree: str) -> None:
        self.tree = tree.rstrip("/")
        self.folder = f"{self.tree}.releases"
        self.store = os.path.join(self.folder, "store.git")

    def head(self) -> str:
        """Return the active commit, or "" if the tree is not a checkout."""
        return git.query(self.tree, "rev-parse", "--verify", "--quiet", "HEAD^{commit}")

    def followed_rev(self) -> str:
        """Return the branch or tag of the last switch, or the branch of a checkout that was cloned by hand."""
        return git.query(self.store, "config", CONFIG) or git.query(self.tree, "branch", "--show-current")

    def has_local_commits(self) -> bool:
        """Return whether the active commit was created in the checkout, so that a switch could lose it."""
        # The last activated commit came from a remote, even if the remote no longer has it.
        if self.head() == git.query(self.store, "rev-parse", "--verify", "--quiet", REF):
            return False
        return git.query(self.tree, "rev-list", "--count", "HEAD", "--not", "--remotes", "--tags") != "0"

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Context manager that locks the directory against concurrent updates, such as the scheduled one."""
        os.makedirs(self.folder, exist_ok=True)
        with open(os.path.join(self.folder, ".lock"), "w", encoding="utf-8") as lock:
            cause = f"another run has been updating {self.tree} for more than {LOCK_TIMEOUT} s"
            files.lock(lock, LOCK_TIMEOUT, FormulaError(cause, "retry when it has finished"))
            yield

    def fetch(self, remote: str, ref: str) -> str:
        """
        Fetch a `ref` from `tip` into the store, which is created if necessary. Return its commit.

        :raises FormulaError: the transfer failed
        """
        os.makedirs(self.folder, exist_ok=True)
        repair(self.store)
        git.run(self.folder, "init", "--quiet", "--bare", self.store)
        git.run(self.store, "config", "remote.origin.url", remote)
        git.run(self.store, "config", "remote.origin.fetch", REFSPEC)
        local = ref.replace("refs/heads/", "refs/remotes/origin/")
        try:
            fetch = (*PACKED, "fetch", "--quiet", "--no-tags", "origin", f"+{ref}:{local}")
            git.run(self.store, *fetch, timeout=FETCH_TIMEOUT)
        except GitFailed as error:
            raise FormulaError(f"fetching from {remote} failed ({error})", "check the network, then retry") from None
        return git.run(self.store, "rev-parse", f"{local}^{{commit}}")

    def check_out(self, commit: str) -> str:
        """Check out ``commit`` in a new worktree, replacing leftovers of an earlier run. Return its path."""
        path = os.path.join(self.folder, commit[:12])
        if os.path.realpath(path) == os.path.realpath(self.tree):
            path += ".again"
        self._remove(path)
        git.run(self.store, "worktree", "add", "--quiet", "--detach", path, commit, timeout=FETCH_TIMEOUT)
        return path

    def switch(self, path: str, commit: str, rev: str) -> str | None:
        """
        Activate the worktree `path` of `commit`, and remove all worktrees but this one and the previous one.

        :param rev: the commit's branch or tag
        :return: the new path of a directory that was in the symlink's place, such as a checkout cloned by hand; else
            None. After a power failure between the two renames, `rpiomega bootstrap` creates the symlink
        """
        keep = {os.path.realpath(folder) for folder in (path, self.tree, self.store)}
        # Steps that can fail, for example on a full disk, come before the atomic switch.
        git.run(self.store, "update-ref", REF, commit)
        git.run(self.store, "config", CONFIG, rev)
        os.sync()  # the worktree must be on disk before the symlink
        moved = None
        if os.path.isdir(self.tree) and not os.path.islink(self.tree):
            moved = files.free_name(f"{self.tree}.before")
            os.rename(self.tree, moved)
        files.link(self.tree, os.path.relpath(path, os.path.dirname(self.tree)))
        files.sync_folder(os.path.dirname(self.tree))
        with contextlib.suppress(GitFailed):  # the next switch prunes as well
            for entry in os.scandir(self.folder):
                if entry.is_dir() and os.path.realpath(entry.path) not in keep:
                    self._remove(entry.path)
        return moved

    def _remove(self, path: str) -> None:
        files.discard_tree(path)
        git.run(self.store, "worktree", "prune")


def tip(remote: str, rev: str) -> tuple[str, str]:
    """
    Return ``(commit, ref)`` of a remote branch or tag.

    :raises FormulaError: the remote is unreachable, or `rev` is missing or ambiguous
    """
    branch = f"refs/heads/{rev}"
    tag = f"refs/tags/{rev}"
    try:
        output = git.run("/", "ls-remote", "--", remote, branch, tag, f"{tag}^{{}}")
    except GitFailed as error:
        hint = "check the network, the SSH key, and formula.remote in the site file"
        raise FormulaError(f"{remote} cannot be reached ({error})", hint) from None
    commits = {ref: commit for commit, ref in (line.split() for line in output.splitlines())}
    if branch in commits and tag in commits:
        raise FormulaError(f"{remote} has both a branch and a tag {rev}", "rename one of them")
    if branch not in commits and tag not in commits:
        raise FormulaError(f"{remote} has no branch or tag {rev}", "check formula.branch in the site file")
    ref = branch if branch in commits else tag
    return commits.get(f"{ref}^{{}}") or commits[ref], ref


def repair(repository: str) -> None:
    """
    Remove empty refs (left by a power failure) and stale locks from a bare repository. Both make every fetch fail.
    """
    top_level = [entry.path for entry in os.scandir(repository) if entry.is_file()] if os.path.isdir(repository) else []
    refs = [os.path.join(top, name) for top, _, names in os.walk(os.path.join(repository, "refs")) for name in names]
    for path in [*top_level, *refs]:
        status = os.stat(path)
        stale_lock = path.endswith(".lock") and time.time() - status.st_mtime > STALE_LOCK_AGE
        if stale_lock or (path in refs and not status.st_size):
            os.unlink(path)
