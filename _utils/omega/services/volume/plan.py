"""Decide which services move with a set of volumes, and what prevents the move. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.core import constraints, service_data
from omega.core.constraints import constraints_of
from omega.core.dockerd import STACK_NAME
from omega.core.service_data import VOLUME, Data
from omega.services import scheduler
from omega.services.view import Service, SwarmView
from omega.swarm import maintenance
from omega.swarm.api import Node
from omega.swarm.stack.tasks import UPDATING


@dataclass(frozen=True)
class ServiceMove:
    """A service that moves, with its placement constraints before and after the move."""

    id: str
    name: str
    replicas: int
    source_constraints: tuple[str, ...]
    target_constraints: tuple[str, ...]


@dataclass
class MovePlan:
    """
    The effect of a volume move on the services.

    :param moves: the services that use the volumes
    :param refused: {service: why it prevents the move, with a hint}
    :param on_target: all services are already constrained to the target node
    :param bind_mounts: directories on the source node that the services use and that are not moved
    :param images: the images that the target node needs
    :param labels: {volume: its labels according to the services}; the source node's own labels are not trusted
    """

    moves: list[ServiceMove] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)
    on_target: bool = False
    bind_mounts: list[str] = field(default_factory=list)
    images: list[str] = field(default_factory=list)
    labels: dict[str, dict[str, str]] = field(default_factory=dict)

    def to_json(self) -> dict[str, Any]:
        """Return the result of `swarm.volume_plan`."""
        return {**vars(self), "moves": [move.name for move in self.moves]}


def plan_move(
    view: SwarmView, volumes: Collection[str], source: Node, target: Node, stacks: Collection[str]
) -> MovePlan:
    """
    Return the plan for moving volumes from `source` to `target`.

    :param stacks: the names of the stacks that the states deploy
    """
    plan = MovePlan(labels={name: {} for name in volumes})
    loads = view.loads()
    raw_source = view.raw_nodes[source.id]
    raw_target = view.raw_nodes[target.id]
    moved = []
    for service in view.sorted_services():
        used = set(volumes) & set(mount_sources(service.template))
        if not used:
            continue
        before = tuple(item for item in constraints_of(service.spec) if not maintenance.is_constraint(item))
        on_target = _meets_all(before, raw_target) and not _meets_all(before, raw_source)
        user_constraints = _retarget(before, raw_source, raw_target)
        after = user_constraints
        if not any(constraints.names(item, raw_target) for item in user_constraints):
            after += tuple(sorted(Data(VOLUME, name).constraint for name in used))

        problem = _stop_problem(service, view, source, on_target)
        if not problem and not on_target:
            problem = _data_left_behind(service, volumes)
        if not problem and (service.spec.get("Labels") or {}).get(STACK_NAME) in stacks:
            problem = _compose_conflict(before, raw_source)
        if not problem and not on_target:
            service.constraints = list(user_constraints)
            problem = scheduler.rejection(service, target, raw_target, loads[target.id])
        if problem:
            plan.refused[service.name] = problem

        moved.append(on_target)
        plan.moves.append(ServiceMove(service.id, service.name, service.replicas, before, after))
        plan.images.append((service.template.get("ContainerSpec") or {}).get("Image") or "")
        plan.bind_mounts += mount_sources(service.template, "bind")
        for mount in service.template["ContainerSpec"]["Mounts"]:
            if mount.get("Source") in used:
                plan.labels[mount["Source"]].update((mount.get("VolumeOptions") or {}).get("Labels") or {})
    plan.on_target = bool(moved) and all(moved)
    return plan


def mount_sources(template: Mapping[str, Any], kind: str = "volume") -> list[str]:
    """Return the volume names in a task template, or with ``kind="bind"`` the host paths."""
    mounts = (template.get("ContainerSpec") or {}).get("Mounts") or []
    return [mount["Source"] for mount in mounts if mount.get("Type") == kind and mount.get("Source")]


def _retarget(current: Iterable[str], source: dict[str, Any], target: dict[str, Any]) -> tuple[str, ...]:
    """Return the constraints without those for data labels, and with `target` wherever they name `source`."""
    result = []
    for constraint in current:
        if service_data.label_of(constraint):
            continue
        key = constraints.names(constraint, source)
        if not key:
            result.append(constraint)
        elif key == "node.id":
            result.append(f"node.id=={target['ID']}")
        else:
            result.append(f"node.hostname=={target['Description']['Hostname']}")
    return tuple(dict.fromkeys(result))


def _meets_all(required: Iterable[str], raw_node: dict[str, Any]) -> bool:
    return all(constraints.meets(constraint, raw_node) for constraint in required)


def _stop_problem(service: Service, view: SwarmView, source: Node, on_target: bool) -> str:
    """Return why a service cannot be stopped now and started on another node; "" if it can."""
    if service.mode != "replicated":
        return f"a {'global service' if service.mode == 'global' else 'job'} cannot be moved to a single node"
    if not service.has_placement:
        return "its spec has no `Placement`, so it cannot be constrained; recreate it with `docker service create`"
    drained = maintenance.node_ids(view.nodes.values())
    if any(maintenance.is_constraint_for(constraint, drained) for constraint in constraints_of(service.spec)):
        return "its node is in maintenance; run `rpiomega maintenance NODE --end` first"
    if service.update in UPDATING:
        return "it is being updated; wait until the update has finished"
    other_nodes = {task["NodeID"] for task in service.desired_tasks if task.get("NodeID")} - {source.id}
    if other_nodes and not on_target:
        names = sorted(view.nodes[node_id].hostname or node_id for node_id in other_nodes if node_id in view.nodes)
        return f"it runs on {', '.join(names) or 'a removed node'} with other data; constrain it to one node first"
    return ""


def _data_left_behind(service: Service, volumes: Collection[str]) -> str:
    """Describe the service's data that does not move with these volumes; "" if all of it moves."""
    pinned = service_data.pinned_labels(service.spec)
    data = [item for item in service.mounts if item in service.data or item.label in pinned]
    left = [item for item in data if not (item.kind == VOLUME and item.source in volumes)]
    if not left:
        return ""
    only_volumes = all(item.kind == VOLUME for item in left)
    hint = "move its volumes together" if only_volumes else "see `rpiomega help maintenance move-a-bind-mount`"
    return f"its {', '.join(map(str, left))} would stay behind; {hint}"


def _compose_conflict(current: Iterable[str], source: dict[str, Any]) -> str:
    """Describe a constraint by which the next apply would move a stack's service back to `source`; "" if none does."""
    for constraint in current:
        if constraints.names(constraint, source):
            hint = "remove it from the Compose file and run `rpiomega deploy`, which keeps the service with its data"
            return f"it has the constraint `{constraint}`; {hint}"
    return ""
