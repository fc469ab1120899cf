"""Installs packages with apt, and explains its failures."""

from __future__ import annotations

import fcntl
import glob
import os
import re
import time
from collections.abc import Sequence

from omega.core import apt_rules
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError
from rpiomega.node.shell import ShellResult

LOCKS = ("/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/lib/apt/lists/lock", "/var/cache/apt/archives/lock")
LOCK_TIMEOUT = 180.0


def missing(board: Board, packages: list[str]) -> list[str]:
    """Return those of `packages` that are not installed."""
    query = ["dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n", *packages]
    lines = board.shell.run(query).output.splitlines()
    installed = {line.split()[0] for line in lines if line.endswith(" installed")}
    return [package for package in packages if package not in installed]


def install(board: Board, packages: list[str], env: dict[str, str] | None = None) -> None:
    """Install the missing `packages` (name or ``name=version``), with more variables `env` for their scripts.

    Raise StepError with the cause, such as an unreachable source, a held lock or a full disk.
    """
    desired = missing(board, packages)
    if not desired:
        return
    _ready(board)
    if _stale():
        update(board)
    _install(board, desired, env)


def change(board: Board, packages: list[str]) -> None:
    """Install `packages` in the version that sources and pins select, even an older one; raise as `install`."""
    update(board)
    _install(board, ["--allow-downgrades", "--allow-change-held-packages", *packages])


def purge(board: Board, packages: Sequence[str]) -> None:
    """Remove those of `packages` that dpkg knows, with their configuration files; raise as `install`."""
    _ready(board)
    lines = board.shell.run(["dpkg-query", "-W", "-f", "${Package}\n", *packages]).output.splitlines()
    known = [package for package in packages if package in lines]
    if known:
        result = _apt(board, ["purge", "--allow-change-held-packages", *known])
        if result.code:
            raise _error(f"removing {' '.join(known)}", result)


def _install(board: Board, desired: list[str], env: dict[str, str] | None = None) -> None:
    arguments = ["install", "--no-install-recommends", *desired]
    result = _apt(board, arguments, env)
    if result.code and re.search("Unable to locate|404 +Not Found", result.output):
        update(board)  # the package lists are out of date
        result = _apt(board, arguments, env)
    if result.code:
        raise _error(f"installing {' '.join(word for word in desired if word[0] != '-')}", result)


def update(board: Board) -> None:
    """Fetch the package lists; raise StepError naming the source that does not answer."""
    _ready(board)
    result = _apt(board, ["update"])
    if result.code:
        raise _error("fetching package lists", result)


def _apt(board: Board, arguments: list[str], env: dict[str, str] | None = None) -> ShellResult:
    environment = {**apt_rules.ENVIRONMENT, **(env or {})}
    # An interrupted dpkg has to be repaired, so apt may finish even if the user cancels.
    return board.shell.run([*apt_rules.APT, *arguments], timeout=1800, env=environment, finish=True)


def _stale() -> bool:
    lists = glob.glob("/var/lib/apt/lists/*_Packages*")
    return not lists or time.time() - max(os.path.getmtime(path) for path in lists) > 86400


def _ready(board: Board) -> None:
    """Wait for other package managers to exit, then repair an interrupted dpkg run."""

    def free() -> tuple[bool, str]:
        held = [path for path in LOCKS if _is_locked(path)]
        return not held, f"locked: {', '.join(held)}"

    board.wait(
        "the package manager's lock",
        free,
        LOCK_TIMEOUT,
        "wait for the process that `sudo lslocks` shows; it may be the first-boot update",
    )
    if apt_rules.interrupted():
        command = [*apt_rules.DPKG, "--configure", "-a"]
        result = board.shell.run(command, timeout=900, env=apt_rules.ENVIRONMENT, finish=True)
        if result.code:
            raise _error("repairing an interrupted installation", result)


def _is_locked(path: str) -> bool:
    """Return whether another process holds the lock on a file."""
    try:
        with open(path, "r+b") as handle:
            fcntl.lockf(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _error(doing: str, result: ShellResult) -> StepError:
    cause, hint = apt_rules.explain(result.output)
    return StepError(f"{doing}: {cause}", hint)
