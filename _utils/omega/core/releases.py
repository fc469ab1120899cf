"""
The layout of the formula's revisions, and the atomic switch between them. Used by the bootstrap and by Salt.

The formula `/srv/rpiomega/formula` is a symlink into `/srv/rpiomega/formula.releases`::

      store.git        the bare repository
      0123456789ab     one git worktree each for the active and the previous revision

A worktree is synced to disk before the symlink is replaced with rename(2), so after a power failure the symlink points
to a complete revision.
"""

from __future__ import annotations

import os
import time

from omega.core import files

# The ref of the last activated commit, and the git config key of its branch or tag.
REF, CONFIG = "refs/rpiomega/applied", "rpiomega.rev"
# The standard refspec, so that a manual `git fetch` in the worktree behaves as in any clone.
REFSPEC = "+refs/heads/*:refs/remotes/origin/*"
# Always fetch into a pack, which git syncs to disk. Loose objects may be empty after a power failure (git-config(1),
# core.fsync), and every later fetch would then fail.
PACKED = ("-c", "fetch.unpackLimit=1")
STALE_LOCK_AGE = 3600.0  # seconds; an older lock file belongs to a killed git process


def folder(tree: str) -> str:
    """Return the releases directory of the formula at ``tree``."""
    return f"{tree.rstrip('/')}.releases"


def store(home: str) -> str:
    """Return the bare repository in the releases directory ``home``."""
    return os.path.join(home, "store.git")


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


def worktree_path(tree: str, home: str, commit: str) -> str:
    """Return a path in ``home`` for a worktree of ``commit`` that differs from the active worktree."""
    path = os.path.join(home, commit[:12])
    return f"{path}.again" if os.path.realpath(tree) == os.path.realpath(path) else path


def switch(tree: str, path: str) -> str | None:
    """Make the link ``tree`` name the folder ``path``.

    :return: the new path of a folder that was in the link's place, such as a checkout cloned by hand; else None.
        After a power cut between the two renames `rpiomega bootstrap` makes the link
    """
    os.sync()  # the worktree must be on disk before the symlink
    link, kept = f"{tree}.next", None
    files.remove(link)
    os.symlink(os.path.relpath(path, os.path.dirname(tree)), link)
    if os.path.isdir(tree) and not os.path.islink(tree):
        kept = files.free_name(f"{tree}.before")
        os.rename(tree, kept)
    os.replace(link, tree)
    files.sync_folder(os.path.dirname(tree))
    return kept
