"""
Whether a node's engine knows the tasks in its overlay networks.

An engine resolves names there, and finds tasks on other nodes, with a table that the engines exchange (moby,
libnetwork/agent.go: libnetworkEPTable). An engine that restarts without this table reports no error, but its containers
reach no service (moby#35941).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from omega.swarm.api import Engine

OVERLAY = "overlay"


def running(engine: Engine) -> dict[str, dict[str, str]]:
    """Return {network ID: {address: service}} of the running tasks in overlay networks, as managers know them.

    :param engine: of a manager
    :raises omega.swarm.api.SwarmError: it is no manager, or there is no leader
    """
    names = {service["ID"]: service["Spec"]["Name"] for service in engine.services()}
    found: dict[str, dict[str, str]] = {}
    for task in engine.listed("tasks", {"desired-state": "running"}):
        if task["Status"]["State"] != "running" or task.get("ServiceID") not in names:
            continue
        for place in task.get("NetworksAttachments") or []:
            network = place["Network"]
            if (network.get("DriverState") or {}).get("Name") == OVERLAY and not network["Spec"].get("Ingress"):
                for address in place.get("Addresses") or []:
                    found.setdefault(network["ID"], {})[address.partition("/")[0]] = names[task["ServiceID"]]
    return found


def known(engine: Engine) -> dict[str, list[str]]:
    """Return {network ID: addresses of tasks} that this node's engine knows, where a container of the node is in it.

    :param engine: of any node
    """
    found = {}
    for network in engine.listed("networks", {"driver": OVERLAY}):
        seen = engine.network(network["Id"]) if not network.get("Ingress") else {}
        if any(not name.startswith("lb-") for name in seen.get("Containers") or {}):
            services = (seen.get("Services") or {}).values()
            found[network["Id"]] = sorted(task["EndpointIP"] for one in services for task in one.get("Tasks") or [])
    return found


def missing(tasks: dict[str, dict[str, str]], known: dict[str, list[str]]) -> list[str]:
    """Return the services, sorted, of which an engine misses a task.

    :param tasks: of `running`
    :param known: of `known`, on the engine's node
    """
    found = {
        service
        for network, addresses in known.items()
        for address, service in tasks.get(network, {}).items()
        if address not in addresses
    }
    return sorted(found)
