"""Check and prepare an update of the master's formula from its git remote."""

from __future__ import annotations

import contextlib
import json
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from omega.core import process
from omega.formula import repository as git
from omega.formula.release import Releases
from omega.formula.repository import FormulaError

RENDER_TIMEOUT = 3600  # seconds; nodes are rendered in sequence, and 60 take about 15 minutes on a Pi 3
MAX_LISTED = 3


@dataclass(frozen=True)
class UpdatePlan:
    """The active commit (`old`) and, if there is an update, the `new` commit and the `path` of its worktree."""

    old: str
    new: str | None = None
    path: str | None = None


@contextlib.contextmanager
def planned(
    tree: str,
    remote: str,
    rev: str,
    signers: Sequence[str] = (),
    allow_rewrite: bool = False,
    master_config: str = "/etc/salt/master",
    dry_run: bool = False,
) -> Iterator[tuple[UpdatePlan, Releases]]:
    """
    Context manager that runs all checks, and yields the UpdatePlan and the Releases on which to execute it.

    :param dry_run: fetch and check out in a temporary directory
    :raises FormulaError: a check failed; the active revision is unchanged
    """
    old = git.head(tree)
    if old is None:
        raise FormulaError(f"{tree} is not a git checkout", "run `rpiomega bootstrap` for the master")
    live = Releases(tree)
    with contextlib.ExitStack() as stack:
        if not dry_run and os.path.isdir(live.folder):
            stack.enter_context(live.locked())
        _check_clean(tree)
        new, ref = git.tip(tree, remote, rev)
        if new == old:
            if signers:
                git.check_signature(tree, old, signers)
            yield UpdatePlan(old), live
            return
        releases = live
        if dry_run:
            scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="rpiomega-formula-"))
            releases = Releases(tree, scratch, live.store if os.path.isdir(live.store) else None)
        elif not os.path.isdir(live.folder):
            stack.enter_context(live.locked())
        published = old == live.applied()[0] or _is_published(tree)
        releases.prepare(remote)
        new = git.fetch(releases.store, remote, ref)
        _check_history(
            releases.store, old, new, published, live.applied()[1] or _branch(tree), rev, remote, allow_rewrite
        )
        if signers:
            git.check_signature(releases.store, new, signers)
        path = releases.check_out(new)
        _check_rendering(tree, path, new, master_config)
        yield UpdatePlan(old, new, path), releases


def _check_clean(tree: str) -> None:
    edits = git.edits(tree)
    if edits:
        more = f" and {len(edits) - MAX_LISTED} more" if len(edits) > MAX_LISTED else ""
        cause = f"{tree} has uncommitted changes: {', '.join(edits[:MAX_LISTED])}{more}"
        raise FormulaError(cause, f"commit them to the remote, or `git -C {tree} stash -u`")


def _is_published(tree: str) -> bool:
    """Return whether the checkout's commit came from a remote, as opposed to a local commit."""
    with contextlib.suppress(git.GitFailed):
        return git.run(tree, "rev-list", "--count", "HEAD", "--not", "--remotes", "--tags") == "0"
    return False


def _branch(tree: str) -> str | None:
    with contextlib.suppress(git.GitFailed):
        return git.run(tree, "symbolic-ref", "--short", "--quiet", "HEAD")
    return None


def _check_history(
    store: str, old: str, new: str, published: bool, last_rev: str | None, rev: str, remote: str, allow_rewrite: bool
) -> None:
    if git.descends(store, old, new):
        return
    if not published:
        cause = f"the tree is at {old[:12]}, which {remote} does not have"
        raise FormulaError(cause, "push that commit to the remote, or reset the checkout")
    # Changing the branch or tag in the site file is deliberate; a force-push may not be.
    if last_rev == rev and not allow_rewrite:
        cause = f"{rev} of {remote} was rewritten: {new[:12]} is not a descendant of the active commit {old[:12]}"
        command = """salt-call state.apply repo pillar='{"allow_rewrite": true}'"""
        raise FormulaError(cause, f"to accept the rewrite, run `{command}`")


def _check_rendering(tree: str, path: str, commit: str, master_config: str) -> None:
    request = {"tree": tree, "candidate": path, "master_config": master_config}
    script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "render.py")
    result = process.run([sys.executable, "-I", script], RENDER_TIMEOUT, json.dumps(request), cwd="/")
    try:
        problems = json.loads(result.stdout)
    except ValueError:
        problems = [process.last_line(result.stderr, "the renderer exited without output")]
    if problems:
        more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
        raise FormulaError(f"{commit[:12]} does not render: {problems[0]}{more}", "correct it in the remote")
