"""Adds repositories and installs packages with apt, and explains its failures."""

from __future__ import annotations

import fcntl
import glob
import http.client
import os
import re
import time
import urllib.request
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from omega.agent import files
from omega.agent.board import Board
from omega.agent.errors import StepError
from omega.agent.shell import ShellResult
from omega.system import apt_rules, apt_sources, openpgp

LOCKS = ("/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/lib/apt/lists/lock", "/var/cache/apt/archives/lock")
LOCK_TIMEOUT = 180.0


@dataclass(frozen=True)
class Repository:
    """A vendor's repository: its key and other `files` as {path: content}, and the change to apt's sources."""

    files: Mapping[str, str | bytes]
    sources: apt_sources.SourceChange


def fetch_key(url: str, fingerprint: str, vendor: str) -> bytes:
    """Download a repository's signing key; raise StepError if that fails, or if it has another fingerprint."""
    try:
        with urllib.request.urlopen(url, timeout=30) as answer:
            data = answer.read(1_000_000)
    except (OSError, ValueError, http.client.HTTPException) as error:
        hint = "check the board's network, or set salt.source to pip in the site file"
        raise StepError(f"{vendor}'s signing key cannot be fetched from {url}: {error}", hint) from None
    try:
        return openpgp.pinned(data, fingerprint)
    except openpgp.SigningKeyError as error:
        hint = f"a proxy, captive portal or attacker may have replied: compare the key with {vendor}'s install guide"
        raise StepError(f"{url} is not {vendor}'s signing key: {error}", hint) from None


def read_sources(board: Board) -> dict[str, str]:
    """Return {path: text} of apt's source files; raise StepError if one cannot be read."""
    try:
        return apt_sources.read(board.root)
    except OSError as error:
        raise StepError(f"{error.filename} cannot be read: {error.strerror}", "check the file and the card") from None


def add_repositories(board: Board, repositories: Sequence[Repository]) -> list[str]:
    """Write the files of repositories and, if any has changed, fetch the package lists. Return notes for the user.

    :raises StepError: apt rejects a source. Every file has been restored, so that apt keeps working
    """
    desired: dict[str, str | bytes | None] = {}
    modes: dict[str, int] = {}
    for repository in repositories:
        contents = {**repository.files, **repository.sources.files}
        desired.update(contents)
        modes.update(repository.sources.modes(contents, board.root))
    before = {path: _content(board, path) for path in desired}
    changed = {path: content for path, content in desired.items() if _encoded(content) != before[path]}
    if not changed:
        return []
    try:
        _write(board, changed, modes)
        update(board)
    except BaseException:
        _write(board, {path: before[path] for path in changed}, modes)
        raise
    return [remark for repository in repositories for remark in repository.sources.remarks]


def _content(board: Board, path: str) -> bytes | None:
    try:
        with open(board.path(path), "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def _encoded(content: str | bytes | None) -> bytes | None:
    return content.encode("utf-8", "surrogateescape") if isinstance(content, str) else content


def _write(board: Board, contents: Mapping[str, str | bytes | None], modes: Mapping[str, int]) -> None:
    for path, content in contents.items():
        if content is None:
            files.File(path, None).apply(board)
        else:
            files.write(board.path(path), content, modes[path])


def known(board: Board, packages: Sequence[str]) -> list[str]:
    """Return those of `packages` that dpkg knows: also if they are half installed, or were removed without a purge."""
    lines = board.shell.run(["dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n", *packages]).output
    statuses = dict(line.split() for line in lines.splitlines() if len(line.split()) == 2)
    return [package for package in packages if statuses.get(package, "not-installed") != "not-installed"]


def missing(board: Board, packages: list[str]) -> list[str]:
    """Return those of `packages` that are not installed."""
    query = ["dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n", *packages]
    lines = board.shell.run(query).output.splitlines()
    installed = {line.split()[0] for line in lines if line.endswith(" installed")}
    return [package for package in packages if package not in installed]


def install(board: Board, packages: list[str], env: dict[str, str] | None = None, options: Sequence[str] = ()) -> None:
    """Install the missing `packages` (name or ``name=version``), with more variables `env` for their scripts.

    Raise StepError with the cause, such as an unreachable source, a held lock or a full disk.
    """
    desired = missing(board, packages)
    if not desired:
        return
    make_ready(board)
    if _stale():
        update(board)
    _install(board, [*options, *desired], env)


def change(board: Board, packages: list[str]) -> None:
    """Install `packages` in the version that sources and pins select, even an older one; raise as `install`."""
    update(board)
    _install(board, ["--allow-downgrades", "--allow-change-held-packages", *packages])


def purge(board: Board, packages: Sequence[str]) -> None:
    """Remove those of `packages` that dpkg knows, with their configuration files; raise as `install`."""
    make_ready(board)
    if names := known(board, packages):
        result = _apt(board, ["purge", "--allow-change-held-packages", *names])
        if result.code:
            raise _error(f"removing {' '.join(names)}", result)


def _install(board: Board, desired: list[str], env: dict[str, str] | None = None) -> None:
    arguments = ["install", "--no-install-recommends", *desired]
    result = _apt(board, arguments, env)
    if result.code and re.search("Unable to locate|404 +Not Found", result.output):
        update(board)  # the package lists are out of date
        result = _apt(board, arguments, env)
    if result.code and "--fix-broken" in result.output and not _apt(board, apt_rules.FIX_BROKEN, env).code:
        result = _apt(board, arguments, env)
    if result.code:
        raise _error(f"installing {' '.join(word for word in desired if word[0] != '-')}", result)


def update(board: Board) -> None:
    """Fetch the package lists; raise StepError naming the source that does not answer."""
    make_ready(board)
    result = _apt(board, ["update"])
    if result.code:
        raise _error("fetching package lists", result)


def _apt(board: Board, arguments: Sequence[str], env: dict[str, str] | None = None) -> ShellResult:
    environment = {**apt_rules.ENVIRONMENT, **(env or {})}
    # An interrupted dpkg has to be repaired, so apt may finish even if the user cancels.
    return board.shell.run([*apt_rules.APT, *arguments], timeout=1800, env=environment, finish=True)


def _stale() -> bool:
    lists = glob.glob("/var/lib/apt/lists/*_Packages*")
    # A list has the time at which its server published it; the folder has that of the last update with news.
    return not lists or time.time() - os.path.getmtime("/var/lib/apt/lists") > 86400


def make_ready(board: Board) -> None:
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
        if result.code or apt_rules.has_half_unpacked_package():
            _apt(board, ["update"])  # if this fails, the present lists may still do
            result = _apt(board, apt_rules.FIX_BROKEN)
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
