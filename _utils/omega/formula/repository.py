"""Calls of git for a checkout that follows its remote: each with a time limit and without questions."""

from __future__ import annotations

from omega.core.git import FormulaError, GitFailed, check_signature, run
from omega.core.releases import PACKED, repair

__all__ = ["FormulaError", "GitFailed", "check_signature", "descends", "edits", "fetch", "head", "run", "tip"]
FETCH_SECONDS = 600


def head(folder: str) -> str | None:
    """Return the commit a checkout is at, or None if there is no checkout."""
    try:
        return run(folder, "rev-parse", "--verify", "--quiet", "HEAD^{commit}")
    except GitFailed:
        return None


def edits(folder: str) -> list[str]:
    """Return the paths of a checkout that differ from its commit; new ones count unless git ignores them."""
    lines = run(folder, "status", "--porcelain", "--untracked-files=all", "--no-renames").splitlines()
    return [line.split(maxsplit=1)[1] for line in lines]


def tip(folder: str, remote: str, rev: str) -> tuple[str, str]:
    """Return ``(commit, ref)`` a branch or tag of a remote is at.

    :param folder: any folder; only the remote is asked
    :raises FormulaError: it cannot be reached, has no such branch or tag, or has both
    """
    try:
        out = run(folder, "ls-remote", "--", remote, f"refs/heads/{rev}", f"refs/tags/{rev}", f"refs/tags/{rev}^{{}}")
    except GitFailed as error:
        raise FormulaError(f"{remote} cannot be reached ({error})", "check network, address and key of it") from None
    found = {ref: commit for commit, ref in (line.split() for line in out.splitlines())}
    branch, tag = f"refs/heads/{rev}", f"refs/tags/{rev}"
    if branch in found and tag in found:
        raise FormulaError(f"{remote} has both a branch and a tag {rev}", "rename one of them")
    if branch not in found and tag not in found:
        raise FormulaError(f"{remote} has no branch or tag {rev}", "check formula.branch of the site file")
    ref = branch if branch in found else tag
    return found.get(f"{ref}^{{}}") or found[ref], ref


def fetch(store: str, remote: str, ref: str) -> str:
    """Bring a branch or tag into the bare repository ``store``; return its commit."""
    local = ref.replace("refs/heads/", "refs/remotes/origin/")
    repair(store)
    try:
        options = (*PACKED, "fetch", "--quiet", "--no-tags")
        run(store, *options, "--", remote, f"+{ref}:{local}", seconds=FETCH_SECONDS)
    except GitFailed as error:
        raise FormulaError(f"{remote} stopped answering ({error})", "check the network, then run it again") from None
    return run(store, "rev-parse", f"{local}^{{commit}}")


def descends(store: str, old: str, new: str) -> bool:
    """Return whether ``old`` is an ancestor of ``new``, or the same commit."""
    try:
        run(store, "merge-base", "--is-ancestor", old, new)
    except GitFailed:
        return False
    return True
