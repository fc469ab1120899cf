"""`kept ls`, `kept restore` and `kept rm`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from omega.apps.data import data_plans, kept
from omega.apps.data.kept import KeptData
from omega.apps.data.model import FAILOVER, INCOMING, NODE, REPLACED
from omega.apps.records import history
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control
from omega.apps.run.replicas import Replicas, ReplicaState, primaries
from omega.backup.restore import calls
from omega.plans import approval
from omega.plans.attempt import Attempt, add_data, describe_outcome
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.deploy import describe_changes
from omega.plans.facts import read_app_record, read_images, reconcile
from omega.plans.move_replica import SwitchPrimary
from omega.plans.operations import RELEASE_INTERRUPTED, Release
from omega.system import units
from omega.system.errors import BadInput, Failure, Refused

STAYING = "they would replace a file, or become a part of a database or of another app's data"


def list_kept(cluster: Cluster, app: str = "") -> list[KeptData]:
    """Return what the nodes keep of an app, or of all, oldest first. Warn of the nodes that may have more."""
    replicas = cluster.read_replicas()
    answers = cluster.query_available(list(cluster.site.addresses), kept.read_all)
    if not answers:
        raise Refused("no_node", "no node responds", "rpiomega status")
    found = []
    for node in cluster.site.addresses:
        has_pool = cluster.site.has_pools and node in cluster.site.managers
        cause = _why_incomplete(cluster, replicas, node, app) if has_pool else ""
        if cause or node not in answers:
            cause = cause or "it does not respond"
            cluster.warn(f"warning: {node} may have other writes, so keep its card and try again: {cause}")
        for item in answers.get(node, []):
            if has_pool or item.reason != FAILOVER:
                found.append(replace(item, app=item.app or node, node=node))
    return sorted((item for item in found if app in ("", item.app)), key=lambda item: (item.app, item.time))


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


def find(cluster: Cluster, app: str, name: str) -> KeptData:
    """Return the entry NAME or NODE:NAME. Raise BadInput unless there is exactly one."""
    snapshots = [item for item in list_kept(cluster, app) if item.app == app]
    matches = [item for item in snapshots if name in (item.name, f"{item.node}:{item.name}")]
    if not matches:
        raise BadInput(f"{app} has no kept data {name}", "`rpiomega kept ls` lists them")
    if len(matches) > 1:
        raise BadInput(f"several nodes have {name}", f"add the node, as in {matches[0].node}:{name}")
    return matches[0]


def prepare_restore(cluster: Cluster, app: str, name: str, timeout: int, allow: Collection[str] = ()) -> Plan:
    """
    Return the plan that starts an app on kept data, or that puts loose files back. The caller holds the app's lock.

    :param timeout: seconds for the services to become ready
    :param allow: as for `approval.admit`
    :raises BadInput: there is no such entry or app
    :raises Refused: ``not_replicated``, ``no_node``, ``no_data``
    """
    item = find(cluster, app, name)
    if item.reason == INCOMING:
        raise Refused("no_data", f"{name} may be incomplete", "run that restore or move again")
    if item.is_of_node:
        preview = cluster.query(item.node, calls.undo_restore, item.checkpoint, True)
        return Plan([UndoNodeRestore(item, preview.actions)])
    if item.reason == REPLACED and not item.checkpoint:
        hint = f"stop whatever uses the present data, then copy what you need from {item.path} on {item.node}"
        raise Refused("no_data", f"{name} is from an earlier release, which did not record its origin", hint)
    if item.reason == FAILOVER:
        return _plan_promotion(cluster, item, timeout, allow)
    if not item.version:
        return _plan_put_back(cluster, item)
    return _plan_release(cluster, item, timeout, allow)


def _plan_release(cluster: Cluster, item: KeptData, timeout: int, allow: Collection[str]) -> Plan:
    app = item.app
    recorded = read_app_record(cluster, app)
    node = cluster.placement.app_node(app)
    if node != item.node:
        cause = f"{item.name} is on {item.node}, and {app} is on {node}"
        raise Refused("no_node", cause, f"first: rpiomega move {app} --to {item.node}")
    current = replace(reconcile(cluster, node, recorded), node=node)
    earlier = cluster.read_earlier_record(app, item.version)
    if not earlier:
        cause = f"the master no longer has the version that wrote {item.name}"
        raise Refused("no_data", cause, f"copy the files that you need from {item.path} on {node}")
    admission = approval.admit(cluster, current, approval.earlier_record(cluster, earlier, current, timeout), allow)
    version = admission.record.version
    known = read_images(cluster, node, version, current.version)
    notes = list(describe_changes(current.version, version, node, known))
    plan = Plan([*admission.questions], notes=notes, interrupt_hint=RELEASE_INTERRUPTED)
    release = Release(admission.record, current, current, "was restored", source=item.checkpoint)
    add_data(plan, release, cluster.query(node, data_plans.for_checkpoint, version, item.checkpoint))
    plan.notes.append(describe_outcome(release, item.time))
    plan.operations.append(Attempt(release, history.RESTORE, known))
    return plan


def _plan_put_back(cluster: Cluster, item: KeptData) -> Plan:
    by_hand = f"copy the files that you need from {item.path} on {item.node}"
    if cluster.placement.holder(item.app) not in ("", item.node):
        hint = f"first: rpiomega move {item.app} --to {item.node}; or {by_hand}"
        raise Refused("no_node", f"{item.name} is on {item.node}, which {item.app} has left", hint)
    if item.reason == REPLACED:
        return Plan([UndoFileRestore(item)])
    counts = cluster.query(item.node, kept.count_returnable, item.app, item.checkpoint)
    if not counts:
        raise Refused("no_data", f"no file of {item.name} can return: {STAYING}", by_hand)
    return Plan([PutBack(item, counts)])


def _plan_promotion(cluster: Cluster, snapshot: KeptData, timeout: int, allow: Collection[str]) -> Plan:
    """Return the plan for a failover's snapshot, whose node becomes the primary."""
    app = snapshot.app
    replicas = cluster.read_replicas()
    current = replace(read_app_record(cluster, app), node=snapshot.node)
    if not current.version.replicate:
        raise Refused("not_replicated", f"{app} is no longer replicated", "first: rpiomega deploy --replicate")
    pool = replicas.pools.get(snapshot.node)
    if not pool or pool.problem or not cluster.placement.node_id(snapshot.node):
        cause = f"{snapshot.name} is on {snapshot.node}, which is in maintenance or cannot run replicated apps"
        raise Refused("no_node", cause, "rpiomega status")
    earlier = cluster.read_earlier_record(app, snapshot.version)
    if not earlier:
        cluster.warn("warning: the master no longer has the version that wrote this snapshot")
    admission = approval.admit(
        cluster, current, approval.earlier_record(cluster, earlier or current, current, timeout), allow
    )
    known = read_images(cluster, snapshot.node, admission.record.version, None)

    plan = Plan([*admission.questions])
    plan.notes.append(f"{app} will have only the data of {snapshot.name}: nothing is merged, and nothing is deleted")
    state = replicas.apps.get(app, ReplicaState())
    if state.primary != snapshot.node and state.leased:
        plan.operations.append(SwitchPrimary(app, state, snapshot.node))
    elif state.primary != snapshot.node:
        plan.notes.append(f"{app} is down: the restore first waits a minute for the end of its lease")
    plan.operations.append(PromoteKept(snapshot, admission.record))
    plan.operations.append(Attempt(Release(admission.record, current, None, "was restored"), history.RESTORE, known))
    return plan


