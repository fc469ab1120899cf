"""
Which nodes could run a task of a service: the scheduler's own filters, as pure decisions.

The rules are those of swarmkit, manager/scheduler/filter.go and manager/constraint/constraint.go: a node has to be
ready and active, meet the constraints, be of the image's platform, and have the reserved resources and the ports free.
"""

from __future__ import annotations

from typing import Any

from omega.core.constraints import meets, names
from omega.services.view import Load, Service, View
from omega.swarm.api import Node

# {architecture as a node's kernel calls it: as an image calls it}
_MACHINES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv6l": "arm"}


def names_node(service: Service, raw: dict[str, Any]) -> str:
    """Return the constraint by which a service names this very node, "" if it names none."""
    return next((constraint for constraint in service.constraints if names(constraint, raw)), "")


def obstacle(service: Service, node: Node, raw: dict[str, Any], load: Load) -> str:
    """Return why a node can run no further task of a service, "" if it can."""
    name = node.hostname or node.id
    for constraint in service.constraints:
        if not meets(constraint, raw):
            return f"{name} does not meet its constraint {constraint}"
    if not node.ready or node.availability != "active":
        return f"{name} is {node.availability if node.ready else node.state}"
    if not _runs(service, raw):
        return f"{name} is of another platform than its image"
    has = ((raw.get("Description") or {}).get("Resources")) or {}
    cpus, memory = service.reserved()
    if cpus and load.cpus + cpus > has.get("NanoCPUs", 0):
        return f"{name} has too few free CPUs for the service's reservation"
    if memory and load.memory + memory > has.get("MemoryBytes", 0):
        return f"{name} has too little free memory for the service's reservation of {memory // 2**20} MB"
    for taken in sorted(service.host_ports() & set(load.ports)):
        return f"port {taken[1]} on {name} is already used by service {load.ports[taken]}"
    limit = (service.template.get("Placement") or {}).get("MaxReplicas") or 0
    if limit and load.tasks[service.id] >= limit:
        return f"{name} has {limit} of its tasks, which is its `max_replicas_per_node`"
    return ""


def _runs(service: Service, raw: dict[str, Any]) -> bool:
    platforms = (service.template.get("Placement") or {}).get("Platforms") or []
    own = (raw.get("Description") or {}).get("Platform") or {}
    machine = own.get("Architecture", "")
    return not platforms or any(
        (one.get("OS") or own.get("OS")) == own.get("OS")
        and _machine(one.get("Architecture") or machine) == _machine(machine)
        for one in platforms
    )


def _machine(name: str) -> str:
    return _MACHINES.get(name, name)


def place(service: Service, view: View, loads: dict[str, Load], but: str = "") -> tuple[str, list[str]]:
    """
    Put one more task of a service where the scheduler would: on the node with the fewest of its tasks.

    :param loads: {NodeID: Load}; the task is added to it
    :param but: NodeID of a node that is left out
    :return: (NodeID, "" if no node can take it; for each node that cannot, the reason)
    """
    reasons, free = [], []
    for node_id, node in view.nodes.items():
        if node_id == but:
            continue
        why = obstacle(service, node, view.raw[node_id], loads[node_id])
        reasons += [why] if why else []
        free += [] if why else [node_id]
    if not free:
        return "", reasons
    chosen = min(free, key=lambda one: (loads[one].tasks[service.id], sum(loads[one].tasks.values()), one))
    loads[chosen].take(service)
    return chosen, reasons
