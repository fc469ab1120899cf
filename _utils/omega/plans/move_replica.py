"""`move` of a replicated app: with all its data from a running primary, or else with the standby's last copy."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace

from omega.apps.run import control
from omega.apps.run.placement import Placement
from omega.apps.run.replicas import Replicas, ReplicaState
from omega.plans import endpoints
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster, SiteFacts
from omega.system.errors import BadInput, Failure, Refused


def plan_replica_move(
    site: SiteFacts, placement: Placement, replicas: Replicas, app: str, target: str, timeout: float
) -> Plan:
    """
    Return the plan of a move.

    :param timeout: seconds for the services to become ready
    :raises BadInput: the target is no manager in service
    :raises Refused: ``cannot_move``: the primary is down, and the target has no copy
    """
    state = replicas.apps[app]
    if target not in site.managers:
        raise BadInput(f"{app} is replicated, and {target} is a worker", "choose a manager")
    if target not in replicas.pools or not placement.node_id(target):
        cause = f"{app} is replicated, and {target} is down, in maintenance, or has no pool"
        raise BadInput(cause, "see `rpiomega status`")
    if state.primary == target:
        return Plan(notes=[f"{app} is already on {target}"])

    plan = Plan(
        operations=[SwitchPrimary(app, state, target)],
        follow_up=[WaitForPrimary(app, target, timeout)],
        interrupt_hint="The managers finish the move: `rpiomega ps` shows the result.",
    )
    if state.leased:
        return plan

    cause = f"{state.primary} does not run {app}, and {target} has no copy"
    if replicas.standby_copy(app) is None:
        raise Refused("cannot_move", cause, f"switch {state.primary} on; see `rpiomega help replication`")
    if target != state.standby:
        raise Refused("cannot_move", cause, f"rpiomega move {app} --to {state.standby}")
    plan.notes.append(f"{state.primary} does not run {app}: {replicas.describe_loss(app)}")
    return plan


def switch_primary(
    cluster: Cluster, app: str, state: ReplicaState, target: str = "", avoid: Collection[str] = ()
) -> str:
    """Change the primary of an app, and return the new one. Without a `target`, it is a manager not in `avoid`."""
    if state.leased:
        arguments = {"target": target, "avoid": list(avoid)}
        return str(cluster.call(state.primary, control.call_replica, app, "move", arguments))
    cluster.say(f"waiting until the lease of {state.primary} has ended, usually within a minute")
    cluster.call(state.standby, control.call_replica, app, "take_over", {})
    return state.standby


@dataclass
class SwitchPrimary(Operation):
    """Has the replication daemons change the primary. If they cannot, the old primary stays: there is no undo."""

    app: str
    state: ReplicaState
    target: str

    def describe(self) -> list[str]:
        if self.state.leased:
            return [f"stop {self.app} on {self.state.primary}, and start it on {self.target} with all its data"]
        return [f"start {self.app} from the copy on {self.target}, once the lease of {self.state.primary} has ended"]

    def run(self, cluster: Cluster) -> None:
        switch_primary(cluster, self.app, self.state, self.target)


@dataclass
class WaitForPrimary(Operation):
    """Waits until the app is ready on its new primary, and its URLs answer."""

    app: str
    node: str
    timeout: float

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, control.await_ready, self.app, self.timeout)
        state = cluster.query(self.node, control.read_state, self.app)
        if state and state.is_stopped:
            cluster.say(f"{self.app} is on {self.node}; its stopped services stay stopped")
            return
        try:
            record = cluster.read_app_records().get(self.app)
        except Failure:  # only the master knows the URLs, and it may be the dead node
            record = None
        if record:
            endpoints.check_app(cluster, replace(record, node=self.node))
        cluster.say(f"{self.app} runs on {self.node}")
