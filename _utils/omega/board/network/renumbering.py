"""The boards' part of `rpiomega.repair.renumber`: facts about their network, and the mark of an unfinished change."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.board import identity
from omega.board.network import interface as node_addresses
from omega.board.network import links
from omega.system import arp
from omega.system.errors import Failure

MARKER = "/var/lib/rpiomega/renumbering"  # on the master


@dataclass(frozen=True)
class Uplink:
    """A board's place in the home network.

    :param interface: the one that has the node's new or former address; "" if none has
    :param addresses: all IPv4 addresses of the board, with those of the ingress and the apps
    :param hiding: the bridges and tunnels whose subnets overlap the new network
    """

    interface: str
    addresses: list[str]
    hiding: list[str]


def read_uplink(board: Board, former: str, cidr: str) -> Uplink:
    """Return the `Uplink` of a node that moves from the address `former` to `cidr`, which is ADDRESS/PREFIX."""
    new = ipaddress.IPv4Interface(cidr)
    interface = ""
    hiding = []
    for entry in identity.addresses(board):
        own = ipaddress.IPv4Interface((entry["address"], entry["prefix"]))
        is_of_node = entry["address"] in (former, str(new.ip))
        if links.is_physical(entry["device"]):
            if is_of_node:
                interface = entry["device"]
        elif own.network.overlaps(new.network) and not is_of_node:  # the cluster's tunnel has the node's address
            hiding.append(f"{entry['device']} ({own.network})")
    return Uplink(interface, [entry.address for entry in node_addresses.addresses()], hiding)


def probe_addresses(interface: str, addresses: list[str]) -> dict[str, str]:
    """Return address -> MAC address for those that a device in the network uses. Takes up to 5 seconds."""
    try:
        return arp.probe(interface, links.mac(interface), addresses)
    except OSError as error:
        raise Failure(f"cannot send ARP packets on {interface}: {error.strerror}", "check the cable") from None


@dataclass
class MarkRenumbering(Step[None]):
    """Records on the master whether a change of the addresses is unfinished, so that the next `up` resumes it."""

    step_name = "renumbering"

    is_unfinished: bool

    def check(self) -> Diff:
        return self._file().diff(self.board)

    def apply(self) -> None:
        self._file().apply(self.board)

    def _file(self) -> File:
        text = "The nodes' addresses are being changed: `rpiomega up` finishes that.\n"
        return File(MARKER, text if self.is_unfinished else None)
