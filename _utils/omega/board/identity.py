"""Facts about the board's SSH host keys and addresses."""

from __future__ import annotations

import base64
import glob
import hashlib
import json
from typing import Any

from omega.agent.board import Board
from omega.system import process

KEYS = "/etc/ssh/ssh_host_*_key.pub"


def host_keys(board: Board) -> dict[str, str]:
    """Return key type -> SHA256 fingerprint, as `ssh-keygen -l` prints it."""
    found = {}
    for path in sorted(glob.glob(board.path(KEYS))):
        with open(path, encoding="ascii", errors="replace") as handle:
            words = handle.read().split()
        if len(words) < 2:
            continue
        digest = hashlib.sha256(base64.b64decode(words[1] + "===")).digest()
        found[words[0]] = "SHA256:" + base64.b64encode(digest).decode().rstrip("=")
    return found


def addresses(board: Board) -> list[dict[str, Any]]:
    """Return the board's IPv4 addresses of scope global: ``{"device", "address", "prefix", "dynamic"}``."""
    if not board.has("ip"):
        return []
    output = process.logged(["ip", "-j", "-4", "addr", "show", "scope", "global"]).stdout
    try:
        links = json.loads(output or "[]")
    except ValueError:
        return []
    return [
        {
            "device": link["ifname"],
            "address": entry["local"],
            "prefix": entry["prefixlen"],
            "dynamic": bool(entry.get("dynamic")),
        }
        for link in links
        for entry in link.get("addr_info", [])
        if link.get("ifname") and entry  # `ip` prints {} for an address of another scope, such as ingress.address
    ]
