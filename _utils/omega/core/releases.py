"""Revisions of the formula side by side, and a link that names the one in use. The bootstrap and the state share it.

Beside the tree `/srv/rpiomega/formula` is the folder `/srv/rpiomega/formula.releases`::

    store.git        what was fetched
    0123456789ab     a git worktree of each revision: the one in use, and the one before

The tree is a symbolic link to a worktree. A worktree is complete and on the disk before the link is renamed into place,
and rename(2) is atomic: whenever the power goes, the link names a whole revision, the old or the new one.
"""

from __future__ import annotations

import os
import time

from omega.core import files

# Where the store remembers the commit of the last switch, and the branch or tag it was taken from.
REF, CONFIG = "refs/rpiomega/applied", "rpiomega.rev"
# For people, too: `git fetch` in the tree does what it does in any clone.
REFSPEC = "+refs/heads/*:refs/remotes/origin/*"
# Options of git before `fetch`: all that is new comes in one pack, which git writes to the disk at once. Objects in
# files of their own may be empty after a power cut (git-config(1), core.fsync), and git then refuses every later fetch.
PACKED = ("-c", "fetch.unpackLimit=1")
KILLED = 3600.0  # seconds after which a lock is of a git that was killed


def folder(tree: str) -> str:
    """Return the folder of the revisions that belong to ``tree``."""
    return f"{tree.rstrip('/')}.releases"


def store(home: str) -> str:
    """Return the repository in the folder ``home`` of revisions."""
    return os.path.join(home, "store.git")


def repair(repository: str) -> None:
    """Remove from a bare repository what git refuses every later fetch for: refs that a power cut has emptied, and the
    locks of a git that was killed. The next fetch writes the refs again.
    """
    tops = [entry.path for entry in os.scandir(repository) if entry.is_file()] if os.path.isdir(repository) else []
    refs = [os.path.join(top, name) for top, _, names in os.walk(os.path.join(repository, "refs")) for name in names]
    for path in [*tops, *refs]:
        there = os.stat(path)
        left = path.endswith(".lock") and time.time() - there.st_mtime > KILLED
        if left or (path in refs and not there.st_size):
            os.unlink(path)


def place(tree: str, home: str, commit: str) -> str:
    """Return the path in ``home`` for a worktree of ``commit``; never the one in use."""
    path = os.path.join(home, commit[:12])
    return f"{path}.again" if os.path.realpath(tree) == os.path.realpath(path) else path


def switch(tree: str, path: str) -> str | None:
    """Make the link ``tree`` name the folder ``path``.

    :return: the new path of a folder that was in the link's place, such as a checkout cloned by hand; else None.
        After a power cut between the two renames `rpiomega bootstrap` makes the link
    """
    os.sync()  # files first, the name after them
    link, kept = f"{tree}.next", None
    files.remove(link)
    os.symlink(os.path.relpath(path, os.path.dirname(tree)), link)
    if os.path.isdir(tree) and not os.path.islink(tree):
        kept = files.free_name(f"{tree}.before")
        os.rename(tree, kept)
    os.replace(link, tree)
    files.sync_folder(os.path.dirname(tree))
    return kept
