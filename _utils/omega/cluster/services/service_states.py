"""Reads the state of the swarm's services, and restarts a service, on a manager."""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from omega.agent import api
from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.apps.model import naming
from omega.apps.records import proxied
from omega.apps.run.placement import NodeDetails
from omega.system import constraints, dockerd, process, remote_placement, rfc3339, routes, service_data, swarm_conflicts
from omega.system.constraints import constraints_of
from omega.system.errors import Failure
from omega.system.schema import Matches, Name
from omega.system.service_data import Data

ENDED = "its last task ended with exit code 0"  # `Service.error` of a service that Swarm takes for finished
MAX_ERROR = 2000  # characters; a worker reports the errors, and must not make the answer of a manager too large
MAX_HOSTNAME = 253  # for the same reason
NO_IMAGE = "No such image"
MAINTENANCE_LABEL = "rpiomega.maintenance"  # of a node, with its own NodeID
# The placement constraint of a service that waits for a node in maintenance (omega.cluster.swarm.maintenance: here).
MAINTENANCE_CONSTRAINT = f"node.labels.{MAINTENANCE_LABEL}=="
Url = Annotated[str, Matches(r"https?://[\w./-]+")]
# `omega.apps.run.urls.probe`, for an ingress
Probe = Callable[[dict[str, dict[str, Any]], dict[str, str]], dict[str, str]]


@dataclass(frozen=True)
class Port:
    """A published port. `on_all_nodes`: through the routing mesh, and not only on the nodes that run a task."""

    number: int
    protocol: Name
    on_all_nodes: bool


@dataclass(frozen=True)
class Service:
    """A service of the swarm.

    :param running: the number of tasks running on reachable nodes
    :param desired: the number of tasks that should run; at least 1 for the ingress and for an app's supervisor
    :param nodes: the NodeIDs of the running tasks
    :param error: the most recent task error
    :param crash_looping: whether its tasks keep failing, even if one is running at the moment
    :param awaited_node: the NodeID of the node in maintenance that the service waits for
    :param data: the service's node-local data
    :param pins: the data labels in its placement constraints
    :param movable: whether Swarm may schedule it on more than one node
    :param pinned_node: the hostname of the only node that satisfies its placement constraints
    :param is_global: whether it is a global service
    :param stack: the name of its stack
    :param needs_remote: whether a constraint on the label of remote nodes keeps it off the nodes at home
    :param hosts: its names in Traefik, and `urls` an address for each
    :param public: the names under which it answers the Internet
    :param proxied: {URL at the owner's own proxy: the app that is that proxy}
    :param proxy_addresses: the address of each of those proxies that runs; only `read` sets it
    :param is_probed: its URLs were requested; `silent` is then "URL: problem" if one of them does not work
    :param image: without its digest
    :param updated: the Unix time of the last change of its spec
    :param error_time: the Unix time of `error`
    :param pulling: since which Unix time a node, by its NodeID, has been pulling the service's image
    :param app_services: if it supervises an app, that app's services
    :param is_unscheduled: it is the ingress or a supervisor, but was scaled to 0, or is global and has no eligible node
    """

    running: int
    desired: int
    nodes: list[str] = field(default_factory=list)
    error: str = ""
    crash_looping: bool = False
    awaited_node: str = ""
    data: list[Data] = field(default_factory=list)
    pins: list[str] = field(default_factory=list)
    movable: bool = False
    is_global: bool = False
    stack: str = ""
    needs_remote: bool = False
    hosts: list[Name] = field(default_factory=list)
    urls: list[Url] = field(default_factory=list)
    public: list[str] = field(default_factory=list)
    silent: str = ""
    image: str = ""
    updated: float = 0.0
    ports: list[Port] = field(default_factory=list)
    error_time: float = 0.0
    pulling: dict[str, float] = field(default_factory=dict)
    app_services: list[Name] = field(default_factory=list)
    is_unscheduled: bool = False
    is_probed: bool = False
    pinned_node: str = ""
    proxied: dict[Url, Name] = field(default_factory=dict)
    proxy_addresses: dict[Name, str] = field(default_factory=dict)

    @property
    def answers(self) -> bool:
        """Whether its URLs are known to work."""
        return self.is_probed and not self.silent


