"""The files and the version of the workstation's formula, and how they compare with the master's."""

from __future__ import annotations

import contextlib
import enum
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

from packaging.version import InvalidVersion, Version

import rpiomega
from omega.board.formula import formula_tree
from rpiomega import paths
from rpiomega.errors import Refused

DOWNGRADE_HINT = (
    "update rpiomega on this machine (`rpiomega help nodes upgrade`); "
    "to downgrade the cluster instead: rpiomega apply --downgrade"
)


class ClusterVersions(enum.Enum):
    """The clusters on which a command runs, by how their release compares with this one."""

    ANY = enum.auto()
    NOT_NEWER = enum.auto()
    SAME = enum.auto()


def is_checkout(root: Path) -> bool:
    """Return whether `root` is the top of a git checkout. A repository further up is not the formula's."""
    return (root / ".git").exists()


def digest(root: Path = paths.FORMULA) -> str:
    """Return the `formula_tree.digest` of what the master would receive, "" if git cannot read the checkout."""
    if is_checkout(root):
        return formula_tree.committed_digest(str(root))
    # A file's ID as git computes it (git-hash-object(1)); creating the commit would slow `status` down.
    blobs = {name: b"blob %d\0%b" % (len(content), content) for name, content in files(root)}
    return formula_tree.digest({name: hashlib.sha1(blob).hexdigest() for name, blob in blobs.items()})


def is_older(version: str, other: str) -> bool:
    """Return whether one version of rpiomega precedes another; False if one of them is unknown."""
    with contextlib.suppress(InvalidVersion):
        return Version(version) < Version(other)
    return False


def refuse_downgrade(version: str) -> None:
    """Raise Refused (``downgrade``) if the cluster, which runs `version`, is newer than this command."""
    if is_older(rpiomega.__version__, version):
        cause = f"the cluster runs rpiomega {version}, which is newer than this command ({rpiomega.__version__})"
        raise Refused("downgrade", cause, DOWNGRADE_HINT)


def require_compatible(version: str, accepted: ClusterVersions, is_master: bool) -> None:
    """Raise Refused (``downgrade``, ``older_cluster``) unless a command may go on with a node that runs `version`.

    Only the master counts as older: a broken manager that has missed an apply must not block the move of its apps.
    """
    if accepted is not ClusterVersions.ANY:
        refuse_downgrade(version)
    if accepted is ClusterVersions.SAME and is_master and is_older(version, rpiomega.__version__):
        cause = f"the cluster runs rpiomega {version}, which is older than this command ({rpiomega.__version__})"
        raise Refused("older_cluster", cause, "update the cluster first: rpiomega apply")


def files(root: Path) -> Iterator[tuple[str, bytes]]:
    """Yield (path in the source tree, content) for the files of a formula that is not a checkout."""
    for name in formula_tree.PATHS:
        top = Path(rpiomega.__file__).parent if name == formula_tree.PACKAGE else root / name
        if top.is_file():
            yield name, top.read_bytes()
        for folder, folders, names in os.walk(top):
            # An installed package contains the other paths, and the manual.
            folders[:] = [each for each in folders if Path(folder, each) not in (paths.FORMULA, paths.DOCS)]
            if os.path.basename(folder) != "__pycache__":
                for path in (Path(folder, file) for file in names if not file.startswith(".")):
                    yield f"{name}/{path.relative_to(top).as_posix()}", path.read_bytes()
