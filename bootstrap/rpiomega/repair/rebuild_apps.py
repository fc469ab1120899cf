"""The plans with which `rpiomega rebuild` returns each app to a node. They need neither Swarm nor Consul."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import dataclass, replace

from omega.apps.model import permissions
from omega.apps.records.record_store import AppRecord
from omega.apps.run import release
from omega.master.recovery import rebuild as on_node
from omega.plans import approval
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster


def admit_copy(
    cluster: Cluster, current: AppRecord, node: str, version_id: str, allow: Collection[str]
) -> approval.Admission:
    """Return the record with which an app starts on a node's copy of its data. The caller holds the app's lock.

    :param version_id: of the version that belongs to that copy, which may be older than the record; untrusted
    :param allow: the values of --allow
    """
    app = current.version.name
    moved = replace(current, node=node)
    if version_id == current.version.id:
        return approval.Admission(moved, [])
    earlier = cluster.read_earlier_record(app, version_id)
    if earlier:
        cluster.say(f"{app} returns with the version that wrote the copy on {node}, which is not the recorded one")
        target = replace(approval.restored_record(earlier, moved), created=time.time())
        return approval.admit(cluster, current, target, allow)
    if permissions.ALL in allow:
        return approval.Admission(moved, [])
    statement = f"the master does not know the version of {app} on {node}, so it may have any permission"
    hint = f"choose another copy; or if you trust it, add {permissions.allow_options([permissions.ALL])}"
    return approval.Admission(moved, [Question("permission", statement, hint)])


def plan_return(
    app: str, node: str, former_nodes: Collection[str], chosen: approval.Admission | None, starts: bool
) -> Plan:
    """Return the plan that makes a node the only one that runs an app.

    :param former_nodes: those with other copies, which would start the app by themselves while there is no swarm
    :param chosen: of `admit_copy`, if the owner has chosen this node
    :param starts: False if the app has to wait for its supervisor
    """
    plan = Plan(needs_confirmation=False)
    if chosen:
        plan.operations += chosen.questions
    plan.operations += [StopCopy(app, former) for former in sorted(former_nodes)]
    if chosen:
        plan.operations.append(RecordChoice(chosen.record))
    if starts:
        plan.operations.append(StartCopy(app, node))
    return plan


@dataclass
class StopCopy(Operation):
    """Stops an app on a node for good. Its data stays."""

    app: str
    node: str

    def describe(self) -> list[str]:
        return [f"stop {self.app} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, on_node.stop_app, self.app)


@dataclass
class RecordChoice(Operation):
    """Saves the record of a chosen copy, whose node may still have an address that the app has given up."""

    record: AppRecord

    def describe(self) -> list[str]:
        return [f"assign {self.record.version.name} to {self.record.node}"]

    def run(self, cluster: Cluster) -> None:
        version = self.record.version
        cluster.call(self.record.node, release.renumber, version.name, version.address, version.renumbered)
        cluster.save_record(version.name, self.record)


@dataclass
class StartCopy(Operation):
    """Starts the version that a node has. After a failure, the app's supervisor tries again."""

    app: str
    node: str

    def describe(self) -> list[str]:
        return [f"start {self.app} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        if problem := cluster.call(self.node, on_node.start_app, self.app):
            cluster.say(f"{self.app} has not started yet on {self.node}: {problem}")