@dataclass(frozen=True)
class ServicesResult:
    """The swarm's services by name, and the hostnames of its nodes by NodeID."""

    services: dict[str, Service]
    hostnames: dict[str, str]


def is_swarm_manager(board: Board) -> bool:
    """Return whether the node is a swarm manager, with or without a leader. Raise Failure without Docker."""
    info, problem = api.docker_info(board)
    if not info:
        raise Failure(problem, "see `journalctl -u docker` on the node")
    return bool((info.get("Swarm") or {}).get("ControlAvailable"))


def wait_for_services(board: Board, timeout: float = 0.0) -> ServicesResult:
    """Wait until all services run. Change nothing; a service that does not run is no error.

    :param timeout: seconds to wait
    """
    last: ServicesResult | None = None

    def probe() -> tuple[bool, str]:
        nonlocal last
        nodes, problem = api.docker(board, "/nodes")
        found = read(board, nodes) if nodes else None
        if found is None:
            return False, problem or "the engine does not list its services"
        hostnames = {node["ID"]: (node.get("Description") or {}).get("Hostname", "") for node in nodes}
        last = ServicesResult(found, hostnames)
        late = {name: entry for name, entry in found.items() if entry.running < entry.desired}
        # Waiting does not help if no registry has the image.
        return all(NO_IMAGE in entry.error for entry in late.values()), ", ".join(late)

    try:
        board.wait("the services to run", probe, timeout, "", 2.0)
    except Failure as error:
        if last is None:
            raise Failure(error.message, "on this node: docker service ls") from None
    assert last  # a successful poll sets it
    return last


@dataclass
class RestartService(Step[None]):
    """Replaces the tasks of a service, and waits up to `timeout` seconds until they run. On a manager."""

    step_name = "restart_service"
    locks = False

    name: str
    timeout: float

    def check(self) -> Diff:
        return Diff([f"restart service {self.name}"])

    def apply(self) -> None:
        update = ["docker", "service", "update", "--force", "--quiet", "--", self.name]
        hint = f"docker service ps --no-trunc {self.name}"
        swarm_conflicts.retry(lambda: process.must(update, hint, timeout=self.timeout))

    def verify(self) -> None:
        """Do nothing: `docker service update` has waited for the tasks."""


def read(board: Board, nodes: list[dict[str, Any]], probe: Probe | None = None) -> dict[str, Service] | None:
    """Return the swarm's services by name, None if this manager's engine does not list them.

    :param nodes: the response to ``/nodes``
    :param probe: requests the routes of the running services
    """
    found = api.docker(board, "/services?status=true")[0]
    tasks = api.docker(board, "/tasks")[0]
    if found is None or tasks is None:
        return None
    entries = {naming.name_of(entry): entry for entry in found if not naming.is_sealed(entry["Spec"]["Name"])}
    services = {name: service(entry, tasks, nodes) for name, entry in entries.items()}
    running = {name: entry["Spec"] for name, entry in entries.items() if services[name].running}
    proxies: dict[str, str] = {}
    for name, state in services.items():
        running_proxies = [proxy for proxy in state.proxied.values() if proxy in running]
        addresses = {proxy: _address(running[proxy], services[proxy], nodes) for proxy in running_proxies}
        known = {proxy: address for proxy, address in addresses.items() if address}
        services[name] = replace(state, proxy_addresses=known)
        proxies |= known
    problems = probe(running, proxies) if probe else {}
    for name in running.keys() & problems.keys():
        services[name] = replace(services[name], is_probed=True, silent=problems[name])
    return services


