"""Keeps the firewall (salt/firewall) from blocking the workstation or a node."""

from __future__ import annotations

import ipaddress
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from omega.board.network.firewall import AdmitNodes
from omega.cluster.membership import Membership
from rpiomega.errors import NodeError
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import Site


def conflicts(site: Site, name: str, board: Membership) -> Iterator[tuple[str, str]]:
    """Yield (cause, hint) if the site's firewall would block the workstation's SSH connection, or the node `name`."""
    firewall = site.firewall
    address = site.nodes[name].address
    nodes = {node.address for node in site.nodes.values()}
    # With a jump host or NAT, the board sees that machine's address.
    client, port = (_valid(board.ssh[0]), f"{board.ssh[-1]}/tcp") if board.ssh else ("", "")
    # A blank board may be reached over IPv6 by its mDNS name. Later connections use its IPv4 address.
    temporary = ":" in client and not board.node
    if site.nodes[name].is_remote:
        is_open = port == f"{site.users.port}/tcp" or (port in firewall.allow and firewall.allows(client, port))
        if client and not is_open:
            cause = f"the firewall would lock this workstation out of {name}: its SSH port is {port}, not users.port"
            yield cause, f"add `{port}: [0.0.0.0/0]` to firewall.allow"
        return
    if client and not temporary and client not in nodes and not firewall.allows(client, port):
        cause = f"firewall.allow would lock this workstation out of {name}: it connects from {client} to {port}"
        yield cause, f"add {client} or its network to firewall.allow, under {port}"
    source = _valid(board.source)
    if address in board.start and source not in ("", address) and not firewall.trusts(source):
        cause = f"{name} connects to the other nodes from {source}, but their firewalls admit only {address}"
        yield (
            cause,
            f"disconnect the interface that has {source}, or reserve that address and add it to firewall.trusted",
        )


def _valid(address: str) -> str:
    """Return an IP address that a node has reported, without its zone; "" if it is invalid."""
    try:
        return str(ipaddress.ip_address(address.partition("%")[0]))
    except ValueError:
        return ""


class OtherNodes:
    """The firewalls of the nodes that a bootstrap does not include. `pending`: the names of those not updated yet."""

    def __init__(self, session: Session):
        self.session = session
        self.pending: list[str] = []
        self._lock = threading.Lock()

    def admit_nodes(self) -> list[str]:
        """Admit the site's addresses on the pending nodes; return a note for each failure. Thread-safe."""
        with self._lock:
            names = self.pending
            self.pending = []
        if self.session.dry_run or not self.session.site.firewall.enabled:
            return []
        with ThreadPoolExecutor() as pool:
            return [note for note in pool.map(self._admit_on, names) if note]

    def _admit_on(self, name: str) -> str:
        site = self.session.site
        try:
            remote = reach.connected(self.session.pool, site, name, 0)
            if remote.machine and remote.machine.mark.of(site, name):
                Node(remote).step(AdmitNodes([node.address for node in site.nodes.values()]))
        except NodeError as error:
            return f"the firewall of {name} was not updated ({error.message}): later, run `rpiomega apply {name}`"
        return ""
