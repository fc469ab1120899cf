"""
What becomes of the services of a node that goes into maintenance: pure decisions.

A service moves without a pause if its owner lets a new task run beside the old one (`update_config.order: start-first`)
and another node can take it. All others pause, and the plan says why and for how long.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.core import quorum
from omega.core.service_data import ANONYMOUS, DISPOSABLE, LABEL
from omega.services import places
from omega.services.view import Load, Service, View
from omega.swarm.api import MANAGER, Node
from omega.swarm.stack.tasks import STOPPED


@dataclass
class Plan:
    """All names are those of services. `ids`: {name: ID} of all that have tasks on the node."""

    moves: list[str] = field(default_factory=list)  # without a pause
    waits: dict[str, str] = field(default_factory=dict)  # {name: why}: stopped until this node is back
    pauses: dict[str, str] = field(default_factory=dict)  # {name: why}: stopped, started again elsewhere if it can be
    refused: dict[str, str] = field(default_factory=dict)  # {name: why}: nothing moves as long as these are there
    ids: dict[str, str] = field(default_factory=dict)

    def value(self) -> dict[str, Any]:
        """Return the part that Salt's function returns."""
        return {"moves": self.moves, "waits": self.waits, "pauses": self.pauses}


def plan(view: View, node_id: str, stop: bool = False) -> Plan:
    """
    Return what becomes of each service that has tasks on a node.

    :param stop: stop services that no other node can take now; else they are refused
    """
    found, loads = Plan(), view.loads()
    for service in sorted(view.services.values(), key=lambda one: one.name):
        here = service.on(node_id)
        if here:
            found.ids[service.name] = service.id
            _judge(service, here, view, node_id, found, loads, stop)
    return found


def _judge(
    service: Service,
    here: list[dict[str, Any]],
    view: View,
    node_id: str,
    found: Plan,
    loads: dict[str, Load],
    stop: bool,
) -> None:
    name, everywhere = service.name, len(service.wanted)
    if service.mode.startswith("global"):
        found.pauses[name] = "it has a task on each node: the one here stops until the node is back"
        return
    data, alone = ", ".join(map(str, service.data)), len(here) == everywhere
    if loss := _loss(service, alone):
        (found.pauses if stop else found.refused)[name] = loss
        return
    named = places.names_node(service, view.raw[node_id])
    if named:
        found.waits[name] = f"its constraint {named} allows this node only"
        return
    if service.pinned or alone and any(one.kind != ANONYMOUS for one in service.data):
        found.waits[name] = f"its data is on this node: {data or ', '.join(map(str, service.mounts))}"
        return
    reasons: list[str] = []
    homeless = 0
    for _ in here:
        to, reasons = places.place(service, view, loads, node_id)
        homeless += not to
    if homeless == everywhere:
        why = f"no other node can take it: {'; '.join(reasons) or 'there is none'}"
        (found.waits if stop else found.refused)[name] = why
    elif homeless:
        found.pauses[name] = (
            f"it runs with {everywhere - homeless} of {everywhere} tasks meanwhile: {'; '.join(reasons)}"
        )
    elif service.is_job:
        found.pauses[name] = "it is a job: what runs here is stopped and started again elsewhere"
    elif service.update in STOPPED:
        # Any change of its spec would resume that update.
        found.pauses[name] = (
            f"the engine stopped its last update ({service.update_message}): it is stopped here, then started again"
        )
    elif data:
        found.pauses[name] = f"its task starts elsewhere without the data that it has here: {data}"
    elif not service.start_first:
        found.pauses[name] = "it is stopped here, then started elsewhere (`update_config.order` is not start-first)"
    else:
        found.moves.append(name)


def _loss(service: Service, alone: bool) -> str:
    """Return which data a service loses if its tasks on a node stop, "" if none. `alone`: it has no other tasks."""
    anonymous = [one for one in service.data if one.kind == ANONYMOUS and len(service.wanted) == 1]
    if anonymous and not service.is_job:
        hint = f"deploy it as a stack of the site file, which keeps that, or label it `{LABEL}={DISPOSABLE}`"
        return f"its next task gets an empty {', '.join(map(str, anonymous))} ({hint})"
    if service.data and alone and not service.placeable:
        return f"it has no `Placement`, so it starts elsewhere without its {', '.join(map(str, service.data))}"
    return ""


def quorum_problem(nodes: Iterable[Node], node: Node, absent: Mapping[str, str]) -> str:
    """
    Return why a manager must not be switched off now, "" if it may be.

    :param absent: {NodeID: name} of others in maintenance: they may be off at any moment
    """
    managers = [one for one in nodes if one.role == MANAGER and one.hostname]
    if node.role != MANAGER or len(managers) < 3:
        return ""  # With one or two managers each of them is needed: then there is nothing to wait for.
    left = [one for one in managers if one.id != node.id and one.reachable and one.id not in absent]
    return _majority("managers", len(left), len(managers), [absent[one.id] for one in managers if one.id in absent])


def consul_problem(servers: Iterable[Any], name: str, absent: Iterable[str]) -> str:
    """
    Return why a node must not be switched off now for Consul's sake, "" if it may be.

    :param servers: of `omega.consul.servers.read`
    :param absent: names of others in maintenance
    """
    servers, absent = list(servers), set(absent)
    if len(servers) < 3 or name not in [one.name for one in servers]:
        return ""
    left = [one for one in servers if one.healthy_voter and one.name not in absent | {name}]
    return _majority("Consul servers", len(left), len(servers), [one.name for one in servers if one.name in absent])


def _majority(what: str, left: int, total: int, resting: list[str]) -> str:
    if quorum.has_quorum(left, total):
        return ""
    needed = quorum.majority(total)
    hint = ", ".join(f"`rpiomega maintenance {name} --end`" for name in resting) or "`rpiomega status`"
    return f"without it {left} of {total} {what} are left and {needed} are needed; bring the others back first ({hint})"
