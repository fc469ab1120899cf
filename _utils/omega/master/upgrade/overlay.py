"""
Check that each Docker Engine knows the tasks in its overlay networks.

The engines resolve names and locate tasks on other nodes with a table that they exchange by gossip (moby,
libnetwork/agent.go: libnetworkEPTable). An engine that restarts without this table reports no error, but its containers
cannot reach any service (moby#35941).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from omega.cluster.swarm.api import Engine

DRIVER = "overlay"


def tasks(engine: Engine) -> dict[str, dict[str, str]]:
    """Return ``{network ID: {address: service}}`` of the running tasks in overlay networks.

    :param engine: a manager's Docker Engine
    :raises omega.cluster.swarm.api.SwarmError: the node is not a manager, or the swarm has no leader
    """
    names = {service["ID"]: service["Spec"]["Name"] for service in engine.services()}
    result: dict[str, dict[str, str]] = {}
    for task in engine.listed("tasks", {"desired-state": "running"}):
        if task["Status"]["State"] != "running" or task.get("ServiceID") not in names:
            continue
        for attachment in task.get("NetworksAttachments") or []:
            network = attachment["Network"]
            if (network.get("DriverState") or {}).get("Name") == DRIVER and not network["Spec"].get("Ingress"):
                for address in attachment.get("Addresses") or []:
                    result.setdefault(network["ID"], {})[address.partition("/")[0]] = names[task["ServiceID"]]
    return result


def endpoints(engine: Engine) -> dict[str, list[str]]:
    """Return ``{network ID: [task address]}`` from an engine's table, for the networks in which it has containers."""
    result = {}
    for network in engine.listed("networks", {"driver": DRIVER}):
        details = {} if network.get("Ingress") else engine.network(network["Id"])
        if any(not name.startswith("lb-") for name in details.get("Containers") or {}):
            services = (details.get("Services") or {}).values()
            addresses = [task["EndpointIP"] for service in services for task in service.get("Tasks") or []]
            result[network["Id"]] = sorted(addresses)
    return result


def unresolved_services(expected: dict[str, dict[str, str]], known: dict[str, list[str]]) -> list[str]:
    """Return the sorted names of the services that have a task which is missing from an engine's table.

    :param expected: from `tasks`
    :param known: from `endpoints`
    """
    services = {
        service
        for network, addresses in known.items()
        for address, service in expected.get(network, {}).items()
        if address not in addresses
    }
    return sorted(services)
