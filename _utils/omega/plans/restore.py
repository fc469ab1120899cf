"""
`restore app`: an app's data from one backup, with the version that wrote it.

The data is staged while the app runs. Then it is a release like an update, which is undone if the version fails.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from omega.apps.data import data_plans, kept, store
from omega.apps.data.model import INCOMING, DataPlan
from omega.apps.images.images import ImageFacts
from omega.apps.model import groups, ownership, permissions
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records import history
from omega.apps.records.placement_history import AppBackup
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, preflight, release
from omega.backup.restore.calls import BackupContents
from omega.plans import approval, backups
from omega.plans.attempt import Attempt, add_data, describe_outcome
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster
from omega.plans.deploy import describe_changes
from omega.plans.facts import read_images, reconcile
from omega.plans.move_data import target_problems, with_host_disks
from omega.plans.operations import AssignNode, Release
from omega.system import units
from omega.system.errors import BadInput, Failure, Refused


@dataclass(frozen=True)
class AppRestoreOptions:
    """
    The options of `rpiomega restore app`.

    :param timeout: seconds for the services to become ready
    :param at: use the newest backup up to this Unix time; 0: that of an unfinished restore, or else the newest
    :param node: the new node of an app whose node is lost
    :param source: use this node's backups, even from a time when it did not have the app
    :param allow: permissions that the app may get back, or "all"
    :param current_version: start the current version on the restored data
    :param incomplete: accept a backup that lacks some of the app's own data
    """

    timeout: int
    at: float = 0.0
    node: str = ""
    source: str = ""
    allow: Collection[str] = ()
    current_version: bool = False
    incomplete: bool = False


@dataclass(frozen=True)
class RestoreFacts:
    """
    The facts of a restore.

    :param current: from `choose_node`
    :param admission: of the version that will start
    :param has_label: the node has the app's label, so its supervisor runs there
    :param has_way_back: the node has a version that can run on its data
    :param lost_node: the node that the app leaves, if any
    """

    current: AppRecord
    admission: approval.Admission
    backup: AppBackup
    data_plan: DataPlan
    images: Mapping[str, ImageFacts]
    has_label: bool = True
    has_way_back: bool = True
    lost_node: str = ""


def prepare(cluster: Cluster, app: str, options: AppRestoreOptions) -> Plan:
    """
    Gather the facts, pull the images, and return the plan of a restore. The caller holds the app's lock.

    :raises BadInput: there is no such app
    :raises Refused: ``no_backup``, ``unfinished_move``; see also `choose_node`
    """
    recorded = cluster.read_record(app)
    if not recorded:
        raise BadInput(f"the master has no record of {app}", "deploy it on any node, then restore it")
    if not isinstance(recorded, AppRecord):
        raise BadInput("this is a stack, not an app", "use `rpiomega restore volume`")
    current = choose_node(cluster, recorded, options.node, options.allow)
    holder = cluster.placement.holder(app)
    if holder == current.node and recorded.home != current.home and not options.source:
        cause = f"the move of {app} from {recorded.node} is unfinished, so either node may have its newest backup"
        raise Refused("unfinished_move", cause, f"rpiomega move {app} --to {holder}; or add --from NODE")
    at = options.at or _unfinished_restore(cluster, app, current.node)
    backup, contents = backups.find_with_contents(cluster, app, at, options.source)
    facts = gather(cluster, current, backup, contents, options)
    if holder != current.node:
        facts = replace(facts, lost_node=holder or recorded.node)
    return plan_restore(facts, options)


def _unfinished_restore(cluster: Cluster, app: str, node: str) -> float:
    """Return the Unix time of the backup that a node has begun to download, or 0."""
    staged = [item.created for item in cluster.query(node, store.read_all, app) if item.reason == INCOMING]
    if any(staged):
        cluster.say(f"{app}: continuing an unfinished restore; --at chooses another backup")
    return max(staged, default=0.0)


def gather(
    cluster: Cluster, current: AppRecord, backup: AppBackup, contents: BackupContents, options: AppRestoreOptions
) -> RestoreFacts:
    """Return the facts for the restore of a backup on the node of a record, and pull the images. Raise Failure."""
    app = current.version.name
    node = current.node
    cluster.say(*backups.describe(app, backup))
    if not cluster.dry_run:
        cluster.call(node, release.settle, app)
    has_label = cluster.placement.holder(app) == node and not cluster.placement.is_data_missing(app)
    state = None
    if has_label:
        current = reconcile(cluster, node, current)
        state = cluster.query(node, control.read_state, app)
    has_way_back = state is not None and not state.problem

    earlier = current if options.current_version else cluster.read_earlier_record(app, contents.version)
    if not earlier:
        cluster.warn("warning: the master no longer has the version that wrote this backup: the current one will start")
    target = approval.earlier_record(cluster, earlier or current, current, options.timeout)
    admission = approval.admit(cluster, current, target, options.allow)
    data_plan = cluster.query(
        node, data_plans.for_backup, current.version, target.version, contents.trees, contents.media
    )
    known = _read_images(cluster, current, target)
    return RestoreFacts(current, admission, backup, data_plan, known, has_label, has_way_back)


def _read_images(cluster: Cluster, current: AppRecord, target: AppRecord) -> dict[str, ImageFacts]:
    """An image that no registry has any more must not keep the owner from the data."""
    version = target.version
    try:
        return read_images(cluster, target.node, version, current.version)
    except Failure as error:
        if version.images != current.version.images:
            error.add_note("nothing was changed; to start the current version on that data, add --current-version")
            raise
        cluster.warn(
            f"warning: {error}", f"after the restore, for newer images: rpiomega update {version.name} --retry"
        )
        return {}


def choose_node(cluster: Cluster, record: AppRecord, requested: str, allow: Collection[str] = ()) -> AppRecord:
    """
    Return the master's record for the node on which the app is restored.

    :param requested: a new node, for an app whose own is lost; or ""
    :raises BadInput: the requested node cannot take apps
    :raises Refused: ``no_node``: the app's node is unavailable; ``cannot_move``; ``former_data``
    """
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
    return _on_new_node(cluster, record, requested, allow)


def _on_new_node(cluster: Cluster, record: AppRecord, node: str, allow: Collection[str]) -> AppRecord:
    if {record.node, node} & set(cluster.site.remote) or not cluster.placement.node_id(node):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    version = record.version
    report = cluster.query(node, preflight.inspect, with_host_disks(version).without_settings())
    problems = list(target_problems(version, node, report))
    problems += [f"container {name} on {node} uses its paths, volumes or networks" for name in report.dependents]
    deployed = cluster.read_app_records() if version.address else {}
    for other in groups.at_same_address(version, [item.version for item in deployed.values()]):
        holder = cluster.placement.holder(other.name)
        if holder != node and not cluster.placement.is_lost(other.name):
            problems.append(f"it shares the address {version.address} with {other.name} on {holder}")
    if problems:
        raise Refused("cannot_move", "; ".join(problems), "choose another node", version.name)
    if not report.installed and not {permissions.FORMER_DATA, permissions.ALL}.intersection(allow):
        _confirm_displacement(cluster, version, node, report)
    if record.permissions:
        cluster.say(f"its permissions on {node}:", *cluster.describe_permissions(record, node))
    return replace(record, node=node, version=replace(version, disks=report.disks))


def _confirm_displacement(cluster: Cluster, version: AppVersion, node: str, report: preflight.NodeReport) -> None:
    """A new node may have the app's own disk, or else other people's files at the same path."""
    paths = [path for path in version.data_paths() if version.uses.get(path) != ownership.LIBRARY]
    occupied = [path for path in paths if path in report.found and path not in report.shares]
    if occupied:
        statement = f"{node} has files in {', '.join(occupied)}, which the restore would set aside"
        hint = f"if they are those of {version.name}, add {permissions.allow_options([permissions.FORMER_DATA])}"
        cluster.execute(Plan([Question("former_data", statement, hint)], needs_confirmation=False))


def plan_restore(facts: RestoreFacts, options: AppRestoreOptions) -> Plan:
    """Return the plan of a restore."""
    current = facts.current
    target = facts.admission.record
    plan = Plan([*facts.admission.questions], interrupt_hint="Run the same command again: it continues this restore.")
    plan.notes += describe_changes(current.version, target.version, current.node, facts.images)
    if lost := facts.lost_node:
        plan.notes.append(f"the app leaves {lost}; what it has written there since that backup stays behind")
        plan.notes.append(f"if {lost} is only cut off, switch it off: it runs the app until it reaches a manager")
    if facts.data_plan.unsaved and not options.incomplete:
        statement = f"the app would mix that backup with its present {', '.join(facts.data_plan.unsaved)}"
        hint = "choose another backup with --at; to go on anyway, add --incomplete"
        if facts.data_plan.unsaved.keys() <= {tree.path for tree in facts.data_plan.libraries}:
            hint = (
                "to get only its missing files, add --incomplete;"
                " to have it replaced, label it `own` and deploy: see `rpiomega help data libraries`"
            )
        plan.operations.append(Question("incomplete_backup", statement, hint))

    fallback = current if facts.has_way_back else None
    start = RestoredRelease(target, current, fallback, "was restored", has_label=facts.has_label)
    add_data(plan, start, facts.data_plan)
    if paths := [tree.path for tree in facts.data_plan.libraries]:
        plan.notes.append(f"these only get the files that they lack: {', '.join(paths)}")
    if facts.data_plan.untouched or facts.data_plan.libraries:
        plan.notes.append(f"note: to replace a file of a library: rpiomega restore file {start.app}:PATH")
    if facts.has_label:
        plan.notes.append(describe_outcome(start, facts.backup.time))
    plan.operations += [
        Stage(facts.backup, start, facts.data_plan.libraries),
        Attempt(start, history.RESTORE, facts.images),
    ]
    return plan


@dataclass
class RestoredRelease(Release):
    """A release on the data that `Stage` makes its `source`. Without a `fallback`, that data stays in any case."""

    has_label: bool = True

    @property
    def replaces_data(self) -> bool:
        return True

    def _start_on_node(self, cluster: Cluster) -> release.Activation:
        if self.fallback:
            return super()._start_on_node(cluster)
        node = self.record.node
        version = self.record.version
        cluster.say(*cluster.call(node, release.receive, version, self._options()))
        if not self.has_label:
            cluster.save_record(self.app, self.deployed or self.record)  # its node may be new
            AssignNode(self.app, node).run(cluster)
        options = release.ReleaseOptions(self.record.timeout, release=time.time(), is_first=True)
        return cluster.call(node, release.activate, version, options)


@dataclass
class Stage(Operation):
    """
    Writes a backup beside the app's data. That may take hours, while the app runs.

    The `libraries` get their missing files at once: those belong to no version, and the app may need them.
    """

    backup: AppBackup
    release: Release
    libraries: list[Tree] = field(default_factory=list)

    def describe(self) -> list[str]:
        node = self.release.record.node
        phrases = [] if self.backup.repository == node else [f"copy that backup to the repository of {node}"]
        phrases.append(f"download and verify it on {node}")
        return phrases + [f"add the missing files to {tree.path}, and replace none" for tree in self.libraries]

    def run(self, cluster: Cluster) -> None:
        app = self.release.app
        record = self.release.record
        trees = [*self.release.trees, *self.libraries]
        incoming = cluster.call(record.node, store.open_incoming, app, trees, self.backup.node, self.backup.time)
        snapshots = backups.provide(cluster, app, self.backup, record.node)
        paths = [tree.path for tree in self.libraries]
        backups.stage(cluster, record.node, record.version, snapshots, trees, incoming.places(trees), paths)
        for tree in self.libraries:
            count = cluster.call(record.node, kept.add_missing, app, incoming.id, tree.path)
            cluster.say(f"added {units.count(count, 'missing file')} to {tree.path}")
        self.release.source = incoming.id
