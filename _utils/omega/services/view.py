"""One look at the swarm: its nodes, services and the tasks that the managers want to run."""

from __future__ import annotations

import collections
from dataclasses import dataclass, field
from typing import Any

from omega.core import service_data
from omega.swarm import maintenance
from omega.swarm.api import Engine, Node
from omega.swarm.stack import tasks as stack_tasks

START_FIRST = "start-first"


class Service(stack_tasks.Service):
    """A service with its tasks, and what decides where they can run."""

    def __init__(self, attrs: dict[str, Any], tasks: list[dict[str, Any]], nodes: dict[str, Node]) -> None:
        super().__init__(attrs, tasks, nodes)
        self.template = self.spec["TaskTemplate"]
        self.wanted = [task for task in tasks if task["DesiredState"] == "running"]
        self.started_update = (attrs.get("UpdateStatus") or {}).get("StartedAt") or ""
        self.constraints = [one for one in self.constraints if not maintenance.is_constraint(one)]  # its owner's

    def on(self, node_id: str) -> list[dict[str, Any]]:
        """Return the tasks that the managers want to run on a node."""
        return [task for task in self.wanted if task.get("NodeID") == node_id]

    def running(self) -> list[dict[str, Any]]:
        """Return the tasks that run, and are to."""
        return [task for task in self.wanted if task["Status"]["State"] == "running"]

    @property
    def start_first(self) -> bool:
        """Whether its owner lets a new task run beside the old one."""
        return (self.spec.get("UpdateConfig") or {}).get("Order") == START_FIRST

    @property
    def placeable(self) -> bool:
        """Whether constraints can be added for a while (see omega.swarm.maintenance.add_constraint)."""
        return "Placement" in self.template

    @property
    def data(self) -> list[service_data.Data]:
        """Its data, which is on the nodes of its tasks only."""
        return service_data.of_service(self.spec)

    @property
    def mounts(self) -> list[service_data.Data]:
        """Its data, and the bind mounts that it only reads."""
        return service_data.local_mounts(self.spec)

    @property
    def pinned(self) -> bool:
        """Whether it has the constraint of some data."""
        return bool(service_data.pinned_labels(self.spec))

    def host_ports(self) -> set[tuple[str, int]]:
        """Return the (protocol, port) that a task takes on its node."""
        ports = (self.spec.get("EndpointSpec") or {}).get("Ports") or []
        return {
            (port.get("Protocol") or "tcp", port["PublishedPort"])
            for port in ports
            if port.get("PublishMode") == "host" and port.get("PublishedPort")
        }

    def reserved(self) -> tuple[int, int]:
        """Return (billionths of a CPU, bytes of memory) that a task reserves."""
        found = (self.template.get("Resources") or {}).get("Reservations") or {}
        return found.get("NanoCPUs") or 0, found.get("MemoryBytes") or 0


@dataclass
class Load:
    """What is taken on a node."""

    cpus: int = 0
    memory: int = 0
    ports: dict[tuple[str, int], str] = field(default_factory=dict)  # (protocol, port): the service that has it
    tasks: collections.Counter[str] = field(default_factory=collections.Counter)  # {service ID: tasks}

    def take(self, service: Service, count: int = 1) -> None:
        """Add tasks of a service; a negative count takes them away."""
        cpus, memory = service.reserved()
        self.cpus, self.memory = self.cpus + count * cpus, self.memory + count * memory
        self.ports.update(dict.fromkeys(service.host_ports(), service.name) if count > 0 else {})
        self.tasks[service.id] += count


@dataclass
class View:
    """The swarm at one moment. `raw`: the decoded node descriptions."""

    nodes: dict[str, Node]
    raw: dict[str, dict[str, Any]]
    services: dict[str, Service]

    def loads(self) -> dict[str, Load]:
        """Return {NodeID: Load}."""
        found = {node_id: Load() for node_id in self.nodes}
        for service in self.services.values():
            for task in service.wanted:
                if task.get("NodeID") in found:
                    found[task["NodeID"]].take(service)
        return found


def look(engine: Engine) -> View:
    """Return the View that a manager's engine has now."""
    raw = {item["ID"]: item for item in engine.raw_nodes()}
    nodes = {node_id: Node.of(item) for node_id, item in raw.items()}
    tasks: dict[str, list[dict[str, Any]]] = {}
    for task in engine.listed("tasks"):
        tasks.setdefault(task["ServiceID"], []).append(task)
    services = {item["ID"]: Service(item, tasks.get(item["ID"], []), nodes) for item in engine.services()}
    return View(nodes, raw, services)