def service(entry: dict[str, Any], tasks: list[dict[str, Any]], nodes: list[dict[str, Any]]) -> Service:
    """Build a `Service` from its Docker API entry, the tasks of all services, and the nodes."""
    spec = entry["Spec"]
    own = dockerd.tasks_of(entry, tasks)
    running = dockerd.running_tasks(own, nodes)
    error, error_time = _last_error(own)
    waits = [constraint for constraint in constraints_of(spec) if constraint.startswith(MAINTENANCE_CONSTRAINT)]
    pins = service_data.pinned_labels(spec)
    is_global = service_data.is_global(spec)
    app_services = re.findall("[^,]+", (spec.get("Labels") or {}).get(naming.SERVICES_LABEL, ""))
    # Each move of a replicated app kills its supervisor, which says nothing about the one on the next node.
    recent = _tasks_on_last_node(own) if app_services else own
    stack = (spec.get("Labels") or {}).get(dockerd.STACK_NAME, "")
    desired = dockerd.desired_tasks(entry, own)
    # Swarm wants no task of a global service that no node may run. After `rpiomega stop`, a supervisor still runs.
    is_unscheduled = not desired and (bool(app_services) or stack == routes.INGRESS_STACK)
    return Service(
        running=len(running),
        desired=1 if is_unscheduled else desired,
        is_unscheduled=is_unscheduled,
        nodes=sorted({task["NodeID"] for task in running}),
        error=error[:MAX_ERROR],
        error_time=error_time,
        pulling={task["NodeID"]: _changed(task) for task in own if task["Status"]["State"] == "preparing"},
        app_services=app_services,
        crash_looping=dockerd.is_crash_looping(recent, time.time()),
        awaited_node=waits[0].removeprefix(MAINTENANCE_CONSTRAINT) if waits else "",
        data=service_data.of_service(spec),
        pins=pins,
        movable=not (pins or is_global or constraints.pinned_by_user(spec, nodes)),
        pinned_node=_pinned_node(spec, nodes),
        is_global=is_global,
        stack=stack,
        needs_remote=remote_placement.requires_label(spec),
        hosts=routes.hosts(spec),
        urls=routes.urls(spec),
        proxied=proxied.of_service(spec),
        public=sorted(routes.public_names(spec.get("Labels") or {})),
        image=(spec["TaskTemplate"].get("ContainerSpec") or {}).get("Image", "").partition("@")[0],
        updated=rfc3339.seconds(entry["UpdatedAt"]) if "UpdatedAt" in entry else 0.0,
        ports=_published_ports(entry),
    )


def missing_from_swarm(deployments: Iterable[str], services: Mapping[str, Service]) -> list[str]:
    """Return the names of those apps and stacks that have none of these services, sorted."""
    in_swarm = {*services, *(service.stack for service in services.values())}
    return sorted(set(deployments) - in_swarm)


def _address(spec: dict[str, Any], supervisor: Service, nodes: list[dict[str, Any]]) -> str:
    """Return an app's own address, or that of its node, or "". Only the managers have a say in either."""
    if not supervisor.app_services:
        return ""
    of_nodes = [NodeDetails.from_api(node).address for node in nodes if node["ID"] in supervisor.nodes]
    return str(spec["Labels"].get(naming.ADDRESS_LABEL) or min(of_nodes, default=""))


def _pinned_node(spec: dict[str, Any], nodes: list[dict[str, Any]]) -> str:
    rules = constraints_of(spec)
    eligible = [node for node in nodes if all(constraints.meets(rule, node) for rule in rules)]
    hostnames = {(node.get("Description") or {}).get("Hostname", "") for node in eligible}
    return hostnames.pop()[:MAX_HOSTNAME] if len(hostnames) == 1 else ""


def _last_error(tasks: list[dict[str, Any]]) -> tuple[str, float]:
    """Return the newest error of a service's tasks and its Unix time, or ("", 0)."""
    if tasks and tasks[-1]["Status"]["State"] == "complete" and tasks[-1]["DesiredState"] != "running":
        return ENDED, _changed(tasks[-1])
    for task in reversed(tasks):
        if error := task["Status"].get("Err"):
            return error, _changed(task)
    return "", 0.0


def _tasks_on_last_node(tasks: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the tasks since the service last changed its node."""
    by_node = [list(group) for _, group in itertools.groupby(tasks, lambda task: task.get("NodeID"))]
    return by_node[-1] if by_node else []


def _published_ports(entry: dict[str, Any]) -> list[Port]:
    return [
        Port(port["PublishedPort"], port["Protocol"], port.get("PublishMode") != "host")
        for port in (entry.get("Endpoint") or {}).get("Ports") or []
        if port.get("PublishedPort")
    ]


def _changed(task: dict[str, Any]) -> float:
    """Return the Unix time at which a manager has recorded a task's state."""
    return rfc3339.seconds(task.get("UpdatedAt") or task["CreatedAt"])
