"""Detects a stale master archive, by the digest that `rpiomega backup master` records on the master."""

from __future__ import annotations

import hashlib
import json
import os
from typing import TYPE_CHECKING, Any

from omega.system import layout

if TYPE_CHECKING:
    from omega.agent.board import Board

MARK = "/var/lib/rpiomega/saved-master.json"
# The secrets that a new master needs. Node certificates are excluded, because the states renew them.
SECRETS = (
    f"{layout.SECRETS}/consul/*",
    f"{layout.SECRETS}/consul/nodes/*/token",
    f"{layout.SECRETS}/b2/*",
    f"{layout.SECRETS}/backup/nodes/*/key",
    f"{layout.SECRETS}/stacks/*",
    "/etc/salt/pki/master/master.pub",
    "/etc/salt/pki/master/minions/*",
)


def digest(board: Board) -> str:
    """Return the SHA-256 of the names and contents of SECRETS."""
    found = hashlib.sha256()
    for path in sorted(path for pattern in SECRETS for path in board.glob(pattern)):
        if os.path.isfile(board.path(path)):
            found.update(
                hashlib.sha256(f"{path}\n{board.read(path) or ''}".encode("utf-8", "surrogateescape")).digest()
            )
    return found.hexdigest()


def state(board: Board) -> dict[str, Any]:
    """Return ``at`` (when it was saved, seconds since 1970) and ``stale`` (SECRETS have changed since); {} if never."""
    try:
        found = json.loads(board.read(MARK) or "{}")
        return {"at": int(found["at"]), "stale": found["digest"] != digest(board)}
    except (ValueError, KeyError, TypeError):
        return {}
