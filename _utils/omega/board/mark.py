"""The marker file with a board's cluster and node name. A step writes it; the workstation reads it over SSH."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from omega.agent.board import Board

PATH = "/etc/rpiomega/node.json"
# The minion's configuration: it names the master, and identifies a minion that has no mark.
MINION = "/etc/salt/minion.d/rpiomega.conf"
# A shell command that prints both files for `parse`.
SHOW = f"cat {PATH} 2>/dev/null; echo; grep -s -e '^id:' -e '^master:' {MINION}; true"
_ID = re.compile(r"^id:[ \t]*'?([^'\s]+)'?[ \t\r]*$", re.MULTILINE)
_MASTER = re.compile(r"^master:[ \t]*'?([^'\s]+)'?[ \t\r]*$", re.MULTILINE)


@dataclass(frozen=True)
class Mark:
    """`node` is empty if the board is in no cluster; `cluster` is empty if only Salt's configuration marks it."""

    node: str = ""
    cluster: str = ""
    master: str = ""

    def of(self, site: Any, name: str) -> bool:
        """Return whether the mark identifies the node `name` of `site`."""
        if self.node != name:
            return False
        return self.cluster == site.cluster if self.cluster else self.master == site.master.address


def parse(text: str) -> Mark:
    """Return the mark, given the text of its file followed by that of the minion's configuration."""
    node = cluster = ""
    for line in text.splitlines():
        try:
            found = json.loads(line) if line.startswith("{") else None
        except (ValueError, RecursionError):
            continue
        if isinstance(found, dict) and isinstance(found.get("node"), str) and isinstance(found.get("cluster"), str):
            node = found["node"]
            cluster = found["cluster"]
    identity = _ID.search(text)
    master = _MASTER.search(text)
    return Mark(node or (identity[1] if identity else ""), cluster, master[1] if master else "")


def of_board(board: Board) -> Mark:
    """Return the mark of the board that this runs on."""
    return parse("\n".join(board.read(path) or "" for path in (PATH, MINION)))


def text(cluster: str, node: str) -> str:
    """Return the text of the mark's file."""
    return json.dumps({"cluster": cluster, "node": node}) + "\n"
