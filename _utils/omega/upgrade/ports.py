"""
Which published ports of the swarm's services answer on a node.

An engine may come back with a broken routing mesh or overlay network while its node is Ready (moby#35941). Only a
connection shows that. The routing mesh of a drained node goes on (swarmkit, manager/allocator/network.go:
getNodeNetworks), and the tasks behind it are on other nodes then, so a connection has to cross the overlay network.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from omega.swarm import check

if TYPE_CHECKING:
    from omega.swarm.api import Engine

MOST = 16  # ports that are tried at the same time


def expected(services: Iterable[dict[str, Any]], tasks: Iterable[dict[str, Any]], node_ids: set[str]) -> dict[str, str]:
    """Return the ports that should answer on a node, {port: name of its service}.

    Those of the routing mesh (mode ingress) if any task of the service has a node, those of mode host if one is on this
    node. Left out are UDP and SCTP, which cannot be tried by connecting, and ports that the engine chooses for each
    task.

    :param services: decoded descriptions
    :param tasks: decoded descriptions of those that are to run
    :param node_ids: the NodeIDs that have the node's name
    """
    places: dict[str, set[str]] = {}
    for task in tasks:
        if task.get("NodeID"):
            places.setdefault(task["ServiceID"], set()).add(task["NodeID"])
    found = {}
    for service in services:
        everywhere = places.get(service["ID"], set())
        for port in (service.get("Endpoint") or {}).get("Ports") or []:
            behind = everywhere & node_ids if port.get("PublishMode") == "host" else everywhere
            if behind and port.get("Protocol") == "tcp" and port.get("PublishedPort"):
                found[str(port["PublishedPort"])] = service["Spec"]["Name"]
    return found


def look(engine: Engine, name: str, address: str) -> dict[str, dict[str, str]]:
    """Try the published TCP ports of a node; return {"answering": {port: service}, "silent": {port: service}}.

    If there is another manager, it does this: its connections take the same way as a client's. A port answers if it
    accepts a connection; nothing is sent. A port whose NAT rules are lost still counts as answering, because the engine
    itself listens there, too.

    :param engine: of a manager
    :param name: of the node that is tried
    :param address: of that node
    :raises omega.swarm.api.SwarmError: it is no manager, or there is no leader
    """
    node_ids = {node.id for node in engine.nodes() if node.hostname == name}
    wanted = expected(engine.services(), engine.listed("tasks", {"desired-state": "running"}), node_ids)
    with ThreadPoolExecutor(MOST) as pool:
        problems = dict(zip(wanted, pool.map(lambda port: check.unreachable(address, int(port)), wanted)))
    return {
        "answering": {port: service for port, service in wanted.items() if not problems[port]},
        "silent": {port: service for port, service in wanted.items() if problems[port]},
    }
