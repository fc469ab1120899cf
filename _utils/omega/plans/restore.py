"""`restore app`: an app's data from one backup, with the version that wrote it."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field, replace

from omega.apps.node import control, journal, preflight, release, storage
from omega.apps.node.images import images
from omega.apps.records import history
from omega.apps.records.placement_history import AppBackup
from omega.apps.records.record_store import DeploymentRecord
from omega.apps.version import AppVersion
from omega.core.errors import BadInput, Failure, Refused
from omega.core.service_data import within
from omega.plans.attempt import Attempt
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.gate import admit, earlier_record
from omega.plans.move import target_problems, with_host_disks
from omega.plans.operations import AssignNode, Release


@dataclass(frozen=True)
class RestoreFacts:
    """
    The facts of a restore.

    :param record: from `choose_node`
    :param is_data_missing: the node does not have the app's label yet, so its supervisor does not start there
    :param lost_node: the node that the app leaves, if any
    :param source: the node whose backups the owner has chosen, if any
    """

    record: DeploymentRecord
    backup: AppBackup
    is_data_missing: bool = False
    lost_node: str = ""
    source: str = ""


def choose_node(cluster: Cluster, record: DeploymentRecord, requested: str) -> DeploymentRecord:
    """
    Return the master's record for the node on which the app is restored.

    :param requested: a new node, for an app whose own is lost; or ""
    :raises BadInput: the record is that of a stack, or the requested node cannot take apps
    :raises Refused: ``no_node``: the app's node is unavailable; ``cannot_move``
    """
    if not record.version:
        raise BadInput("this is a stack, not an app", "use `rpiomega restore volume`")
    app = record.version.name
    placement = cluster.placement
    holder = placement.holder(app)
    can_leave = placement.is_lost(app) and not (holder and record.version.replicate)
    if requested in ("", holder):
        if can_leave and not placement.node_id(holder):
            hint = f"switch it on; if the board is lost: rpiomega restore app {app} --node NODE"
            raise Refused("no_node", f"{app} is on {holder or record.node}, which is down", hint)
        return replace(record, node=placement.app_node(app))
    if not can_leave:
        cause = f"the cluster may have newer data of {app} than its backup"
        raise Refused("cannot_move", cause, f"rpiomega move {app} --to {requested}; or omit --node")
    return _on_new_node(cluster, record, requested)


def _on_new_node(cluster: Cluster, record: DeploymentRecord, node: str) -> DeploymentRecord:
    if {record.node, node} & set(cluster.site.remote) or not cluster.placement.node_id(node):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    version = record.app_version
    report = cluster.query(node, preflight.inspect, with_host_disks(version).without_settings())
    problems = list(target_problems(version, node, report))
    problems += [f"container {name} on {node} uses its paths, volumes or networks" for name in report.dependents]
    if problems:
        raise Refused("cannot_move", "; ".join(problems), "choose another node", version.name)
    if record.permissions:
        cluster.say(f"its permissions on {node}:", *cluster.describe_permissions(record, node))
    return replace(record, node=node, version=replace(version, disks=report.disks))


def plan_restore(facts: RestoreFacts, timeout: int) -> Plan:
    """Return the plan of a restore. `timeout`: seconds for the services to become ready."""
    notes = []
    if facts.lost_node:
        notes.append(f"the app leaves {facts.lost_node}; what it has written there since that backup stays behind")
        notes.append(f"if {facts.lost_node} is only cut off, switch it off: it runs the app until it reaches a manager")
    return Plan(
        operations=[RestoreData(facts.record, facts.backup, facts.is_data_missing, facts.source)],
        # No rollback: the newer version must not start on the older data.
        follow_up=[StartRestoredVersion(facts.record, timeout, facts.is_data_missing)],
        notes=notes,
        interrupt_hint=f"A restore that has started continues on {facts.record.node}; run the same command again.",
    )


@dataclass
class RestoreData(Operation):
    """Stops the app, and replaces its data."""

    record: DeploymentRecord
    backup: AppBackup
    is_data_missing: bool
    source: str
    _is_stopped: bool = field(default=False, init=False)

    def describe(self) -> list[str]:
        node = self.record.node
        phrases = []
        if self.backup.repository != node:
            phrases.append(f"copy that backup to the repository of {node}")
        if self.is_data_missing:
            return [*phrases, f"restore it on {node}"]
        return [
            *phrases,
            f"stop {self.record.app_version.name} on {node}",
            "replace its data with that backup, and keep the current data under another name",
        ]

    def run(self, cluster: Cluster) -> None:
        app = self.record.app_version.name
        snapshots = cluster.provide_backup(self.record.node, app, self.backup)  # may take hours, while the app runs
        restore = journal.Restore(app, self.backup.time, self.record.app_version.data_roots(), self.source)
        cluster.call(self.record.node, control.begin_restore, restore)
        self._is_stopped = True
        cluster.restore_data(self.record.node, self.record, snapshots)

    def undo(self, cluster: Cluster) -> str:
        """Leave the app stopped: some of its directories may be restored, and others not."""
        if self.is_data_missing or not self._is_stopped:
            return ""
        app = self.record.app_version.name
        with contextlib.suppress(Failure):  # the node may have lost its power
            if cluster.call(self.record.node, control.allow_start, app):
                return f"{app} is stopped; to start it with the data that it has now: rpiomega start {app}"
        return f"{app} stays stopped until the same command has finished its restore"


@dataclass
class StartRestoredVersion(Operation):
    """Starts the version whose ID is in the restored data. The version itself comes from the master."""

    current: DeploymentRecord
    timeout: int
    is_data_missing: bool

    def describe(self) -> list[str]:
        return ["start the version that wrote that data"]

    def run(self, cluster: Cluster) -> None:
        app = self.current.app_version.name
        node = self.current.node
        earlier = cluster.read_earlier_record(app, cluster.query(node, storage.last_writer, app))
        if not earlier:
            cluster.warn("warning: the master no longer has the version that wrote this data: starting the current one")
            earlier = self.current
        record = admit(cluster, self.current, earlier_record(cluster, earlier, self.current, self.timeout)).record
        self._name_paths_left(cluster, record.app_version)

        # First, so that neither the supervisor nor the node's own rollback starts the newer version.
        cluster.call(node, release.install, record.app_version)
        if self.is_data_missing:
            cluster.save_record(app, self.current)  # its node may be new
            AssignNode(app, node).run(cluster)
        start = Release(record, deployed=self.current, fallback=None, outcome="was restored")
        known = self._pull(cluster, start)
        Plan([Attempt(start, history.RESTORE, known)]).run(cluster)

    def _name_paths_left(self, cluster: Cluster, restored: AppVersion) -> None:
        """A restore replaces only the data of the version that it finds. The restored version may have had more."""
        replaced = self.current.app_version.data_roots()
        for path in restored.data_roots():
            if not any(within(path, root) for root in replaced):
                cause = f"{path} was not restored, because it was no longer the data of {restored.name}"
                cluster.warn(f"warning: {cause}; it is again now, so the same command would restore it too")

    def _pull(self, cluster: Cluster, start: Release) -> dict[str, images.ImageFacts]:
        """Pull the images. If one is unavailable, still save the record, from which `update` and `start` continue."""
        record = start.record
        app = start.app
        try:
            return cluster.call(record.node, images.pull, record.app_version)
        except Failure as error:
            start.commit(cluster, record, wait=False)
            error.add_note(f"the data is restored, but {app} is not running")
            error.add_note(f"to try this version again: rpiomega start {app}")
            error.add_note(f"for newer images: rpiomega update {app} --retry")
            raise
