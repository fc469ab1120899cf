"""`kept ls`, `kept restore` and `kept rm`."""

from __future__ import annotations

from dataclasses import dataclass, replace

from omega.apps.node import control, kept
from omega.apps.node.images import images
from omega.apps.node.kept import KeptSnapshot
from omega.apps.node.replicas import Replicas, ReplicaState, primaries
from omega.apps.records.record_store import DeploymentRecord
from omega.core.errors import BadInput, Refused
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.facts import read_app_record
from omega.plans.gate import earlier_record
from omega.plans.move_replica import SwitchPrimary
from omega.plans.restore import StartRestoredVersion


@dataclass(frozen=True)
class KeptRestoreFacts:
    """The facts of a restore. `current`, `target`: the app's records before and after, for the snapshot's node."""

    snapshot: KeptSnapshot
    state: ReplicaState
    current: DeploymentRecord
    target: DeploymentRecord


def list_kept(cluster: Cluster, replicas: Replicas, app: str = "") -> list[KeptSnapshot]:
    """Return the kept snapshots of an app, or of all, oldest first. Warn of the managers that may have others."""
    snapshots = []
    for node in cluster.site.managers:
        if cluster.site.has_pools and (cause := _why_incomplete(cluster, replicas, node, app)):
            cluster.warn(f"warning: {node} may have other writes, so keep its card and try again: {cause}")
        if node in replicas.pools:
            snapshots += [replace(item, node=node) for item in cluster.query(node, kept.read_all)]
    return sorted((item for item in snapshots if app in ("", item.app)), key=lambda item: (item.app, item.time))


def _why_incomplete(cluster: Cluster, replicas: Replicas, node: str, app: str) -> str:
    """Return why a manager may not list all its kept snapshots yet, as just after its boot; or ""."""
    if node not in replicas.pools:
        return "it does not respond"
    if problem := replicas.pools[node].problem:
        return problem
    live = cluster.query(node, primaries)
    for name, state in replicas.apps.items():
        if app in ("", name) and name in live and state.primary != node:
            return f"it has not yet set its data of {name} aside"
    return ""


def find(cluster: Cluster, replicas: Replicas, app: str, name: str) -> KeptSnapshot:
    """Return the snapshot NAME or NODE:NAME. Raise BadInput unless there is exactly one."""
    snapshots = [item for item in list_kept(cluster, replicas, app) if item.app == app]
    matches = [item for item in snapshots if name in (item.name, f"{item.node}:{item.name}")]
    if not matches:
        raise BadInput(f"{app} has no kept snapshot {name}", "`rpiomega kept ls` lists them")
    if len(matches) > 1:
        raise BadInput(f"several nodes have {name}", f"add the node, as in {matches[0].node}:{name}")
    return matches[0]


def gather_restore(cluster: Cluster, app: str, name: str, timeout: int) -> KeptRestoreFacts:
    """
    Return the facts of a restore.

    :param timeout: seconds for the services to become ready
    :raises BadInput: there is no such snapshot or app
    :raises Refused: ``not_replicated``; ``no_node``: the snapshot's node cannot run apps
    """
    replicas = cluster.read_replicas()
    snapshot = find(cluster, replicas, app, name)
    current = replace(read_app_record(cluster, app), node=snapshot.node)
    if not current.app_version.replicate:
        raise Refused("not_replicated", f"{app} is no longer replicated", "first: rpiomega deploy --replicate")
    if replicas.pools[snapshot.node].problem or not cluster.placement.node_id(snapshot.node):
        cause = f"{snapshot.name} is on {snapshot.node}, which is in maintenance or cannot run replicated apps"
        raise Refused("no_node", cause, "rpiomega status")
    earlier = cluster.read_earlier_record(app, snapshot.version)
    if not earlier:
        cluster.warn("warning: the master no longer has the version that wrote this snapshot")
    target = earlier_record(cluster, earlier or current, current, timeout)
    return KeptRestoreFacts(snapshot, replicas.apps.get(app, ReplicaState()), current, target)


def plan_restore(facts: KeptRestoreFacts) -> Plan:
    """Return the plan that starts an app from a kept snapshot, on the node that has it."""
    snapshot = facts.snapshot
    operations: list[Operation] = [PullImages(facts.target)]
    if facts.state.leased and facts.state.primary != snapshot.node:
        operations.append(SwitchPrimary(snapshot.app, facts.state, snapshot.node))
    operations.append(PromoteKept(snapshot, facts.target))
    notes = [f"{snapshot.app} will have only the data of {snapshot.name}: nothing is merged, and nothing is deleted"]
    if not facts.state.leased and facts.state.primary != snapshot.node:
        notes.append(f"{snapshot.app} is down: the restore first waits a minute for the end of its lease")
    return Plan(
        operations,
        follow_up=[StartRestoredVersion(facts.current, facts.target.timeout, is_data_missing=False)],
        notes=notes,
    )


def plan_deletion(cluster: Cluster, app: str, name: str) -> Plan:
    """Return the plan that deletes a kept snapshot. Raise as `find`."""
    replicas = cluster.read_replicas()
    snapshot = find(cluster, replicas, app, name)
    notes = [f"{snapshot.name} may have writes that are nowhere else, not even in a backup"]
    if app in replicas.apps and not replicas.apps[app].leased:
        notes.append(f"{app} is down, so this may be its only data")
    return Plan([DeleteKept(snapshot)], notes=notes)


@dataclass
class PullImages(Operation):
    """Pulls the images of a record while the app still runs."""

    record: DeploymentRecord

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.record.node, images.pull, self.record.app_version)


@dataclass
class PromoteKept(Operation):
    """Has the snapshot's node exchange the app's data and version. The undo is another restore."""

    snapshot: KeptSnapshot
    record: DeploymentRecord

    def describe(self) -> list[str]:
        return [
            f"stop {self.snapshot.app}, and keep its present data as another snapshot",
            f"give it the data of {self.snapshot.name}, on {self.snapshot.node}",
        ]

    def run(self, cluster: Cluster) -> None:
        app = self.snapshot.app
        arguments = {"name": self.snapshot.name, "version": self.record.app_version.to_text()}
        cluster.call(self.snapshot.node, control.call_replica, app, "restore_kept", arguments)
        cluster.call(self.snapshot.node, control.call_replica, app, "await_primary", {})
        cluster.say(f"{app} has the data of {self.snapshot.name}; `rpiomega kept ls {app}` lists its former data")


@dataclass
class DeleteKept(Operation):
    """Deletes a kept snapshot."""

    snapshot: KeptSnapshot

    def describe(self) -> list[str]:
        return [f"delete {self.snapshot.path} on {self.snapshot.node}"]

    def run(self, cluster: Cluster) -> None:
        snapshot = self.snapshot
        cluster.call(snapshot.node, control.call_replica, snapshot.app, "delete_kept", {"name": snapshot.name})
        cluster.say(f"deleted {snapshot.path} on {snapshot.node}")
