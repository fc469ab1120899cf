"""The section ``swarm``: this node's engine; on a manager also the swarm's nodes and services."""

from __future__ import annotations

import functools
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.run import saved_routes, urls
from omega.cluster.services import service_states
from omega.cluster.services.service_states import MAINTENANCE_LABEL, MAX_HOSTNAME, Service, Url
from omega.system import arp, dockerd, remote_placement, routes, service_data
from omega.system.schema import Name

if TYPE_CHECKING:
    from omega.health.facts.model import FactsRequest


@dataclass(frozen=True)
class Engine:
    """Docker's ``/info``, or None and the `error`. The sections share it, because dockerd starts programs for it."""

    info: dict[str, Any] | None
    error: str = ""


@dataclass(frozen=True)
class SwarmStatus:
    """The engine's swarm state. `error`: a connection or swarm error; `running`: the number of containers."""

    error: str = ""
    state: str = ""
    manager: bool = False
    node_id: Name = ""
    address: str = ""
    cluster_id: Name = ""
    version: str = ""
    running: int = 0


@dataclass(frozen=True)
class SwarmNode:
    """An entry of the swarm's node list; `name`: its hostname, or its `id` before it has reported one.

    `data`: its labels of services' data. `vouched`: see `omega.system.remote_placement`. `is_active`: it is neither
    drained nor paused.
    """

    id: Name = ""
    name: str = ""
    state: str = ""
    manager: bool = False
    reachable: bool = False
    leader: bool = False
    vouched: bool = True
    data: dict[str, str] = field(default_factory=dict)
    is_active: bool = True
    in_maintenance: bool = False


@dataclass(frozen=True)
class SwarmFacts:
    """Only managers have `nodes`, `deployed` and `last_known`.

    :param deployed: the swarm's services by name
    :param last_known: without a quorum, the apps and stacks that the swarm has last listed, each with its URLs
    :param has_ingress: this node holds the ingress address
    """

    swarm: SwarmStatus = field(default_factory=SwarmStatus)
    nodes: list[SwarmNode] = field(default_factory=list)
    deployed: dict[str, Service] = field(default_factory=dict)
    last_known: dict[str, list[Url]] = field(default_factory=dict)
    has_ingress: bool = False


def read(board: Board, request: FactsRequest, engine: Engine) -> SwarmFacts:
    """Return the section. The swarm's leader also requests all routes: one manager's probe is enough."""
    status = swarm_status(engine)
    facts = SwarmFacts(status, has_ingress=bool(request.ingress) and board.live and arp.is_own_address(request.ingress))
    if not status.manager:
        return facts
    entries, error = api.docker(board, "/nodes")
    if not entries:
        return replace(facts, swarm=replace(status, error=status.error or error), last_known=_last_known())
    nodes = [swarm_node(entry) for entry in entries]
    is_leader = any(node.leader and node.id == status.node_id for node in nodes)
    probe = functools.partial(urls.probe, ingress=request.ingress) if is_leader else None
    return replace(facts, nodes=nodes, deployed=service_states.read(board, entries, probe) or {})


def swarm_status(engine: Engine) -> SwarmStatus:
    """Return the engine's own state in the swarm."""
    info = engine.info or {}
    swarm = info.get("Swarm") or {}
    return SwarmStatus(
        error=engine.error or swarm.get("Error") or "",
        state=dockerd.swarm_state(swarm) if swarm else "",
        manager=bool(swarm.get("ControlAvailable")),
        node_id=swarm.get("NodeID", ""),
        address=swarm.get("NodeAddr", ""),
        cluster_id=(swarm.get("Cluster") or {}).get("ID", ""),
        version=info.get("ServerVersion", ""),
        running=info.get("ContainersRunning", 0),
    )


def swarm_node(node: dict[str, Any]) -> SwarmNode:
    """Return an entry of the engine's ``/nodes``."""
    manager = node.get("ManagerStatus") or {}
    labels = node.get("Spec", {}).get("Labels") or {}
    return SwarmNode(
        id=node["ID"],
        # A node that has joined and not yet reported has no description.
        name=((node.get("Description") or {}).get("Hostname") or node["ID"])[:MAX_HOSTNAME],
        state=node["Status"]["State"],
        manager=bool(manager),
        # A reinstalled board answers at the address of its stale entry, so the engine still calls that one reachable.
        reachable=manager.get("Reachability") == "reachable" and node["Status"]["State"] != "down",
        leader=bool(manager.get("Leader")),
        is_active=node.get("Spec", {}).get("Availability", "active") == "active",
        in_maintenance=labels.get(MAINTENANCE_LABEL) == node["ID"],
        vouched=remote_placement.MEMBER in labels,
        data={key: value for key, value in labels.items() if service_data.is_node_label(key)},
    )


def _last_known() -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for service, spec in saved_routes.read().items():
        name = spec["Labels"].get(dockerd.STACK_NAME) or naming.name_of({"Spec": spec})
        if name != routes.INGRESS_STACK and not naming.is_sealed(service):
            found.setdefault(name, []).extend(routes.urls(spec))
    return found
