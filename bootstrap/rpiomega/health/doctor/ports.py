"""The ports that the nodes must reach on each other, and the findings from probing them.

Sources: docs.saltproject.io (4505, 4506), docs.docker.com/engine/swarm/swarm-tutorial (2377, 7946, 4789),
developer.hashicorp.com/consul/docs/install/ports (8300 to 8302).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass

from omega.health.facts.model import NodeFacts
from omega.health.facts.ports import Endpoint
from rpiomega.output.finding import Finding
from rpiomega.site import Site

PURPOSES = {
    4505: "Salt jobs",
    4506: "Salt results",
    2377: "swarm management",
    7946: "swarm gossip",
    4789: "overlay networks",
    8300: "Consul RPC",
    8301: "Consul gossip",
    8302: "Consul WAN gossip",
}
MAX_PEERS = 11  # of a node, in a probe between all nodes: every pair up to 12 nodes, and linear growth beyond


@dataclass(frozen=True)
class Connection:
    """Node `source` must reach `port` on node `target`."""

    source: str
    target: str
    protocol: str
    port: int


def required_connections(site: Site) -> list[Connection]:
    """Return the connections between two nodes that their roles require; see MAX_PEERS."""
    names = list(site.nodes)
    servers = site.consul_servers
    managers = [node.name for node in site.managers]
    to_master = [(name, site.master.name) for name in names]
    # Pairs of source and target, protocols, port.
    rules = [
        (to_master, ["tcp"], 4505),
        (to_master, ["tcp"], 4506),
        (list(itertools.product(names, servers)), ["tcp"], 8300),
        (_peers(names), ["tcp", "udp"], 8301),
        (_peers(servers), ["tcp", "udp"], 8302),
    ]
    if site.swarm.enabled:
        rules.append((list(itertools.product(names, managers)), ["tcp"], 2377))
        rules.append((_peers(names), ["tcp", "udp"], 7946))
        rules.append((_peers(names), ["udp"], 4789))
    return [
        Connection(source, target, protocol, port)
        for pairs, protocols, port in rules
        for (source, target), protocol in itertools.product(pairs, protocols)
        if source != target
    ]


def _peers(names: list[str]) -> list[tuple[str, str]]:
    """Pair each node with the MAX_PEERS that follow it in a ring."""
    pairs = []
    for position, source in enumerate(names):
        following = names[position + 1 :] + names[:position]
        pairs += [(source, target) for target in following[:MAX_PEERS]]
    return pairs


@dataclass(frozen=True)
class PortProbes:
    """A node's arguments for `probe_ports`."""

    address: str
    inbound: list[Endpoint]
    outbound: list[Endpoint]


def plan(site: Site, facts: dict[str, NodeFacts]) -> dict[str, PortProbes]:
    """Return each node's probes for testing the required connections between the examined nodes."""
    probes = {}
    for name, board in facts.items():
        # A board that is not bootstrapped yet does not have the site file's address.
        configured = site.nodes[name].address
        assigned = [item["address"] for item in board.addresses]
        if assigned:
            probes[name] = PortProbes(configured if configured in assigned else assigned[0], [], [])

    def admits(name: str, other: str) -> bool:
        # The bootstrap opens our firewall to a new board, so until then a probe would report a false error.
        firewall = facts[name].firewall
        return not firewall.loaded or probes[other].address in firewall.nodes

    for connection in required_connections(site):
        pair = (connection.source, connection.target)
        if all(name in probes for name in pair) and admits(*pair) and admits(*reversed(pair)):
            target = probes[connection.target]
            endpoint = Endpoint(connection.target, target.address, connection.protocol, connection.port)
            probes[connection.source].outbound.append(endpoint)
            if endpoint not in target.inbound:
                target.inbound.append(endpoint)
    return probes


def evaluate(probes: dict[str, dict[Endpoint, str]]) -> Iterator[Finding]:
    """Yield a finding for each failed probe. `probes`: source node -> endpoint -> result."""
    for source, results in probes.items():
        for endpoint, result in results.items():
            if result == "open":
                continue
            port = f"{endpoint.port}/{endpoint.protocol}"
            if result in ("dropped", "rejected"):
                cause = f"the packets are {result}"
                allow = f"sudo ufw allow {port}, or find the rule with `sudo nft list ruleset`"
                hint = f"the likely cause is a firewall; on {endpoint.node}: {allow}"
            else:
                cause = result
                hint = f"on {source}: ping {endpoint.address}, and look for an outbound rule: sudo nft list ruleset"
            message = f"cannot reach {endpoint.node} at {port} ({PURPOSES[endpoint.port]}): {cause}"
            yield Finding(source, "port", "error", message, hint)
