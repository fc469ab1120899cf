"""
`move`: copies an app's data to another node while the app runs, and stops the app only for the last changes.

The node label of the app's folder decides where the app runs, so moving it is the commit. Both nodes journal their
part, and the old data is kept. For a replicated app, see `move_replica`.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from omega.apps import naming
from omega.apps.node import control, departure, journal, preflight, release
from omega.apps.node.checkpoints import proposals, store
from omega.apps.node.checkpoints.model import ASIDE, INCOMING
from omega.apps.node.images import images
from omega.apps.node.preflight import NodeReport
from omega.apps.node.transfer import directory, rsync
from omega.apps.node.transfer.directory import DirectoryState
from omega.apps.records.record_store import AppRecord
from omega.apps.state import AppState
from omega.apps.trees import Tree, covered
from omega.apps.version import AppVersion
from omega.core import units
from omega.core.errors import BadInput, Failure, Refused
from omega.core.service_data import SHARED, within
from omega.plans import endpoints
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier
from omega.plans.facts import read_running_state, reconcile
from omega.plans.move_replica import plan_replica_move
from omega.plans.operations import AssignNode


@dataclass(frozen=True)
class NodeFacts:
    """
    The source or the target of a move.

    :param directories: for each of `AppVersion.data_roots`
    :param shared: {a path in those that others write: who}
    :param former: the trees that the node sets aside; on the target, those of an earlier copy of the app
    :param staged: {directory: the bytes that an interrupted move has copied}
    """

    name: str
    report: NodeReport
    directories: Mapping[str, DirectoryState]
    shared: Mapping[str, str] = field(default_factory=dict)
    former: list[Tree] = field(default_factory=list)
    staged: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class MoveFacts:
    """
    The facts of a move.

    :param permissions: lines that say what the app may do on the target
    """

    record: AppRecord
    source: NodeFacts
    target: NodeFacts
    permissions: list[str] = field(default_factory=list)


def prepare(cluster: Cluster, app: str, target: str, timeout: float) -> Plan:
    """
    Gather the facts, and return the plan of a move. After an interrupted move, it finishes or undoes that one.

    :param timeout: seconds for the services to become ready
    :raises BadInput: there is no such app, or the target cannot take apps
    :raises Refused: ``cannot_move``, ``no_node``, ``other_version``
    """
    replicas = cluster.read_replicas()
    if app in replicas.apps:
        return plan_replica_move(cluster.site, cluster.placement, replicas, app, target, timeout)

    holder = cluster.placement.holder(app) if app in cluster.placement.apps else cluster.placement.app_node(app)
    record = cluster.read_app_records().get(app)
    if not record:
        raise BadInput(f"the master has no record of {app}", "run `rpiomega deploy` in the project's folder")
    if record.version.replicate:
        raise Refused("cannot_move", f"{app} is replicated, but no manager reports its copies", "rpiomega status")
    if {holder, target} & set(cluster.site.remote) or not cluster.placement.node_id(target):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    on_target = _read_state(cluster, target, app)
    if on_target and on_target.moving_to and (holder == target or not _has_app(cluster, holder, app)):
        return _plan_return(cluster, record, holder, target, timeout)
    if holder == target and on_target:
        return _plan_completion(cluster, record, target, timeout)
    return plan_move(_gather(cluster, record, cluster.placement.app_node(app), target), timeout)


def _read_state(cluster: Cluster, node: str, app: str) -> AppState | None:
    state = cluster.query(node, control.read_state, app)
    if state and state.phase in journal.RENAMING and not cluster.dry_run:
        cluster.call(node, release.settle, app)
        return cluster.query(node, control.read_state, app)
    return state


def _has_app(cluster: Cluster, node: str, app: str) -> bool:
    return bool(node) and not cluster.placement.is_down(node) and _read_state(cluster, node, app) is not None


def _plan_return(cluster: Cluster, record: AppRecord, holder: str, source: str, timeout: float) -> Plan:
    """Return the plan that undoes an interrupted move: the app starts on the data that its source still has."""
    app = record.version.name
    record = _record_on(cluster, record, source)
    plan = Plan([AssignNode(app, source), Stay(app, source, timeout)])
    plan.notes.append(f"{app} starts on {source} again, with its data from the moment when the move stopped it")
    if cluster.placement.is_down(holder):
        plan.notes.append(f"what it has written on {holder} since stays there; `rpiomega status` names it later")
        plan.notes.append(f"if {holder} is only cut off, switch it off: it runs the app until it reaches a manager")
    plan.follow_up = [SaveNode(record), *_former_copies(cluster, app, source), CheckUrls(record)]
    return plan


def _plan_completion(cluster: Cluster, record: AppRecord, node: str, timeout: float) -> Plan:
    """Return the plan for an app that is on the node already. An interrupted command may have left it on others too."""
    app = record.version.name
    former = _former_copies(cluster, app, node)
    if not former and record.node == node:
        return Plan(notes=[f"{app} is already on {node}"])
    if cluster.placement.is_data_missing(app):
        raise Refused("cannot_move", f"the data of {app} is missing on {node}", f"rpiomega restore app {app}")
    record = _record_on(cluster, reconcile(cluster, node, record), node)
    return Plan([AssignNode(app, node), Stay(app, node, timeout)], [SaveNode(record), *former, CheckUrls(record)])


def _record_on(cluster: Cluster, record: AppRecord, node: str) -> AppRecord:
    """Return a record for a node that has the app's data. Raise Refused if that has another version."""
    version = record.version
    report = cluster.query(node, preflight.inspect, with_host_disks(version).without_settings())
    if report.installed != version.id:
        cause = f"{node} has the data of another version than the master has recorded"
        raise Refused("other_version", cause, f"rpiomega restore app {version.name} --node {node}")
    if node == record.node:
        return record
    return replace(record, node=node, version=replace(version, disks=with_host_disks(version).disks | report.disks))


