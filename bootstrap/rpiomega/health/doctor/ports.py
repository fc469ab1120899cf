"""The ports that the nodes must reach on each other, and the findings from probing them.

Sources: docs.saltproject.io (4505, 4506), docs.docker.com/engine/swarm/swarm-tutorial (2377, 7946, 4789),
developer.hashicorp.com/consul/docs/install/ports (8300 to 8302).
"""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from rpiomega.health.finding import Finding
from rpiomega.node.steps.doctor import HoldResult, ListenResult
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
# How a port is blocked -> the cause in a finding.
CAUSES = {
    "rejected": "a firewall rejects the packets",
    "dropped": "a firewall drops the packets",
    "source_firewall": "this node's own firewall drops the packets",
    "not_delivered": "the packets do not arrive; the network or this node's firewall drops them",
    "target_firewall": "the firewall of {to} drops the packets",
    "error": "{result}",
}


@dataclass(frozen=True)
class Connection:
    """Node `source` must reach `port` on node `target`."""

    source: str
    target: str
    protocol: str
    port: int


@dataclass
class PortResults:
    """The results of the port test, each by node.

    :param listeners: the ports that the node opened (step `listen`)
    :param probes: its connection attempts to the other nodes (step `connect`)
    :param captures: the packets that arrived at the node (step `hold`)
    """

    listeners: dict[str, ListenResult] = field(default_factory=dict)
    probes: dict[str, list[dict[str, Any]]] = field(default_factory=dict)
    captures: dict[str, HoldResult] = field(default_factory=dict)

    def blocked(self, source: str, probe: dict[str, Any]) -> str:
        """Return how a probe from node `source` was blocked, as a key of CAUSES; "" if it was not."""
        result = probe["result"]
        if result != "silent":
            known = {"open": "", "refused": "rejected", os.strerror(errno.EPERM): "source_firewall"}
            return known.get(result, "error")
        if probe["protocol"] == "tcp" or not probe.get("busy"):
            return "dropped"
        # The real UDP service has the port and ignores unknown senders, so only the target's capture can tell.
        capture = self.captures.get(probe["to"])
        if capture is None:
            return ""
        flows = [[item["address"], probe["sport"], probe["port"]] for item in self.listeners[source].addresses]
        if not any(list(flow) in flows for flow in capture.seen):
            return "not_delivered"
        if capture.passed is not None and not any(list(flow) in flows for flow in capture.passed):
            return "target_firewall"
        return ""


def required_connections(site: Site) -> list[Connection]:
    """Return every connection between two nodes that their roles require."""
    names, servers = list(site.nodes), site.consul_servers
    managers = [node.name for node in site.managers]
    # Sources, targets, protocols, port.
    rules = [
        (names, [site.master.name], ["tcp"], 4505),
        (names, [site.master.name], ["tcp"], 4506),
        (names, servers, ["tcp"], 8300),
        (names, names, ["tcp", "udp"], 8301),
        (servers, servers, ["tcp", "udp"], 8302),
    ]
    if site.swarm.enabled:
        rules += [(names, managers, ["tcp"], 2377), (names, names, ["tcp", "udp"], 7946), (names, names, ["udp"], 4789)]
    return [
        Connection(source, target, protocol, port)
        for sources, targets, protocols, port in rules
        for source, target, protocol in itertools.product(sources, targets, protocols)
        if source != target
    ]


def inbound_ports(site: Site, node: str) -> list[tuple[str, int]]:
    """Return the (protocol, port) pairs that other nodes must reach on a node."""
    return sorted({(item.protocol, item.port) for item in required_connections(site) if item.target == node})


def evaluate(results: PortResults) -> Iterator[Finding]:
    """Yield a finding for each port that is blocked or could not be tested."""
    for source, probes in results.probes.items():
        for probe in probes:
            if kind := results.blocked(source, probe):
                target = f"{probe['to']} at {probe['port']}/{probe['protocol']} ({PURPOSES[probe['port']]})"
                message = f"cannot reach {target}: {CAUSES[kind].format_map(probe)}"
                yield Finding(source, "port", "error", message, _hint(source, probe, kind))
    for node, listener in results.listeners.items():
        for protocol, port, cause in listener.problems:
            message = f"cannot test {port}/{protocol} ({PURPOSES[port]}): {cause}"
            yield Finding(node, "port", "warning", message, f"on {node}: `ss -lnp | grep :{port}`")


def _hint(source: str, probe: dict[str, Any], kind: str) -> str:
    if kind == "source_firewall":
        return f"on {source}: find the rule in the OUTPUT chain with `sudo iptables -S OUTPUT; sudo nft list ruleset`"
    if kind == "error" and any(words in probe["result"].lower() for words in ("host", "network is")):
        return f"check the route to {probe['address']}: `ping {probe['address']}`, `ip route`"
    allow = f"sudo ufw allow {probe['port']}/{probe['protocol']}"
    return f"on {probe['to']}: {allow}, or find the rule with `sudo iptables -S; sudo nft list ruleset`"
