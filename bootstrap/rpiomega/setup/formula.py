"""The workstation's formula, from a checkout or an installed package, as a git bundle for the master."""

from __future__ import annotations

import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

import rpiomega
from omega.board.formula.releases import SNAPSHOT_AUTHOR
from omega.system.git import GitFailed, run
from rpiomega import paths
from rpiomega.errors import NodeError
from rpiomega.revision import files, is_checkout

LINKS = ("_modules", "_states", "_utils")  # salt/NAME -> ../NAME, so that the master serves them to its minions


@dataclass(frozen=True)
class FormulaSource:
    """The formula in the folder `root`.

    :param commit: the ID that the master receives: a checkout's HEAD, or that of the snapshot
    :param dirty: the checkout has uncommitted changes
    :param snapshot: there is no complete history, so the master receives a commit without parents
    """

    root: Path
    commit: str
    dirty: bool
    snapshot: bool

    def bundle(self, folder: Path, branch: str) -> Path:
        """Write the commit as `branch` into a git bundle in `folder`; return its path. `root` is only read."""
        bare = _scratch_repository(self.root, folder)
        target = folder / "formula.bundle"
        commit = _snapshot(self.root, bare) if self.snapshot else self.commit
        _git(bare, "update-ref", f"refs/heads/{branch}", commit)
        _git(bare, "bundle", "create", "--quiet", str(target), f"refs/heads/{branch}")
        return target


def find(root: Path = paths.FORMULA) -> FormulaSource:
    """Return the formula in the folder `root`. Raise NodeError if it is incomplete, or if git is missing or fails."""
    if not (root / "salt" / "top.sls").is_file():
        raise NodeError(f"the formula is missing: {root} has no salt/top.sls", "install rpiomega again", "formula")
    if not shutil.which("git"):
        raise NodeError("the git command is missing on this machine", "install git", "formula")
    dirty = False
    if is_checkout(root):
        dirty = bool(_git(root, "status", "--porcelain", "--untracked-files=no"))
        shallow = _git(root, "rev-parse", "--is-shallow-repository") == "true"
        # A partial clone (`git clone --filter`) lacks the objects of older commits.
        if not shallow and ".promisor=true" not in _git(root, "config", "--list"):
            return FormulaSource(root, _git(root, "rev-parse", "HEAD"), dirty, snapshot=False)
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
        return FormulaSource(root, _snapshot(root, _scratch_repository(root, Path(folder))), dirty, snapshot=True)


def _scratch_repository(root: Path, folder: Path) -> Path:
    """Create a bare repository in `folder`. It borrows a checkout's objects, so that the checkout is not modified."""
    bare = folder / "formula.git"
    _git(folder, "init", "--quiet", "--bare", str(bare), environment=_without_settings(folder))
    if is_checkout(root):
        objects = (root / _git(root, "rev-parse", "--git-path", "objects")).resolve()
        (bare / "objects" / "info" / "alternates").write_text(f"{objects}\n", encoding="utf-8")
    return bare


def _snapshot(root: Path, bare: Path) -> str:
    """Create a commit of the formula without parents; return its ID.

    The same files give the same commit on every machine, so that a second run sees that nothing has changed.
    """
    if is_checkout(root):
        commit, tree, seconds = _git(root, "log", "-1", "--no-show-signature", "--format=%H %T %ct").split()
        message = f"Formula as of {commit}"
    else:
        tree = _write_tree(root, bare)
        seconds = "0"
        message = f"Formula of rpiomega {rpiomega.__version__}"
    who = {"NAME": "rpiomega", "EMAIL": SNAPSHOT_AUTHOR, "DATE": f"@{seconds} +0000"}
    names = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in who.items()}
    return _git(bare, "commit-tree", tree, "-m", message, environment=_without_settings(bare) | names)


def _write_tree(root: Path, bare: Path) -> str:
    """Store the files of a formula that is not a checkout in the repository `bare`; return the ID of their tree."""
    tree = bare.with_name("tree")
    # Salt compiles the modules in the master's checkout, and untracked files there block an update.
    for name, content in (*files(root), (".gitignore", b"__pycache__/\n")):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes(content)
    for name in LINKS:
        (tree / "salt" / name).symlink_to(f"../{name}")
    environment = _without_settings(bare) | {"GIT_DIR": str(bare), "GIT_WORK_TREE": str(tree)}
    _git(tree, "add", "--all", environment=environment)
    return _git(tree, "write-tree", environment=environment)


def _without_settings(folder: Path) -> dict[str, str]:
    """Return an environment without the user's git settings, which could ignore or convert files."""
    return {"HOME": str(folder), "XDG_CONFIG_HOME": str(folder), "GIT_CONFIG_NOSYSTEM": "1"}


def _git(folder: Path, *arguments: str, environment: dict[str, str] | None = None) -> str:
    try:
        return run(str(folder), *arguments, timeout=120, environment=environment)
    except GitFailed as error:
        cause = f"the formula cannot be packed: `git {arguments[0]}` in {folder}: {error}"
        raise NodeError(cause, error.hint or "check that folder, and the free space of its disk", "formula") from None
