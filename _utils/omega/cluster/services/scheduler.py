"""
Predict on which node Swarm's scheduler places a task. Pure functions.

The filters are those of swarmkit, manager/scheduler/filter.go and manager/constraint/constraint.go: a node must be
ready and active, meet the constraints, match the image's platform, and have the reserved resources and ports free.
"""

from __future__ import annotations

from typing import Any

from omega.cluster.services.view import NodeLoad, ServiceView, SwarmView
from omega.cluster.swarm.api import SwarmEntry
from omega.system.constraints import meets

# {architecture as the kernel reports it: as image manifests name it}
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv6l": "arm"}


def rejection(service: ServiceView, node: SwarmEntry, load: NodeLoad) -> str:
    """Return why a node cannot run another task of a service; "" if it can."""
    name = node.hostname or node.id
    for constraint in service.constraints:
        if not meets(constraint, node.attrs):
            return f"{name} does not meet the constraint {constraint}"
    if not node.ready:
        return f"{name} is {node.state}"
    if node.availability != "active":
        return f"{name} has availability {node.availability}"
    if not _supports_platform(service, node.attrs):
        return f"the image does not support the platform of {name}"
    capacity = (node.attrs.get("Description") or {}).get("Resources") or {}
    cpus, memory = service.reservations()
    if cpus and load.cpus + cpus > capacity.get("NanoCPUs", 0):
        return f"{name} has too few unreserved CPUs"
    if memory and load.memory + memory > capacity.get("MemoryBytes", 0):
        return f"{name} has less than {memory // 2**20} MB of unreserved memory"
    if conflicts := service.host_ports() & set(load.ports):
        protocol, port = min(conflicts)
        return f"port {port} on {name} is already used by service {load.ports[protocol, port]}"
    limit = (service.template.get("Placement") or {}).get("MaxReplicas") or 0
    if limit and load.tasks[service.id] >= limit:
        return f"{name} has reached the service's `max_replicas_per_node` of {limit}"
    return ""


def schedule(
    service: ServiceView, view: SwarmView, loads: dict[str, NodeLoad], exclude: str = ""
) -> tuple[str, list[str]]:
    """
    Assign one more task of a service to the suitable node that has the fewest of its tasks.

    :param loads: by NodeID; the task is added to the load of the chosen node
    :param exclude: NodeID of a node that must not be chosen
    :return: (NodeID of the chosen node, or "" if no node is suitable; the `rejection` of each unsuitable node)
    """
    rejections = []
    suitable = []
    for node_id, node in view.nodes.items():
        if node_id == exclude:
            continue
        if reason := rejection(service, node, loads[node_id]):
            rejections.append(reason)
        else:
            suitable.append(node_id)
    if not suitable:
        return "", rejections

    def rank(node_id: str) -> tuple[int, int, str]:
        return loads[node_id].tasks[service.id], sum(loads[node_id].tasks.values()), node_id

    chosen = min(suitable, key=rank)
    loads[chosen].add(service)
    return chosen, rejections


def _supports_platform(service: ServiceView, raw_node: dict[str, Any]) -> bool:
    platforms = (service.template.get("Placement") or {}).get("Platforms") or []
    node = (raw_node.get("Description") or {}).get("Platform") or {}
    architecture = node.get("Architecture", "")
    return not platforms or any(
        (platform.get("OS") or node.get("OS")) == node.get("OS")
        and _normalized(platform.get("Architecture") or architecture) == _normalized(architecture)
        for platform in platforms
    )


def _normalized(architecture: str) -> str:
    return ARCHITECTURES.get(architecture, architecture)