def prepare_deletion(cluster: Cluster, app: str, name: str) -> Plan:
    """Return the plan that deletes kept data. Raise as `find`."""
    item = find(cluster, app, name)
    notes = [f"{item.name} has {item.contents}, which may be nowhere else, not even in a backup"]
    replicas = cluster.read_replicas()
    if app in replicas.apps and not replicas.apps[app].leased:
        notes.append(f"{app} is down, so this may be its only data")
    return Plan([DeleteKept(item)], notes=notes)


@dataclass
class PutBack(Operation):
    """Moves loose files back. `counts`: from `kept.count_returnable`."""

    item: KeptData
    counts: Mapping[str, int]

    def describe(self) -> list[str]:
        return [f"put {units.count(count, 'file')} back into {path}" for path, count in self.counts.items()]

    def run(self, cluster: Cluster) -> None:
        item = self.item
        staying = cluster.call(item.node, kept.put_back, item.app, item.checkpoint)
        cluster.say(*self.describe())
        if staying:
            cluster.say(f"{item.name} keeps {units.count(staying, 'file')} in {item.path}: {STAYING}")


@dataclass
class UndoFileRestore(Operation):
    """Brings back the files of an app that `restore file` has replaced."""

    item: KeptData

    def describe(self) -> list[str]:
        return [f"bring back {self.item.contents}, and keep the present ones that differ"]

    def run(self, cluster: Cluster) -> None:
        item = self.item
        outcome = cluster.call(item.node, kept.undo_file_restore, item.app, item.checkpoint)
        cluster.say(f"brought back {item.contents}", outcome)


@dataclass
class UndoNodeRestore(Operation):
    """Brings back a node's files or volumes from before a restore. `actions`: the node's preview."""

    item: KeptData
    actions: list[str]

    def describe(self) -> list[str]:
        return self.actions

    def run(self, cluster: Cluster) -> None:
        report = cluster.call(self.item.node, calls.undo_restore, self.item.checkpoint, False)
        cluster.say(*report.actions)
        if report.stopped:
            hint = f"on a manager: docker service update --force {report.stopped[0]}"
            raise Failure(f"the data is back, but {', '.join(report.stopped)} did not restart", hint)


@dataclass
class PromoteKept(Operation):
    """Has the snapshot's node exchange the app's data and version. The undo is another restore."""

    snapshot: KeptData
    record: AppRecord

    def describe(self) -> list[str]:
        return [
            f"stop {self.snapshot.app}, and keep its present data as another snapshot",
            f"give it the data of {self.snapshot.name}, on {self.snapshot.node}",
        ]

    def run(self, cluster: Cluster) -> None:
        app = self.snapshot.app
        arguments = {"name": self.snapshot.name, "version": self.record.version.to_text()}
        cluster.call(self.snapshot.node, control.call_replica, app, "restore_kept", arguments)
        cluster.call(self.snapshot.node, control.call_replica, app, "await_primary", {})
        cluster.say(f"{app} has the data of {self.snapshot.name}; `rpiomega kept ls {app}` lists its former data")


@dataclass
class DeleteKept(Operation):
    """Deletes kept data."""

    item: KeptData

    def describe(self) -> list[str]:
        return [f"delete {self.item.path} on {self.item.node}"]

    def run(self, cluster: Cluster) -> None:
        item = self.item
        if item.reason == REPLACED and not item.checkpoint:
            cluster.call(item.node, kept.delete_replaced, item.name)
        elif item.reason == FAILOVER:
            cluster.call(item.node, control.call_replica, item.app, "delete_kept", {"name": item.name})
        else:
            cluster.call(item.node, kept.delete, NODE if item.is_of_node else item.app, item.checkpoint)
        cluster.say(f"deleted {item.path} on {item.node}")
