"""Packs the workstation's checkout of the formula into a git bundle for the master."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass
from pathlib import Path

from omega.core.git import GitFailed, run
from rpiomega.errors import NodeError


@dataclass(frozen=True)
class Formula:
    """A checkout's HEAD. `commit`: the ID that the master receives; `dirty`: there are uncommitted changes."""

    root: Path
    commit: str
    dirty: bool
    shallow: bool

    def bundle(self, folder: Path, branch: str) -> Path:
        """Write HEAD as `branch` into a git bundle in `folder`; return its path. The repository is only read."""
        bare, target = _scratch_repository(self.root, folder), folder / "formula.bundle"
        commit = _orphan_commit(self.root, bare) if self.shallow else self.commit
        _git(bare, "update-ref", f"refs/heads/{branch}", commit)
        _git(bare, "bundle", "create", "--quiet", str(target), f"refs/heads/{branch}")
        return target


def find(start: Path) -> Formula:
    """Return the formula whose checkout contains `start` (a folder). Raise NodeError if there is none."""
    hint = "install rpiomega with `pip install -e .` in its git checkout, or set formula.remote in the site file"
    try:
        root = Path(_git(start, "rev-parse", "--show-toplevel"))
        commit = head(root)
        dirty = bool(_git(root, "status", "--porcelain", "--untracked-files=no"))
        shallow = _git(root, "rev-parse", "--is-shallow-repository") == "true"
        # A partial clone (`git clone --filter`) lacks the objects of older commits.
        shallow = shallow or ".promisor=true" in _git(root, "config", "--list")
        if shallow:
            with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
                commit = _orphan_commit(root, _scratch_repository(root, Path(folder)))
    except NodeError as error:
        own = error.hint if "safe.directory" in error.hint else hint
        raise NodeError(f"no checkout of the formula at {start}: {error.message}", own, "formula") from None
    if not (root / "salt" / "top.sls").is_file():
        raise NodeError(f"{root} has no salt/top.sls", hint, "formula")
    return Formula(root, commit, dirty, shallow)


def head(root: Path) -> str:
    """Return the commit checked out at `root`. For a shallow clone it differs from `Formula.commit`."""
    return _git(root, "rev-parse", "HEAD")


def _scratch_repository(root: Path, folder: Path) -> Path:
    """Create a bare repository in `folder` that borrows the objects of `root`, so that `root` is not modified."""
    bare = folder / "formula.git"
    _git(folder, "init", "--quiet", "--bare", str(bare))
    objects = (root / _git(root, "rev-parse", "--git-path", "objects")).resolve()
    (bare / "objects" / "info" / "alternates").write_text(f"{objects}\n", encoding="utf-8")
    return bare


def _orphan_commit(root: Path, bare: Path) -> str:
    """Create a commit of HEAD's files without parents; return its ID.

    A clone that lacks a part of the history cannot be fetched from. The same HEAD gives the same commit, so that a
    second run sees that nothing has changed.
    """
    when = _git(root, "show", "-s", "--format=%ct +0000", "HEAD")
    tree = _git(root, "rev-parse", "HEAD^{tree}")
    message = f"Formula as of {head(root)}"
    who = {"NAME": "rpiomega", "EMAIL": "rpiomega@localhost", "DATE": when}
    names = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in who.items()}
    return _git(bare, "commit-tree", tree, "-m", message, environment=names)


def _git(folder: Path, *arguments: str, environment: dict[str, str] | None = None) -> str:
    try:
        return run(str(folder), *arguments, timeout=120, environment=environment)
    except GitFailed as error:
        raise NodeError(
            f"`git {arguments[0]}`: {error}",
            error.hint or "run that command in the checkout to see the error",
            "formula",
        ) from None
