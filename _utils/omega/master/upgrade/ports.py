"""
Probe the ports that swarm services publish on a node.

Docker Engine can restart with a broken routing mesh or overlay network while its node is Ready (moby#35941). Only a
connection reveals that. A drained node stays in the routing mesh (swarmkit, manager/allocator/network.go:
getNodeNetworks) while its tasks run elsewhere, so a connection to it has to cross the overlay network.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from omega.cluster.swarm import check

if TYPE_CHECKING:
    from omega.cluster.swarm.api import Engine

MAX_PARALLEL_PROBES = 16


def expected(services: Iterable[dict[str, Any]], tasks: Iterable[dict[str, Any]], node_ids: set[str]) -> dict[str, str]:
    """Return ``{port: service}`` of the TCP ports that should be open on a node.

    A port in ingress mode is expected if any task of its service is scheduled, a port in host mode if a task is
    scheduled on this node. Ports that Docker assigns to each task are left out.

    :param services: service objects of the Docker API
    :param tasks: task objects whose desired state is running
    :param node_ids: the NodeIDs that have the node's name
    """
    nodes_by_service: dict[str, set[str]] = {}
    for task in tasks:
        if task.get("NodeID"):
            nodes_by_service.setdefault(task["ServiceID"], set()).add(task["NodeID"])
    result = {}
    for service in services:
        scheduled = nodes_by_service.get(service["ID"], set())
        for port in (service.get("Endpoint") or {}).get("Ports") or []:
            backends = scheduled & node_ids if port.get("PublishMode") == "host" else scheduled
            if backends and port.get("Protocol") == "tcp" and port.get("PublishedPort"):
                result[str(port["PublishedPort"])] = service["Spec"]["Name"]
    return result


def probe(engine: Engine, name: str, address: str) -> dict[str, dict[str, str]]:
    """Connect to each expected port of a node; return ``{"open": {port: service}, "closed": {port: service}}``.

    Run this on another node if possible, so that the connections take the same route as a client's. No data is sent. A
    port whose NAT rules are lost still counts as open, because Docker Engine itself also listens on it.

    :param engine: a manager's Docker Engine
    :param name: the node to probe
    :param address: that node's address
    :raises omega.cluster.swarm.api.SwarmError: this node is not a manager, or the swarm has no leader
    """
    node_ids = {node.id for node in engine.nodes() if node.hostname == name}
    ports = expected(engine.services(), engine.listed("tasks", {"desired-state": "running"}), node_ids)
    with ThreadPoolExecutor(MAX_PARALLEL_PROBES) as pool:
        errors = dict(zip(ports, pool.map(lambda port: check.unreachable(address, int(port)), ports)))
    return {
        "open": {port: service for port, service in ports.items() if not errors[port]},
        "closed": {port: service for port, service in ports.items() if errors[port]},
    }
