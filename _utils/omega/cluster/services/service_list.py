"""Reads from a manager what `rpiomega ps`, `logs` and `exec` need to know about the swarm's services."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.records import in_progress, record_store
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.run.placement import NodeDetails
from omega.cluster.services import service_states as services
from omega.cluster.services.service_states import Service, Url
from omega.system import layout, routes
from omega.system.errors import Failure
from omega.system.schema import Name


@dataclass(frozen=True)
class Task:
    """A task that was assigned to a node. `container`: the name of its container on that node."""

    node_id: Name
    container: Name
    running: bool


@dataclass(frozen=True)
class ServiceDetails:
    """A service with its current and former tasks. `tty`: whether it has a terminal."""

    state: Service
    tasks: list[Task]
    tty: bool


@dataclass(frozen=True)
class Deployments:
    """What only the master knows: the apps that are being deployed, those with unattended updates, and all records."""

    in_progress: dict[Name, DeploymentProgress] = field(default_factory=dict)
    auto_updated: list[Name] = field(default_factory=list)
    recorded: list[Name] = field(default_factory=list)


@dataclass(frozen=True)
class ServiceList:
    """The swarm's services by name, its nodes by NodeID, and the names of its overlay networks.

    :param deployments: the result of `list_deployments`, which saves an SSH job if this manager is the master
    :param copy_urls: by the project of each sealed copy that has a route
    """

    services: dict[Name, ServiceDetails]
    nodes: dict[Name, NodeDetails]
    overlays: list[str] = field(default_factory=list)
    deployments: Deployments = field(default_factory=Deployments)
    copy_urls: dict[Name, list[Url]] = field(default_factory=dict)


def list_deployments() -> Deployments:
    """Return the `Deployments`. On the master."""
    return _deployments()


def list_swarm_services(board: Board) -> ServiceList:
    """Return the services and nodes of the swarm. Raise Failure unless the node is a manager with a leader."""
    deployments = _deployments()  # first, so that an app whose deployment ends now is in either list
    nodes = _get(board, "/nodes")
    listed = _get(board, "/services?status=true")
    entries = [entry for entry in listed if not naming.is_sealed(entry["Spec"]["Name"])]
    tasks = _get(board, "/tasks")
    return ServiceList(
        {naming.name_of(entry): _service(entry, tasks, nodes) for entry in entries},
        {node["ID"]: NodeDetails.from_api(node) for node in nodes},
        [network["Name"] for network in _get(board, "/networks") if network["Driver"] == "overlay"],
        deployments,
        {entry["Spec"]["Name"]: routes.urls(entry["Spec"]) for entry in listed if entry not in entries},
    )


def _get(board: Board, path: str) -> list[dict[str, Any]]:
    response, problem = api.docker(board, path, api.ELECTION_TIMEOUT)
    if problem:
        raise Failure(problem, "rpiomega status")
    return response


def _deployments() -> Deployments:
    texts = record_store.read_all(layout.SECRETS)
    auto_updated = [name for name, record in record_store.intact_apps(texts).items() if record.auto_update]
    return Deployments(in_progress.read(), auto_updated, list(texts))


def _service(entry: dict[str, Any], tasks: list[dict[str, Any]], nodes: list[dict[str, Any]]) -> ServiceDetails:
    spec = entry["Spec"]
    return ServiceDetails(
        state=services.service(entry, tasks, nodes),
        tasks=[_task(spec["Name"], task) for task in tasks if task["ServiceID"] == entry["ID"] and task.get("NodeID")],
        tty=bool((spec["TaskTemplate"].get("ContainerSpec") or {}).get("TTY")),
    )


def _task(service: str, task: dict[str, Any]) -> Task:
    # The worker reports the container's ID, but the managers assign all parts of its name (moby,
    # daemon/cluster/executor/container/container.go: name).
    container = f"{service}.{task.get('Slot') or task['NodeID']}.{task['ID']}"
    return Task(task["NodeID"], container, task["Status"]["State"] == task["DesiredState"] == "running")
