"""Git operations for a checkout that follows its remote."""

from __future__ import annotations

from omega.core.git import FormulaError, GitFailed, check_signature, run
from omega.core.releases import PACKED, repair

__all__ = ["FormulaError", "GitFailed", "check_signature", "descends", "edits", "fetch", "head", "run", "tip"]
FETCH_TIMEOUT = 600


def head(folder: str) -> str | None:
    """Return the checkout's commit, or None if `folder` is not a checkout."""
    try:
        return run(folder, "rev-parse", "--verify", "--quiet", "HEAD^{commit}")
    except GitFailed:
        return None


def edits(folder: str) -> list[str]:
    """Return the modified and untracked paths of a checkout, except ignored files."""
    lines = run(folder, "status", "--porcelain", "--untracked-files=all", "--no-renames").splitlines()
    return [line.split(maxsplit=1)[1] for line in lines]


def tip(folder: str, remote: str, rev: str) -> tuple[str, str]:
    """
    Return ``(commit, ref)`` of a remote branch or tag.

    :param folder: the working directory for git; its content is not used
    :raises FormulaError: the remote is unreachable, or `rev` is missing or ambiguous
    """
    try:
        output = run(
            folder, "ls-remote", "--", remote, f"refs/heads/{rev}", f"refs/tags/{rev}", f"refs/tags/{rev}^{{}}"
        )
    except GitFailed as error:
        raise FormulaError(
            f"{remote} cannot be reached ({error})", "check the network, the URL and the SSH key"
        ) from None
    commits = {ref: commit for commit, ref in (line.split() for line in output.splitlines())}
    branch, tag = f"refs/heads/{rev}", f"refs/tags/{rev}"
    if branch in commits and tag in commits:
        raise FormulaError(f"{remote} has both a branch and a tag {rev}", "rename one of them")
    if branch not in commits and tag not in commits:
        raise FormulaError(f"{remote} has no branch or tag {rev}", "check formula.branch in the site file")
    ref = branch if branch in commits else tag
    return commits.get(f"{ref}^{{}}") or commits[ref], ref


def fetch(store: str, remote: str, ref: str) -> str:
    """Fetch a branch or tag into the bare repository ``store``, and return its commit."""
    local = ref.replace("refs/heads/", "refs/remotes/origin/")
    repair(store)
    try:
        options = (*PACKED, "fetch", "--quiet", "--no-tags")
        run(store, *options, "--", remote, f"+{ref}:{local}", timeout=FETCH_TIMEOUT)
    except GitFailed as error:
        raise FormulaError(f"fetching from {remote} failed ({error})", "check the network, then retry") from None
    return run(store, "rev-parse", f"{local}^{{commit}}")


def descends(store: str, old: str, new: str) -> bool:
    """Return whether ``old`` is an ancestor of ``new``, or the same commit."""
    try:
        run(store, "merge-base", "--is-ancestor", old, new)
    except GitFailed:
        return False
    return True
