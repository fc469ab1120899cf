"""
The nftables table that makes an address lead to the apps that have it, and to nothing else on its node.

It does not depend on the site's firewall, whose rules apply too. A packet that the app does not take is rejected, and
so leaves no conntrack entry. That matters for a UDP client that keeps sending while the app starts: NAT is decided only
for the first packet of an entry.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from omega.apps.address.claims import AddressClaim
from omega.board.network.interface import Interface
from omega.system import process, routes

TABLE = "ip rpiomega_addresses"
TIMEOUT = 30  # seconds
PROTOCOLS = ("tcp", "udp", "sctp")
EPHEMERAL_PORTS = "32768-60999"  # the default of net.ipv4.ip_local_port_range
# Docker's destination NAT has the priority -100, and the first translation wins.
HOOKS = {
    "before_docker": "nat hook prerouting priority -105",
    "after_docker": "nat hook prerouting priority -95",
    "output": "nat hook output priority -105",
    "output_after_docker": "nat hook output priority -95",
    "postrouting": "nat hook postrouting priority 95",
    "input": "filter hook input priority -5",
    "forward": "filter hook forward priority -5",
}


@dataclass(frozen=True)
class NodeSettings:
    """
    The content of `claims.SETTINGS`.

    :param address: the node's own
    :param ports: those of SSH and of the cluster's programs
    :param ingress: its address; "" if the site has none
    """

    address: str
    ports: list[int]
    ingress: str = ""
    is_manager: bool = False

    @property
    def relay(self) -> str:
        """Where this node sends HTTP and HTTPS; "" if it runs Traefik itself, or if no node does."""
        return "" if self.is_manager else self.ingress


def render(claims: Iterable[AddressClaim], node: NodeSettings, lan: Interface) -> str:
    """Return the commands of nft that fill the table."""
    lines = [f"add table {TABLE}"]
    lines += [f"add chain {TABLE} {name} {{ type {hook}; }}" for name, hook in HOOKS.items()]
    by_address: dict[str, list[AddressClaim]] = {}
    for claim in claims:
        by_address.setdefault(claim.address, []).append(claim)
    for sharing in by_address.values():
        lines += [f"add rule {TABLE} {rule}" for rule in _rules(AddressClaim.combined(sharing), node, lan)]
    return "\n".join(lines)


def load(commands: str, node: NodeSettings) -> None:
    """Replace the table atomically with the result of `render`; "" deletes it. Raise OSError."""
    _run(["nft", "--file", "-"], f"add table {TABLE}\ndelete table {TABLE}\n{commands}\n")
    if not node.relay:
        return
    # Docker sets the policy of this chain to DROP, which no other table can overrule.
    rule = ["FORWARD", "-m", "conntrack", "--ctstate", "DNAT", "--ctreplsrc", node.relay, "-j", "ACCEPT"]
    exists = not process.run(["iptables", "--wait", "--check", *rule], TIMEOUT).returncode
    if bool(commands) != exists:
        _run(["iptables", "--wait", "--delete" if exists else "--insert", *rule])


def _rules(claim: AddressClaim, node: NodeSettings, lan: Interface) -> Iterator[str]:
    """Yield the rules of an address, each after the name of its chain."""
    subnet = str(ipaddress.ip_network((node.address, lan.prefix), strict=False))
    new = f"ct state new ct original ip daddr {claim.address}"
    web_ports = [
        port for port in map(str, routes.WEB_PORTS) if claim.has_routes and port not in claim.ports.get("tcp", [])
    ]

    for protocol in PROTOCOLS:
        ports = list(filter(_is_port_or_range, claim.ports.get(protocol, [])))
        if protocol == "tcp" and node.ingress and node.is_manager:
            ports += web_ports
        if ports:
            published = f"{new} meta l4proto {protocol} ct original proto-dst {_set(ports)}"
            yield f"forward {published} accept"
            # The node's containers go through docker-proxy, which would hide the address of any other client.
            for bridge in _docker_bridges(lan):
                yield f"input {bridge} {published} accept"

    if node.ingress and node.is_manager:
        for port in web_ports:
            yield from _to_traefik(claim.address, int(port))
    if web_ports and node.relay:
        # The ingress sees the worker as the client, and so as a private one. Only the worker's neighbours may pass.
        to_ingress = f"ip daddr {claim.address} tcp dport {_set(web_ports)} dnat to {node.relay}"
        for client in (f"ip saddr {subnet}", *_docker_bridges(lan)):
            yield f"before_docker {client} {to_ingress}"
        yield f"output {to_ingress}"
        yield f"forward {new} ip daddr {node.relay} accept"
        yield f"postrouting {new} ip daddr {node.relay} snat to {node.address}"

    yield f'input {new} iifname "lo" accept'
    yield f"input {new} meta l4proto icmp accept"
    if claim.uses_host_network:
        yield f"input {new} th dport {_set(node.ports)} reject"
        yield f"input {new} meta l4proto tcp accept"
        # A UDP socket that is bound to no address replies from the node's. NAT translates that reply back.
        yield f"after_docker ip daddr {claim.address} meta l4proto udp socket wildcard 1 dnat to {node.address}"
        yield f"input {new} ct status dnat accept"
        yield f"input {new} socket wildcard 0 accept"
    else:
        # The kernel may choose this address as the source of a multicast query, such as another app's SSDP search.
        own = _set(["0", *filter(_is_port_or_range, claim.ports.get("udp", []))])
        yield f"input {new} ip saddr {subnet} udp dport {EPHEMERAL_PORTS} udp dport != {own} accept"
    yield f"input {new} reject"
    yield f"forward {new} ct status dnat reject"


def _to_traefik(address: str, port: int) -> Iterator[str]:
    """Yield the rules that lead a port to this node's Traefik. salt/keepalived/files/ports.nft explains them."""
    published = routes.PUBLISHED_PORTS[port]
    for chain in ("before_docker", "output"):
        yield f"{chain} ip daddr {address} tcp dport {port} tcp dport set {published}"
    for chain in ("after_docker", "output_after_docker"):
        yield f"{chain} ip daddr {address} tcp dport {published} dnat to {address}:{published}"


def _docker_bridges(lan: Interface) -> list[str]:
    return ['iifname { "docker0", "docker_gwbridge" }', f'iifname "br-*" iifname != "{lan.name}"']


def _is_port_or_range(text: str) -> bool:
    """A project chooses this text, and one invalid rule would keep the addresses of all apps from the node."""
    match = re.fullmatch(r"([1-9][0-9]*)(?:-([1-9][0-9]*))?", text)
    if not match:
        return False
    if match[2]:
        return int(match[1]) < int(match[2]) <= 0xFFFF
    return int(match[1]) <= 0xFFFF


def _set(items: Iterable[object]) -> str:
    return "{ " + ", ".join(sorted(set(map(str, items)))) + " }"


def _run(command: list[str], stdin: str = "") -> None:
    result = process.run(command, TIMEOUT, stdin)
    if result.returncode:
        cause = result.stderr.strip().partition("\n")[0]
        raise OSError(f"{command[0]} has failed: {cause}")