def _former_copies(cluster: Cluster, app: str, holder: str) -> list[Operation]:
    others = [node for node in cluster.site.addresses if node != holder and cluster.placement.is_up(node)]
    found = cluster.query_all(others, proposals.for_departure, app)
    return [Retire(app, node, proposal.trees) for node, proposal in sorted(found.items()) if proposal.trees]


def _gather(cluster: Cluster, record: AppRecord, holder: str, target: str) -> MoveFacts:
    app = record.version.name
    state = _read_state(cluster, holder, app)
    if not state:
        raise Refused("cannot_move", f"{holder} does not have {app}", "rpiomega status")
    if not state.moving_to:
        record = reconcile(cluster, holder, record)
        state = read_running_state(cluster, holder, record.version)
    if state.phase not in ("", journal.LEAVING):
        raise Refused("busy", f"the last update of {app} has not finished", f"wait for it: rpiomega logs {app}")
    return MoveFacts(
        record,
        source=_gather_node(cluster, holder, record.version),
        target=_gather_node(cluster, target, with_host_disks(record.version)),
        permissions=cluster.describe_permissions(record, target),
    )


def with_host_disks(version: AppVersion) -> AppVersion:
    """Return a version for another node, which needs the disks of the host paths, but may keep the folder anywhere."""
    folder = naming.folder_of(version.name)
    return replace(version, disks={path: disk for path, disk in version.disks.items() if not within(path, folder)})


def _gather_node(cluster: Cluster, node: str, version: AppVersion) -> NodeFacts:
    report = cluster.query(node, preflight.inspect, version.without_settings())
    # Not a `query`, whose timeout is too short for a large directory.
    directories = {path: cluster.call(node, directory.read_state, path) for path in version.data_roots()}
    shared = cluster.query(node, proposals.for_arrival, version.without_settings()).left
    former = cluster.query(node, proposals.for_departure, version.name).trees
    staged = {}
    for checkpoint in cluster.query(node, store.read_all, version.name):
        for path, state in directories.items():
            if checkpoint.reason == INCOMING and state.real in checkpoint.folders:
                staged[path] = cluster.call(node, directory.read_state, checkpoint.place_of(state.real)).size
    return NodeFacts(node, report, directories, shared, former, staged)


