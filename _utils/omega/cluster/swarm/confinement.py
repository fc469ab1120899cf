"""
Keep services off unknown nodes, and at home unless they ask for remote nodes (see omega.system.remote_placement).

Adding the constraint restarts no task at home: when only the constraints change, the engine replaces just the tasks
whose node violates them (swarmkit orchestrator/task.go, IsTaskDirty; measured on 20.10).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmEntry
from omega.cluster.swarm.tasks import STOPPED, UPDATING, StackService
from omega.system import dockerd, remote_placement, service_data
from omega.system.constraints import constraints_of


@dataclass
class ConfinementPlan:
    """
    The services that lack the constraint.

    :param confine: the names of the services that get it now
    :param blocked: whether a service cannot get it now, so that new remote nodes must stay drained
    :param warnings: one for each service that is left unchanged and may start on any node
    """

    confine: list[str] = field(default_factory=list)
    blocked: bool = False
    warnings: list[str] = field(default_factory=list)


def confined(spec: dict[str, Any], remote: Collection[str]) -> dict[str, Any]:
    """
    Return a service's spec with the constraint if the service needs it.

    The constraint comes first because all others are appended, so the result does not depend on who adds it.

    :param remote: the names of the site's remote nodes
    """
    missing = remote_placement.missing_constraint(spec, remote)
    return maintenance.with_constraints(spec, [missing, *constraints_of(spec)]) if missing else spec


def read_plan(engine: Engine, nodes: Sequence[SwarmEntry], remote: Collection[str]) -> ConfinementPlan:
    """Return the plan for the services of a manager's engine. `remote`: the names of the site's remote nodes."""
    services = [item for item in engine.services() if remote_placement.missing_constraint(item["Spec"], remote)]
    tasks = engine.listed("tasks") if services else []
    by_id = {node.id: node for node in nodes}
    return plan(
        [StackService(item, [task for task in tasks if task["ServiceID"] == item["ID"]], by_id) for item in services],
        remote,
        {node.id for node in nodes if node.hostname in remote or remote_placement.MEMBER not in node.labels},
    )


def plan(services: Sequence[StackService], remote: Collection[str], excluded: Collection[str]) -> ConfinementPlan:
    """Return the plan for services that need the constraint. `excluded`: the NodeIDs that are not at home."""
    result = ConfinementPlan()
    for service in services:
        active = [task for task in service.tasks if not dockerd.task_is_over(task)]
        # A global service or job still starts a task on each new node.
        if (service.is_job or service.one_shot) and not active and not service_data.is_global(service.spec):
            continue
        placed = {task.get("NodeID") for task in active if task["DesiredState"] != "shutdown"}
        missing = remote_placement.missing_constraint(service.spec, remote)
        if missing == remote_placement.AT_HOME and service_data.of_service(service.spec) and placed & {*excluded}:
            result.warnings.append(
                f"service {service.name} has local data on a remote or unknown node, and stays there; name that node "
                "with the constraint `node.hostname == NODE`"
            )
        elif blocker := _update_blocker(service):
            result.blocked = True
            result.warnings.append(
                f"{'new remote nodes stay drained' if remote else 'any node may run it'}, because service "
                f"{service.name} lacks the constraint `{missing}` and {blocker}"
            )
        else:
            result.confine.append(service.name)
    return result


def _update_blocker(service: StackService) -> str:
    """Return why a service must not be updated now, with a hint; "" if it can be updated."""
    recreate = "remove it, or deploy it again with that constraint"
    if service.is_job:
        return f"is a job, which an update would run again; {recreate}"
    if "Placement" not in service.spec["TaskTemplate"]:  # see omega.cluster.swarm.maintenance.add_constraint
        return f"has no `Placement`, so a rollback of the update would crash the managers; {recreate}"
    if service.update in (*UPDATING, *STOPPED):
        # Another update would resume a paused update, and replace the spec to which a failed update rolls back.
        return (
            f"its update is in state {service.update}; let it finish, or run `docker service rollback {service.name}`"
        )
    return ""
