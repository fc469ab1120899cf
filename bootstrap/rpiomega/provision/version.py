"""The version of this installation."""

from __future__ import annotations

from omega.core.git import query
from rpiomega import __version__, paths
from rpiomega.revision import is_checkout


def text() -> str:
    """Return the version, in a checkout with its commit: ``0.1.0 (commit 8ac603312f0e, with changes)``."""
    root = str(paths.FORMULA)
    commit = query(root, "rev-parse", "HEAD") if is_checkout(paths.FORMULA) else ""
    if not commit:
        return __version__
    dirty = query(root, "status", "--porcelain", "--untracked-files=no")
    return f"{__version__} (commit {commit[:12]}{', with changes' if dirty else ''})"
