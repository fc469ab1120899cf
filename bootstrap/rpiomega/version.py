"""The version of this installation."""

from __future__ import annotations

from omega.system import files
from omega.system.git import query
from rpiomega import __version__, paths
from rpiomega.revision import is_checkout


def text() -> str:
    """Return the version, with the commit if that is known: ``0.1.0 (commit 8ac603312f0e, with changes)``."""
    commit = _commit()
    return f"{__version__} (commit {commit})" if commit else __version__


def _commit() -> str:
    root = str(paths.FORMULA)
    if not is_checkout(paths.FORMULA):
        return files.read(f"{root}/COMMIT") or ""  # setup.py writes it into the wheel
    head = query(root, "rev-parse", "HEAD")[:12]
    return f"{head}, with changes" if query(root, "status", "--porcelain", "--untracked-files=no") else head
