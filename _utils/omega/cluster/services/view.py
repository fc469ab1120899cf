"""A snapshot of the swarm: its nodes, its services, and the tasks that the managers have scheduled."""

from __future__ import annotations

import collections
from dataclasses import dataclass, field
from typing import Any

from omega.cluster.swarm import maintenance
from omega.cluster.swarm import tasks as stack_tasks
from omega.cluster.swarm.api import Engine, SwarmEntry
from omega.system import service_data

START_FIRST = "start-first"


class ServiceView(stack_tasks.StackService):
    """
    A service with its tasks, and the properties that determine where they can run.

    :ivar desired_tasks: the tasks whose desired state is "running"
    :ivar constraints: the user's placement constraints, without those of a maintenance
    """

    def __init__(self, attrs: dict[str, Any], tasks: list[dict[str, Any]], nodes: dict[str, SwarmEntry]) -> None:
        super().__init__(attrs, tasks, nodes)
        self.template = self.spec["TaskTemplate"]
        self.desired_tasks = [task for task in tasks if task["DesiredState"] == "running"]
        self.update_started_at = (attrs.get("UpdateStatus") or {}).get("StartedAt") or ""
        self.constraints = [constraint for constraint in self.constraints if not maintenance.is_constraint(constraint)]

    def tasks_on(self, node_id: str) -> list[dict[str, Any]]:
        """Return the desired tasks that are assigned to a node."""
        return [task for task in self.desired_tasks if task.get("NodeID") == node_id]

    def running_tasks(self) -> list[dict[str, Any]]:
        """Return the desired tasks that are running."""
        return [task for task in self.desired_tasks if task["Status"]["State"] == "running"]

    @property
    def start_first(self) -> bool:
        """Whether a new task may run alongside the task that it replaces."""
        return (self.spec.get("UpdateConfig") or {}).get("Order") == START_FIRST

    @property
    def has_placement(self) -> bool:
        """Whether the spec has `Placement`, without which `maintenance.add_constraint` does nothing."""
        return "Placement" in self.template

    @property
    def data(self) -> list[service_data.Data]:
        """The service's node-local data."""
        return service_data.of_service(self.spec)

    @property
    def mounts(self) -> list[service_data.Data]:
        """The service's node-local data and its read-only bind mounts."""
        return service_data.local_mounts(self.spec)

    @property
    def pinned(self) -> bool:
        """Whether a constraint ties the service to the node that has its data."""
        return bool(service_data.pinned_labels(self.spec))

    def host_ports(self) -> set[tuple[str, int]]:
        """Return the (protocol, port) pairs that a task publishes in host mode."""
        ports = (self.spec.get("EndpointSpec") or {}).get("Ports") or []
        return {
            (port.get("Protocol") or "tcp", port["PublishedPort"])
            for port in ports
            if port.get("PublishMode") == "host" and port.get("PublishedPort")
        }

    def reservations(self) -> tuple[int, int]:
        """Return the (nano CPUs, bytes of memory) that a task reserves."""
        reserved = (self.template.get("Resources") or {}).get("Reservations") or {}
        return reserved.get("NanoCPUs") or 0, reserved.get("MemoryBytes") or 0


@dataclass
class NodeLoad:
    """The resources that tasks have reserved on a node."""

    cpus: int = 0  # nano CPUs
    memory: int = 0  # bytes
    ports: dict[tuple[str, int], str] = field(default_factory=dict)  # {(protocol, port): service name}
    tasks: collections.Counter[str] = field(default_factory=collections.Counter)  # {service ID: number of tasks}

    def add(self, service: ServiceView, count: int = 1) -> None:
        """Add tasks of a service; a negative `count` removes tasks."""
        cpus, memory = service.reservations()
        self.cpus += count * cpus
        self.memory += count * memory
        self.tasks[service.id] += count
        if count > 0:
            self.ports.update(dict.fromkeys(service.host_ports(), service.name))


@dataclass
class SwarmView:
    """The swarm's nodes and services by ID."""

    nodes: dict[str, SwarmEntry]
    services: dict[str, ServiceView]

    def loads(self) -> dict[str, NodeLoad]:
        """Return the load of each node, by NodeID."""
        loads = {node_id: NodeLoad() for node_id in self.nodes}
        for service in self.services.values():
            for task in service.desired_tasks:
                if task.get("NodeID") in loads:
                    loads[task["NodeID"]].add(service)
        return loads

    def sorted_services(self) -> list[ServiceView]:
        """Return the services in the order of their names."""
        return sorted(self.services.values(), key=lambda service: service.name)


def read_view(engine: Engine) -> SwarmView:
    """Return the current view of a manager's engine."""
    nodes = {node.id: node for node in engine.nodes()}
    tasks: dict[str, list[dict[str, Any]]] = {}
    for task in engine.listed("tasks"):
        tasks.setdefault(task["ServiceID"], []).append(task)
    services = {item["ID"]: ServiceView(item, tasks.get(item["ID"], []), nodes) for item in engine.services()}
    return SwarmView(nodes, services)
