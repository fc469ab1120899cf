"""The checks before the master's formula switches to another revision. Each raises FormulaError."""

from __future__ import annotations

import json
import os
import sys

from omega.board.formula.releases import SNAPSHOT_AUTHOR, Releases
from omega.system import git, process
from omega.system.git import FormulaError

RENDER_TIMEOUT = 3600  # seconds; nodes are rendered in sequence, and 60 take an estimated 15 minutes on a Pi 3
MAX_LISTED = 3


def no_local_edits(tree: str) -> None:
    """Check that a checkout has no modified or untracked files."""
    lines = git.run(tree, "status", "--porcelain", "--untracked-files=all", "--no-renames").splitlines()
    edits = [line.split(maxsplit=1)[1] for line in lines]
    if edits:
        more = f" and {len(edits) - MAX_LISTED} more" if len(edits) > MAX_LISTED else ""
        cause = f"{tree} has uncommitted changes: {', '.join(edits[:MAX_LISTED])}{more}"
        raise FormulaError(cause, f"commit them to the remote, or `git -C {tree} stash -u`")


def history(releases: Releases, commit: str, rev: str, allow_rewrite: bool) -> None:
    """Check that `commit`, the fetched tip of `rev`, descends from the active commit, or is a deliberate change."""
    active = releases.head()
    if git.query(releases.store, "merge-base", active, commit) == active:
        return
    if releases.has_local_commits():
        cause = f"{releases.tree} is at {active[:12]}, which the remote does not have"
        raise FormulaError(cause, "push that commit to the remote, or reset the checkout")
    if git.query(releases.tree, "show", "--no-patch", "--format=%ae%P") == SNAPSHOT_AUTHOR:
        return  # no remote descends from a snapshot
    # Changing the branch or tag in the site file is deliberate; a force-push may not be.
    if releases.followed_rev() == rev and not allow_rewrite:
        cause = f"{rev} was rewritten: {commit[:12]} is not a descendant of the active commit {active[:12]}"
        command = """salt-call state.apply repo pillar='{"allow_rewrite": true}'"""
        raise FormulaError(cause, f"to accept the rewrite, run `{command}`")


def renders(tree: str, path: str, commit: str, master_config: str) -> None:
    """Check that the worktree `path` of `commit` renders for every node if it takes the place of `tree`."""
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
