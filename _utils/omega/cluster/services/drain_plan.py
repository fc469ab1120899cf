"""
Decide what happens to each service of a node that is drained. Pure functions.

A service moves without downtime if its `update_config.order` is start-first and another node can run it. All other
services are interrupted, and the plan gives the reason.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.cluster.consul.servers import Server
from omega.cluster.services import scheduler
from omega.cluster.services.view import NodeLoad, ServiceView, SwarmView
from omega.cluster.swarm.api import MANAGER, SwarmEntry
from omega.cluster.swarm.tasks import STOPPED
from omega.system import constraints, quorum
from omega.system.service_data import ANONYMOUS, DISPOSABLE, LABEL


@dataclass
class DrainPlan:
    """
    The services that have tasks on a node, by name. `waits`, `pauses` and `refused` map each name to a reason.

    :param moves: move to other nodes without downtime
    :param waits: are stopped until the node is back
    :param pauses: are stopped, then started on another node if possible
    :param refused: prevent the drain
    :param handovers: {supervisor in `pauses`: its replicated app, which another manager takes over}
    :param ids: the IDs of all these services
    """

    moves: list[str] = field(default_factory=list)
    waits: dict[str, str] = field(default_factory=dict)
    pauses: dict[str, str] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)
    handovers: dict[str, str] = field(default_factory=dict)
    ids: dict[str, str] = field(default_factory=dict)

    def to_json(self) -> dict[str, Any]:
        """Return the plan's part of the result of `swarm.drain`."""
        return {"moves": self.moves, "waits": self.waits, "pauses": self.pauses}


def plan_drain(view: SwarmView, node_id: str, stop: bool = False, replicated: Container[str] = ()) -> DrainPlan:
    """
    Return the plan for draining a node.

    :param stop: stop the services that no other node can run, instead of listing them as `refused`
    :param replicated: the names of the replicated apps
    """
    plan = DrainPlan()
    loads = view.loads()
    for service in view.sorted_services():
        if not service.tasks_on(node_id):
            continue
        plan.ids[service.name] = service.id
        app = service.spec.get("Labels", {}).get(SUPERVISOR_LABEL)
        if app in replicated:  # waiting for the node, its supervisor could not follow a failover
            plan.handovers[service.name] = app
            plan.pauses[service.name] = "it is replicated, and restarts on another manager with all its data"
        else:
            _classify(service, view, node_id, plan, loads, stop)
    return plan


def _classify(
    service: ServiceView, view: SwarmView, node_id: str, plan: DrainPlan, loads: dict[str, NodeLoad], stop: bool
) -> None:
    """Add a service to the plan, and its relocated tasks to `loads`."""
    name = service.name
    total = len(service.desired_tasks)
    local = len(service.tasks_on(node_id))
    if service.mode.startswith("global"):
        plan.pauses[name] = "global service: its task on this node is stopped until the node is back"
        return
    data = ", ".join(map(str, service.data))
    only_here = local == total
    if loss := _data_loss(service, only_here):
        if stop:
            plan.pauses[name] = loss
        else:
            plan.refused[name] = loss
        return
    for constraint in service.constraints:
        if constraints.names(constraint, view.nodes[node_id].attrs):
            plan.waits[name] = f"the constraint {constraint} allows only this node"
            return
    if service.pinned or (only_here and any(item.kind != ANONYMOUS for item in service.data)):
        plan.waits[name] = f"its data is on this node: {data or ', '.join(map(str, service.mounts))}"
        return
    _relocate(service, view, node_id, plan, loads, stop)


def _relocate(
    service: ServiceView, view: SwarmView, node_id: str, plan: DrainPlan, loads: dict[str, NodeLoad], stop: bool
) -> None:
    """Like `_classify`, for a service that may leave the node."""
    name = service.name
    total = len(service.desired_tasks)
    local = len(service.tasks_on(node_id))
    data = ", ".join(map(str, service.data))
    stopped = "it" if local == total else f"{local} of {total} tasks"
    restart = f"{stopped} must be stopped, then restarted elsewhere"
    rejections: list[str] = []
    unscheduled = 0
    for _ in range(local):
        chosen, rejections = scheduler.schedule(service, view, loads, exclude=node_id)
        if not chosen:
            unscheduled += 1
    if unscheduled == total:
        reason = f"no suitable node: {'; '.join(rejections) or 'the swarm has no other node'}"
        if stop:
            plan.waits[name] = reason
        else:
            plan.refused[name] = reason
    elif unscheduled:
        plan.pauses[name] = f"only {total - unscheduled} of {total} tasks can run: {'; '.join(rejections)}"
    elif service.is_job:
        plan.pauses[name] = "job: its tasks on this node are stopped and restarted elsewhere"
    elif service.update in STOPPED:
        # Any change to the spec would resume the paused update.
        plan.pauses[name] = f"its last update is paused ({service.update_message}), so {restart}"
    elif data:
        plan.pauses[name] = f"its task restarts elsewhere without its data on this node: {data}"
    elif not service.start_first:
        plan.pauses[name] = f"its `update_config.order` is not start-first, so {restart}"
    else:
        plan.moves.append(name)


def _data_loss(service: ServiceView, only_here: bool) -> str:
    """Describe the data that a service loses if its tasks on a node stop; "" if it loses none."""
    anonymous = [item for item in service.data if item.kind == ANONYMOUS and len(service.desired_tasks) == 1]
    if anonymous and not service.is_job:
        hint = f"copy the data to a named volume, or label it `{LABEL}={DISPOSABLE}`"
        return f"its next task would get an empty {', '.join(map(str, anonymous))} ({hint})"
    if service.data and only_here and not service.has_placement:
        return f"it has no `Placement`, so it would start elsewhere without {', '.join(map(str, service.data))}"
    return ""


def swarm_quorum_problem(nodes: Iterable[SwarmEntry], node: SwarmEntry, drained: Mapping[str, str]) -> str:
    """
    Return why the swarm's quorum needs a node; "" if the node can be switched off.

    :param drained: {NodeID: name} of the other nodes in maintenance, which may be switched off at any time
    """
    managers = [other for other in nodes if other.role == MANAGER and other.hostname]
    if node.role != MANAGER or len(managers) < 3:
        return ""  # One or two managers are always needed, so a refusal would rule out their maintenance.
    remaining = [other for other in managers if other.id != node.id and other.reachable and other.id not in drained]
    drained_managers = [drained[other.id] for other in managers if other.id in drained]
    return _quorum_problem("managers", len(remaining), len(managers), drained_managers)


def consul_quorum_problem(servers: Iterable[Server], name: str, drained: Iterable[str]) -> str:
    """
    Return why Consul's quorum needs the node `name`; "" if the node can be switched off.

    :param drained: names of the other nodes in maintenance
    """
    servers = list(servers)
    drained = set(drained)
    if len(servers) < 3 or name not in [server.name for server in servers]:
        return ""
    remaining = [server for server in servers if server.healthy_voter and server.name not in drained | {name}]
    drained_servers = [server.name for server in servers if server.name in drained]
    return _quorum_problem("Consul servers", len(remaining), len(servers), drained_servers)


def _quorum_problem(voters: str, remaining: int, total: int, drained: list[str]) -> str:
    if quorum.has_quorum(remaining, total):
        return ""
    commands = ", ".join(f"`rpiomega maintenance {name} --end`" for name in drained) or "`rpiomega status`"
    return (
        f"only {remaining} of {total} {voters} would remain, and a quorum needs {quorum.majority(total)}; "
        f"bring the others back first ({commands})"
    )
