"""Computes Salt key fingerprints, in the format of `salt-key -F` and the minion's `master_finger`."""

from __future__ import annotations

import hashlib

from omega.agent.board import Board

MASTER_PUB = "/etc/salt/pki/master/master.pub"
MINION_KEY = "/etc/salt/pki/minion/minion.pem"
MINION_PUB = "/etc/salt/pki/minion/minion.pub"
CACHED_MASTER = "/etc/salt/pki/minion/minion_master.pub"
OF_MINION = (MINION_KEY, MINION_PUB, CACHED_MASTER)
# Directory in /etc/salt/pki/master -> key state.
STATES = {"minions": "accepted", "minions_pre": "waiting", "minions_rejected": "rejected", "minions_denied": "denied"}


def fingerprint(pem: str | None) -> str:
    """Return the SHA-256 fingerprint of a PEM text, an empty string if there is none yet.

    Salt hashes the lines between first and last, line ends included (salt.utils.crypt.pem_finger).
    """
    lines = [line for line in (pem or "").replace("\r\n", "\n").splitlines(keepends=True) if line.strip()][1:-1]
    if not lines:
        return ""
    digest = hashlib.sha256("".join(lines).encode()).hexdigest()
    return ":".join(digest[i : i + 2] for i in range(0, len(digest), 2))


def damaged(board: Board) -> list[str]:
    """Return the minion's empty key files. Salt does not sync them, so a power loss can truncate them.

    With an empty file the minion never connects (salt/crypt.py). Salt generates its private and public key only
    together, so both are returned if either is empty.
    """
    empty = {path for path in OF_MINION if board.exists(path) and not fingerprint(board.read(path))}
    if empty & {MINION_KEY, MINION_PUB}:
        empty |= {MINION_KEY, MINION_PUB}
    return [path for path in OF_MINION if path in empty and board.exists(path)]


def seen_by_master(board: Board, name: str) -> dict[str, str]:
    """Return state -> fingerprint of the keys the master has under a minion's name."""
    found = {}
    for folder, state in STATES.items():
        key = fingerprint(board.read(f"/etc/salt/pki/master/{folder}/{name}"))
        if key:
            found[state] = key
    return found