def plan_move(facts: MoveFacts, timeout: float) -> Plan:
    """Return the plan for an app that is not replicated. Raise Refused (``cannot_move``) with all its problems."""
    source = facts.source.name
    target = facts.target.name
    version = replace(facts.record.version, disks=facts.target.report.disks)
    app = version.name
    record = replace(facts.record, node=target, version=version)
    if problems := [*_app_problems(facts), *_data_problems(facts), *_space_problems(facts)]:
        raise Refused("cannot_move", "; ".join(problems), "see `rpiomega help apps move-an-app`", app)

    plan = Plan(interrupt_hint=f"Run the same command again; or to give up: rpiomega move {app} --to {source}")
    for path, state in facts.source.directories.items():
        plan.notes.append(f"{path}: {units.size(state.size)}, {source} -> {target}")
    if facts.permissions:
        plan.notes += [f"its permissions on {target}:", *facts.permissions]
    if facts.target.former:
        plan.operations.append(Retire(app, target, facts.target.former))
    copy = CopyLive(
        version, source, target, {path: Tree(state.real) for path, state in facts.target.directories.items()}
    )
    stop = Depart(app, source, target, timeout)
    arrival = Arrive(copy)
    plan.operations += [copy, stop, arrival, AssignNode(app, target, former=source), StartOnTarget(arrival, stop)]
    plan.follow_up = [SaveNode(record), Retire(app, source, facts.source.former), CheckUrls(record)]
    return plan


def _app_problems(facts: MoveFacts) -> Iterator[str]:
    """Yield what the app would lack on the target, and who would lack the app on the source."""
    version = facts.record.version
    yield from target_problems(version, facts.target.name, facts.target.report)
    for container in facts.source.report.dependents:
        yield f"container {container} on {facts.source.name} shares its data or network"
    for node in (facts.source, facts.target):
        for path, reason in node.shared.items():
            yield f"{path} on {node.name} is not the app's alone: {reason}"
    for volume in version.external("volumes"):
        yield f"its external volume {volume} would stay behind"


def target_problems(version: AppVersion, node: str, report: NodeReport) -> Iterator[str]:
    """Yield what an app would lack on another node, besides its data."""
    for problem in report.problems:
        yield f"{node}: {problem}"
    for path in report.new_paths:
        is_copied = any(within(path, root) for root in version.data_roots())
        if version.paths().get(path) in ("read-only", SHARED) and not is_copied:
            yield f"{node} does not have {path}"


def _data_problems(facts: MoveFacts) -> Iterator[str]:
    """Yield why the data cannot be copied."""
    target = facts.target.name
    for path, original in facts.source.directories.items():
        copy = facts.target.directories[path]
        if facts.source.report.disks.get(path) == path:
            yield f"{path} is a whole disk"
        elif original.mount_points:
            yield f"{original.mount_points[0]} is a mount point on {facts.source.name}: unmount it first"
        if copy.mount_points:
            yield f"{copy.mount_points[0]} is a mount point on {target}: unmount it first"
        if original.is_file or copy.is_file:
            yield f"{path} is a single file"
        if copy.has_data and not covered(copy.real, facts.target.former):
            yield f"{target} already has other data in {path}: rename or remove it first"


def _space_problems(facts: MoveFacts) -> Iterator[str]:
    """Yield the disks of the target that have too little space for what they do not have yet."""
    needed: dict[str, int] = {}
    free: dict[str, int] = {}
    for path, original in facts.source.directories.items():
        copy = facts.target.directories[path]
        disk = facts.target.report.disks.get(path, "/")
        needed[disk] = needed.get(disk, rsync.RESERVE) + original.size - facts.target.staged.get(path, 0)
        free.setdefault(disk, copy.free)
    for disk, size in needed.items():
        if free[disk] < size:
            yield f"{facts.target.name} has {units.size(free[disk])} free, but {units.size(size)} are needed in {disk}"


@dataclass
class CopyLive(Operation):
    """
    Does all that needs no downtime: pulls the images on the target, and copies the data of the running app.

    :param trees: {directory: the same on the target, without links}
    :ivar incoming: the ID of the target's checkpoint that has the copy
    """

    version: AppVersion
    source: str
    target: str
    trees: Mapping[str, Tree]
    incoming: str = field(default="", init=False)
    copiers: list[Copier] = field(default_factory=list, init=False)

    def describe(self) -> list[str]:
        return [f"pull the images on {self.target}, and copy the data while {self.version.name} runs"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.target, images.pull, self.version)
        for node in (self.source, self.target):
            cluster.call(node, rsync.install_packages)
        trees = list(self.trees.values())
        incoming = cluster.call(self.target, store.open_incoming, self.version.name, trees, self.source)
        places = incoming.places(trees)
        self.incoming = incoming.id
        self.copiers = [Copier(path, self.source, self.target, places[tree.path]) for path, tree in self.trees.items()]
        for copier in self.copiers:
            copier.copy_live(cluster)


