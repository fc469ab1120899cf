"""The formula on the master: its bare repository, the version and content of its checkout, and its site file."""

from __future__ import annotations

import hashlib
import json
import re
from typing import Annotated

from omega.agent.board import Board
from omega.system import git, layout, process
from omega.system.schema import Matches

BARE = "/srv/rpiomega/formula.git"
PACKAGE = "bootstrap/rpiomega"  # the master sends it to the nodes, for the dashboard: see omega.board.formula.package
VERSION_FILE = f"{PACKAGE}/__init__.py"
# What the master needs of the source tree. setup.py puts the same into the wheel.
PATHS = ("salt", "_modules", "_states", "_pillar", "_utils", "pillar/top.sls", PACKAGE)
VERSION = r"[\w.+!-]{0,64}"
Version = Annotated[str, Matches(VERSION)]


def commit(board: Board, branch: str) -> str:
    """Return the commit the bare repository's branch is at, an empty string if there is none."""
    if not board.exists(f"{BARE}/HEAD") or not board.has("git"):
        return ""
    result = process.logged(["git", "--git-dir", BARE, "rev-parse", "--verify", "--quiet", f"refs/heads/{branch}"])
    return "" if result.returncode else result.stdout.strip()


def version(board: Board) -> str:
    """Return the version of rpiomega that the board's formula belongs to, "" if it has no formula."""
    return version_in(board.read(f"{layout.FORMULA}/{VERSION_FILE}") or "")


def version_in(text: str) -> str:
    """Return the version in the text of a VERSION_FILE, or "". Every release looks for this line in all others."""
    found = re.search(rf'(?m)^__version__ = "({VERSION})"', text)
    return found[1] if found else ""


def served_site(board: Board) -> str:
    """Return the text of the site file that a board serves as a Salt master, "" if it is none."""
    return (board.read(layout.SITE_FILE) or "") if board.exists(layout.MASTER_CONFIG) else ""


def digest(blobs: dict[str, str]) -> str:
    """Return an ID of a formula's content, the same for a checkout and its package; "" if there are no files.

    :param blobs: path -> git's ID of the file, for the regular files in PATHS
    """
    return hashlib.sha256(json.dumps(blobs, sort_keys=True).encode()).hexdigest() if blobs else ""


def committed_digest(checkout: str) -> str:
    """Return the `digest` of a checkout's last commit, "" if git cannot read it."""
    listing = git.query(checkout, "ls-tree", "-r", "-z", "HEAD", "--", *PATHS)
    return digest({path: blob for blob, path in re.findall(r"100\d{3} blob (\w+)\t([^\0]+)", listing)})
