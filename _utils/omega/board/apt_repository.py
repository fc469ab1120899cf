"""Adds a vendor's repository to apt, before Salt is installed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.files import File
from omega.system import apt, apt_sources, files
from omega.system.errors import Failure


@dataclass(frozen=True)
class Repository:
    """A vendor's repository: its key and other `files` as {path: content}, and the change to apt's sources."""

    files: Mapping[str, str | bytes]
    sources: apt_sources.SourceChange


def read_sources(board: Board) -> dict[str, str]:
    """Return {path: text} of apt's source files; raise Failure if one cannot be read."""
    try:
        return apt_sources.read(board.root)
    except OSError as error:
        raise Failure(f"{error.filename} cannot be read: {error.strerror}", "check the file and the card") from None


def add_repositories(board: Board, repositories: Sequence[Repository]) -> list[str]:
    """Write the files of repositories and, if any has changed, fetch the package lists. Return notes for the user.

    :raises Failure: apt rejects a source. Every file has been restored, so that apt keeps working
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
        apt.must_update()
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
            File(path, None).apply(board)
        else:
            files.rewrite(board.path(path), content, modes[path])
