"""Which services move with volumes, and what hinders it: pure decisions."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.backup.stopping.services import MARK as BACKUP
from omega.core import constraints as placement
from omega.core import service_data
from omega.core.constraints import constraints_of
from omega.core.service_data import VOLUME, Data
from omega.services import places
from omega.services.view import Service, View
from omega.swarm import maintenance
from omega.swarm.api import Node
from omega.swarm.stack.declared import Declared
from omega.swarm.stack.tasks import UPDATING


@dataclass(frozen=True)
class Move:
    """One service that moves."""

    id: str
    name: str
    replicas: int
    before: tuple[str, ...]
    after: tuple[str, ...]


@dataclass
class Plan:
    """
    `moves`: the services; `refused`: {name: why, with the next step}; `arrived`: all are on the new node already;
    `folders`: of the old node that they use, which do not move; `images`: that the new node needs
    """

    moves: list[Move] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)
    arrived: bool = False
    folders: list[str] = field(default_factory=list)
    images: list[str] = field(default_factory=list)

    def value(self) -> dict[str, Any]:
        """Return it for the caller of Salt."""
        return {**vars(self), "moves": [move.name for move in self.moves]}


def plan(view: View, names: Collection[str], source: Node, target: Node, declared: Mapping[str, Declared]) -> Plan:
    """
    Return which services move with volumes.

    :param names: of the volumes
    :param declared: {name of a service: what the site's compose files say of it}
    """
    found, loads = Plan(), view.loads()
    users = [service for service in view.services.values() if {*names} & {*mounts(service.template)}]
    there = []
    for service in sorted(users, key=lambda one: one.name):
        before = tuple(one for one in constraints_of(service.spec) if not maintenance.is_constraint(one))
        there.append(_fits(before, view.raw[target.id]) and not _fits(before, view.raw[source.id]))
        given = declared.get(service.name)
        own = given.constraints if given else rebound(before, view.raw[source.id], view.raw[target.id])
        after = own
        if not any(placement.names(one, view.raw[target.id]) for one in own):
            after += tuple(sorted(Data(VOLUME, name).constraint for name in {*names} & {*mounts(service.template)}))
        found.images += [(service.template.get("ContainerSpec") or {}).get("Image") or ""]
        found.folders += mounts(service.template, "bind")
        why = _hindrance(service, view, source, there[-1])
        if not why and not there[-1]:
            why = _left_behind(service, names)
        if not why and given:
            why = _undeclared(service, given, view, source, target)
        if not why and not there[-1]:
            service.constraints = list(own)
            why = places.obstacle(service, target, view.raw[target.id], loads[target.id])
        if why:
            found.refused[service.name] = why
        found.moves.append(Move(service.id, service.name, service.replicas, before, after))
    found.arrived = bool(there) and all(there)
    return found


def mounts(template: Mapping[str, Any], kind: str = "volume") -> list[str]:
    """Return the names of the volumes in a service's task template, or with `bind` its folders of the node."""
    found = (template.get("ContainerSpec") or {}).get("Mounts") or []
    return [mount["Source"] for mount in found if mount.get("Type") == kind and mount.get("Source")]


def rebound(constraints: Iterable[str], source: dict[str, Any], target: dict[str, Any]) -> tuple[str, ...]:
    """Return the constraints of a service without those of its data; one that names `source` names `target`."""
    by_name = f"node.hostname=={target['Description']['Hostname']}"
    found = []
    for constraint in (one for one in constraints if not service_data.label_of(one)):
        key = placement.names(constraint, source)
        found.append({"": constraint, "node.id": f"node.id=={target['ID']}"}.get(key, by_name))
    return tuple(dict.fromkeys(found))


def _left_behind(service: Service, names: Collection[str]) -> str:
    """Return which data of a service does not move with these volumes, and the next step; "" if all does."""
    pins = service_data.pinned_labels(service.spec)
    data = [one for one in service.mounts if one in service.data or one.label in pins]
    left = [one for one in data if not (one.kind == VOLUME and one.source in names)]
    if not left:
        return ""
    hint = "name that, too" if all(one.kind == VOLUME for one in left) else "see docs/data.md, Move a bind mount"
    return f"its {', '.join(map(str, left))} would stay behind; {hint}"


def _fits(constraints: Iterable[str], raw: dict[str, Any]) -> bool:
    return all(placement.meets(constraint, raw) for constraint in constraints)


def _hindrance(service: Service, view: View, source: Node, there: bool) -> str:
    """Return why a service cannot be stopped now and started elsewhere, "" if it can."""
    labels = service.spec.get("Labels") or {}
    if service.mode != "replicated":
        return f"it is {'global' if service.mode == 'global' else 'a job'}, and cannot be moved to one node"
    if not service.placeable:
        return "it was made without `Placement` and cannot be bound to a node; create it with `docker service create`"
    resting = maintenance.node_ids(view.nodes.values())
    if any(maintenance.is_constraint_for(constraint, resting) for constraint in constraints_of(service.spec)):
        return "its node is in maintenance; `rpiomega maintenance NODE --end`, then run the same command again"
    if BACKUP in labels:
        return "it is stopped for a backup; wait for its end"
    if service.update in UPDATING:
        return "it is being updated; wait for its end"
    elsewhere = {task["NodeID"] for task in service.wanted if task.get("NodeID")} - {source.id}
    if elsewhere and not there:
        where = ", ".join(sorted(view.nodes[one].hostname or one for one in elsewhere if one in view.nodes))
        return f"it runs on {where or 'a node that is gone'}, where its data is another; bind it to one node first"
    return ""


def _undeclared(service: Service, given: Declared, view: View, source: Node, target: Node) -> str:
    """Return why the next apply would take a service of the site's stacks off the new node, "" if it would not."""
    if _fits(given.constraints, view.raw[target.id]):
        return ""
    wanted = f"`node.hostname == {target.hostname}`"
    timeout = next((one for one in given.constraints if placement.names(one, view.raw[source.id])), "")
    # Its line is known only where no other could be meant: another service's would then lose its volume.
    where = given.lines[0][0] if timeout and len(given.lines) == 1 else given.file
    change = f"change `{timeout}` to {wanted}" if timeout else f"let its constraints allow {target.hostname}"
    change = f"on the master, for service {service.name} in {where}, {change}"
    return f"the next apply would take it off {target.hostname}; {change}, then run this again before you apply"
