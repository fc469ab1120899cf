"""Opens a node's firewall to new addresses of the site, before Salt can do so."""

from __future__ import annotations

import re
from dataclasses import dataclass

from omega.agent.step import Diff, Step
from omega.system import files, layout, process


@dataclass
class AdmitNodes(Step[None]):
    """Adds addresses to the set of nodes in the firewall, if the board has one.

    A new node needs the master's ports to receive any state, and the other nodes' ports during its first apply. The
    state `firewall` later rewrites the ruleset, and thereby removes the addresses that the site no longer has.

    :param addresses: the IPv4 addresses of all nodes
    """

    step_name = "firewall"

    addresses: list[str]

    def check(self) -> Diff:
        return Diff([f"admit {address} in {layout.FIREWALL_RULESET}" for address in self._missing()])

    def apply(self) -> None:
        command = f"add element inet rpiomega nodes {{ {', '.join(self._missing())} }}"
        # The kernel first, so that an interrupted run is repeated. If the table is not loaded, nothing is blocked.
        process.logged(["nft", command])
        ruleset = self.board.read(layout.FIREWALL_RULESET)
        files.rewrite(self.board.path(layout.FIREWALL_RULESET), f"{ruleset}{command}\n")

    def _missing(self) -> list[str]:
        ruleset = self.board.read(layout.FIREWALL_RULESET)
        if ruleset is None:
            return []
        admitted = re.findall(r"[\d.]+", " ".join(re.findall(r"(?:elements =|nodes) \{(.*)\}", ruleset)))
        return [address for address in self.addresses if address not in admitted]
