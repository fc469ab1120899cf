"""Reads the certificate of the CA for .local names on the master."""

from __future__ import annotations

from omega.agent.board import Board
from omega.system import layout


def read_local_ca(board: Board) -> str:
    """Return the CA's certificate as PEM, or "" if the master has not generated it yet."""
    return board.read(f"{layout.SECRETS}/{layout.LOCAL_CA}/root.pem") or ""
