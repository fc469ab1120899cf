"""Board profiles: one JSON file each. The first profile whose `match` applies is used.

`match` has regular expressions for ``model`` (device tree), ``armbian`` (BOARD=), ``os`` (os-release ID) and
``machine``; all must match. `rootfs` lists the tools that can grow the root file system, in order of preference.
"""

from __future__ import annotations

import json
import pkgutil
import platform
import re
from typing import Any

from rpiomega.node.board import Board

# Specific profiles come first.
ORDER = ("raspberrypi", "armbian", "ubuntu", "debian")


def profiles() -> list[dict[str, Any]]:
    """Return all profiles in the order they are tried."""
    return [json.loads(pkgutil.get_data(__name__, f"{name}.json") or "") for name in ORDER]


def find(board: Board) -> dict[str, Any]:
    """Return the profile of a board; the last profile matches every board."""
    armbian = re.search(r"^BOARD=\"?([^\"\n]+)", board.read("/etc/armbian-release") or "", re.MULTILINE)
    facts = {
        "model": board.model(),
        "armbian": armbian.group(1) if armbian else "",
        "os": board.release().get("ID", ""),
        "machine": platform.machine(),
    }
    for profile in profiles():
        if all(re.search(pattern, facts[key]) for key, pattern in profile["match"].items()):
            return profile
    raise LookupError("the last profile must match every board")