@dataclass
class Depart(Operation):
    """Stops the app on its source. `stopped_at`: the `time.monotonic` at which its downtime began."""

    app: str
    node: str
    target: str
    timeout: float
    stopped_at: float = field(default=0.0, init=False)

    def describe(self) -> list[str]:
        return [f"stop {self.app} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        self.stopped_at = time.monotonic()
        cluster.call(self.node, departure.begin, self.app, self.target)

    def undo(self, cluster: Cluster) -> str:
        Stay(self.app, self.node, self.timeout).run(cluster)
        return ""


@dataclass
class Stay(Operation):
    """Starts the app on the node that has its label, which it may have begun to leave."""

    app: str
    node: str
    timeout: float

    def describe(self) -> list[str]:
        return [f"run {self.app} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, departure.cancel, self.app)
        cluster.call(self.node, control.await_ready, self.app, self.timeout)
        cluster.say(f"{self.app} runs on {self.node}")


@dataclass
class Arrive(Operation):
    """Copies the last changes, compares the copy with the original, and has the target put it in place."""

    copy: CopyLive

    def describe(self) -> list[str]:
        return ["copy and verify the last changes", f"install the copy on {self.copy.target}"]

    def run(self, cluster: Cluster) -> None:
        copy = self.copy
        for copier in copy.copiers:
            copier.copy_final(cluster)
        options = release.ReleaseOptions(0, ASIDE, list(copy.trees.values()), copy.incoming, time.time())
        cluster.say(*cluster.call(copy.target, release.receive, copy.version, options))
        if not cluster.query(copy.source, departure.is_in_progress, copy.version.name):
            cause = f"{copy.source} has booted meanwhile, so the copy may be outdated"
            raise Refused("cannot_move", cause, "run the same command again")

    def undo(self, cluster: Cluster) -> str:
        # Without the label the target starts nothing, so a dead target must not keep the source from starting.
        with contextlib.suppress(Failure):
            self.retire(cluster)
        return ""

    def retire(self, cluster: Cluster) -> None:
        """Remove the app from the target, which keeps what the app has written there."""
        Retire(self.copy.version.name, self.copy.target, list(self.copy.trees.values())).run(cluster)


@dataclass
class StartOnTarget(Operation):
    """Starts the app, and waits until it is ready."""

    arrival: Arrive
    stop: Depart

    def describe(self) -> list[str]:
        return [f"start {self.stop.app} on {self.stop.target}, or on {self.stop.node} again if that fails"]

    def run(self, cluster: Cluster) -> None:
        stop = self.stop
        cluster.call(stop.target, control.await_ready, stop.app, stop.timeout)
        cluster.say(f"{stop.app} runs on {stop.target}, after {time.monotonic() - stop.stopped_at:.0f} s of downtime")

    def undo(self, cluster: Cluster) -> str:
        try:
            self.arrival.retire(cluster)
        except Failure as error:  # the target may still run the app, so the owner decides
            error.hint = f"to start it on its former node: rpiomega move {self.stop.app} --to {self.stop.node}"
            raise
        return ""


@dataclass
class Retire(Operation):
    """Removes the app from a node that does not have its label, and keeps its data there."""

    app: str
    node: str
    trees: list[Tree]

    def describe(self) -> list[str]:
        return [f"set {', '.join(tree.path for tree in self.trees)} aside on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        for line in cluster.call(self.node, departure.finish, self.app, self.trees):
            cluster.say(f"{self.node} has {line}")


@dataclass
class SaveNode(Operation):
    """Saves the record with the app's node, whose backups count from now on."""

    record: AppRecord

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        cluster.save_record(self.record.version.name, self.record)
        if self.record.node in cluster.site.backed_up:
            cluster.say("its backups stay available; `restore cluster` knows the new node after: rpiomega backup now")


@dataclass
class CheckUrls(Operation):
    """Waits until the app's URLs answer, unless the owner has stopped a service."""

    record: AppRecord

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        state = cluster.query(self.record.node, control.read_state, self.record.version.name)
        if not state or not state.is_stopped:
            endpoints.check_app(cluster, self.record)
