"""Wraps `omega.repository.recovery_kit` for a board, raising Failure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from omega.board.mark import of_board
from omega.repository import recovery_kit
from omega.repository.recovery_kit import FIELDS, FOLDER, digest, key_file
from omega.system.errors import Failure

if TYPE_CHECKING:
    from omega.agent.board import Board

__all__ = ["FIELDS", "FOLDER", "INIT", "MARK", "digest", "fields", "key_file", "mark"]

MARK = f"{FOLDER}/{recovery_kit.MARK}"
INIT = "run `rpiomega backup init` on the workstation"


def fields(board: Board) -> dict[str, Any]:
    """Return the kit's fields from the files of the master. Raise Failure if a file is missing."""
    try:
        return recovery_kit.fields(of_board(board).node, str(board.path(FOLDER)))
    except Failure as error:
        raise Failure(f"{FOLDER}: {error.message}", error.hint) from None


def mark(board: Board) -> dict[str, Any]:
    """Return `recovery_kit.mark` of the board. Raise Failure as `fields`."""
    try:
        return recovery_kit.mark(of_board(board).node, str(board.path(FOLDER)))
    except Failure as error:
        raise Failure(f"{FOLDER}: {error.message}", error.hint) from None
