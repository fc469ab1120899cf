"""
`move`: copies the data of an app's group to another node while the apps run, and stops them only for the last changes.

The node label of an app's folder decides where the app runs, so moving the first label is the commit. The labels of a
group are never on two nodes: see `Reassign`. Both nodes journal their part, and the old data is kept. For a replicated
app, see `move_replica`.
"""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from omega.apps.data import proposals, store
from omega.apps.data.model import ASIDE, INCOMING
from omega.apps.images import images
from omega.apps.migrate import departure, directory, rsync
from omega.apps.migrate.directory import DirectoryState
from omega.apps.model import groups
from omega.apps.model.state import AppState
from omega.apps.model.trees import Tree, covered, outermost
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, journal, preflight, release
from omega.apps.run.preflight import NodeReport
from omega.plans import endpoints
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier, stop_when_little_is_left
from omega.plans.facts import read_running_state, reconcile
from omega.plans.move_replica import plan_replica_move
from omega.plans.operations import AssignNode
from omega.system import layout, units
from omega.system.errors import BadInput, Failure, Refused
from omega.system.service_data import SHARED, within

GUIDE = "see `rpiomega help app-rules moves`"


@dataclass(frozen=True)
class NodeFacts:
    """
    The source or the target of a move.

    :param directories: for each of the app's `_directories`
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
    The facts of one app of a move.

    :param permissions: lines that say what the app may do on the target
    """

    record: AppRecord
    source: NodeFacts
    target: NodeFacts
    permissions: list[str] = field(default_factory=list)


@contextlib.contextmanager
def lock(cluster: Cluster, app: str, timeout: float) -> Iterator[set[str]]:
    """Hold `Cluster.lock` for all apps that may move with an app, and yield them. Raise as that does."""
    names = _tied_apps(cluster, app)
    with contextlib.ExitStack() as stack:
        for name in sorted(names):  # in one order, so that two commands never wait for each other
            stack.enter_context(cluster.lock(name, timeout))
        if not _tied_apps(cluster, app) <= names:
            raise Refused("locked", f"another app has just joined {app}", "run the same command again")
        yield names


def _tied_apps(cluster: Cluster, app: str) -> set[str]:
    versions = [record.version for record in cluster.read_app_records().values()]
    return {app, *(version.name for version in groups.group_of(app, versions))}


def prepare(cluster: Cluster, app: str, target: str, timeout: float) -> Plan:
    """
    Gather the facts, and return the plan that moves an app's group. It also finishes or undoes an interrupted move.

    The caller holds `lock`.

    :param timeout: seconds for the services of each app to become ready
    :raises BadInput: there is no such app, or the target cannot take apps
    :raises Refused: ``cannot_move``, ``no_node``, ``other_version``
    """
    replicas = cluster.read_replicas()
    if app in replicas.apps:
        return plan_replica_move(cluster.site, cluster.placement, replicas, app, target, timeout)

    if app not in cluster.placement.apps:
        cluster.placement.app_node(app)  # raises
    records = cluster.read_app_records()
    if app not in records:
        hint = f"run `rpiomega deploy` in the project's folder; after an interrupted `rm`, first: rpiomega rm {app}"
        raise BadInput(f"the master has no record of {app}", hint)
    if records[app].version.replicate:
        raise Refused("cannot_move", f"{app} is replicated, but no manager reports its copies", "rpiomega status")
    if {records[app].node, target} & set(cluster.site.remote) or not cluster.placement.node_id(target):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")

    holder = _find_holder(cluster, app, records)
    group = _find_group(cluster, app, holder, records)
    leaving_target = [record for record in group if _is_leaving(cluster, target, record.version.name)]
    if leaving_target and holder == target:
        return _plan_return(cluster, group, holder, target, timeout)
    absent = [name for name in _names(group) if not _state_if_up(cluster, holder, name)]
    if leaving_target and absent:
        plan = _plan_return(cluster, leaving_target, holder, target, timeout)
        plan.notes += _check_staying(app, set(_names(group)) - set(_names(leaving_target)), holder, target)
        return plan
    if cluster.placement.has_label(app):
        cluster.placement.app_node(app)  # raises if that is unavailable
    elif not cluster.placement.node_id(holder):
        raise Refused("no_node", f"{app} is on no node that is in service", "rpiomega status")
    if absent:  # as after an interrupted rollback of a move
        former = records[absent[0]].node
        hint = "rpiomega status" if former == holder else f"first: rpiomega move {absent[0]} --to {former}"
        raise Refused("cannot_move", f"{holder} does not have {absent[0]}", hint)
    if holder == target:
        return _plan_completion(cluster, group, target, timeout)

    plan = plan_move(_gather(cluster, group, holder, target), timeout)
    plan.operations[:0] = _completion_so_far(cluster, group, holder)
    return plan


def _names(group: Sequence[AppRecord]) -> list[str]:
    return [record.version.name for record in group]


def _label_holder(cluster: Cluster, app: str) -> str:
    return cluster.placement.holder(app) if cluster.placement.has_label(app) else ""


def _find_holder(cluster: Cluster, app: str, records: Mapping[str, AppRecord]) -> str:
    """Return the node whose data of an app counts, or "". An app that a move has left unlabelled follows its group."""
    if holder := _label_holder(cluster, app):
        return holder
    source = records[app].node
    companions = groups.group_of(app, [record.version for record in records.values() if record.node == source])
    holders = {_label_holder(cluster, version.name) for version in companions} - {"", source}
    if holders:  # the move was committed
        return min(holders)
    return source if _is_leaving(cluster, source, app) else ""


def _find_group(cluster: Cluster, app: str, holder: str, records: Mapping[str, AppRecord]) -> list[AppRecord]:
    """Return the apps that move with an app, in the order of their start. Raise Refused if one is replicated."""
    beside = []
    for name, record in records.items():
        is_at_home = name in cluster.placement.apps and record.node not in cluster.site.remote
        if is_at_home and _label_holder(cluster, name) in (holder, ""):
            beside.append(record.version)
    group = groups.group_of(app, beside)
    for version in group:
        if version.replicate:
            cause = f"{app} belongs together with {version.name}, which is replicated, and moves only alone"
            raise Refused("cannot_move", cause, f"first deploy {version.name} with --replicate off")
    return [records[version.name] for version in group]


def _read_state(cluster: Cluster, node: str, app: str) -> AppState | None:
    state = cluster.query(node, control.read_state, app)
    if state and state.phase in journal.RENAMING and not cluster.dry_run:
        cluster.call(node, release.settle, app)
        return cluster.query(node, control.read_state, app)
    return state


def _state_if_up(cluster: Cluster, node: str, app: str) -> AppState | None:
    is_up = node in cluster.site.addresses and not cluster.placement.is_down(node)
    return _read_state(cluster, node, app) if is_up else None


def _is_leaving(cluster: Cluster, node: str, app: str) -> bool:
    state = _state_if_up(cluster, node, app)
    return bool(state and state.moving_to)


def _plan_return(cluster: Cluster, group: list[AppRecord], holder: str, source: str, timeout: float) -> Plan:
    """Return the plan that undoes an interrupted move: the apps start on the data that their source still has."""
    apps = _names(group)
    records = [_record_on(cluster, record, source) for record in group]
    plan = Plan([AssignNode(app, source) for app in apps] if holder == source else [Reassign(apps, source)])
    plan.operations.append(Stay(apps, source, timeout))
    for app in apps:
        plan.notes.append(f"{app} starts on {source} again, with its data from the moment when the move stopped it")
    if cluster.placement.is_down(holder):
        plan.notes.append(f"what it has written on {holder} since stays there; `rpiomega status` names it later")
        plan.notes.append(f"if {holder} is only cut off, switch it off: it runs the app until it reaches a manager")
    plan.follow_up = [SaveNode(records), *_former_copies(cluster, group, source), *map(CheckUrls, records)]
    return plan


def _check_staying(app: str, staying: set[str], holder: str, source: str) -> list[str]:
    """Return a warning for each app of a group that its source has set aside already. Raise Refused if `app` is one."""
    if app in staying:
        hint = f"when {holder} is back, run the same command again; or: rpiomega restore app {app} --node {source}"
        raise Refused("cannot_move", f"{app} cannot return: it is on {holder}, and {source} no longer has it", hint)
    return [f"warning: {name} stays on {holder}, so {app} lacks it and the paths it writes" for name in sorted(staying)]


def _plan_completion(cluster: Cluster, group: list[AppRecord], node: str, timeout: float) -> Plan:
    """Return the plan for apps that are on the node already. An interrupted command may have left them on others."""
    apps = _names(group)
    former = _former_copies(cluster, group, node)
    if not former and all(record.node == node for record in group):
        return Plan(notes=[f"{app} is already on {node}" for app in apps])
    if app := next(filter(cluster.placement.is_data_missing, apps), ""):
        raise Refused("cannot_move", f"the data of {app} is missing on {node}", f"rpiomega restore app {app}")
    records = [_record_on(cluster, reconcile(cluster, node, record), node) for record in group]
    operations = [*(AssignNode(app, node) for app in apps), Stay(apps, node, timeout)]
    return Plan(operations, [SaveNode(records), *former, *map(CheckUrls, records)])


def _completion_so_far(cluster: Cluster, group: list[AppRecord], holder: str) -> Iterator[Operation]:
    """Yield the labels and records that an interrupted move has left out. `_find_holder` needs them after the next."""
    for app in _names(group):
        if not cluster.placement.has_label(app):
            yield AssignNode(app, holder)
    for record in group:
        if record.node != holder:
            yield SaveNode([_record_on(cluster, reconcile(cluster, holder, record), holder)])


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


def _former_copies(cluster: Cluster, group: list[AppRecord], holder: str) -> list[Operation]:
    others = [node for node in cluster.site.addresses if node != holder and cluster.placement.is_up(node)]
    operations: list[Operation] = []
    for app in reversed(_directories([record.version for record in group])):
        found = cluster.query_all(others, proposals.for_departure, app, _names(group))
        operations += [Retire(app, node, proposal.trees) for node, proposal in sorted(found.items()) if proposal.trees]
    return operations


def _directories(versions: Sequence[AppVersion]) -> dict[str, list[str]]:
    """
    Return {app: the directories that it takes along}, so that each is copied once, in the order of the apps' arrival.

    A node renames no directory in which another installed app has a path. So the app with the outer directory arrives
    first, and leaves last. If there is no such order, `_app_problems` says so.
    """
    pending = outermost(root for version in versions for root in version.data_roots())
    waiting = list(versions)
    taken = {}
    while waiting:
        ready = [version for version in waiting if not _nested_path(version, pending)]
        version = (ready or waiting)[0]
        waiting.remove(version)
        taken[version.name] = [root for root in version.data_roots() if root in pending]
        pending = [root for root in pending if root not in taken[version.name]]
    return taken


def _nested_path(version: AppVersion, roots: Sequence[str]) -> str:
    """Return a path that an app writes inside one of these directories, unless that is its own; or ""."""
    foreign = set(roots) - set(version.data_roots())
    for path, use in version.paths().items():
        if use != "read-only" and any(path != root and within(path, root) for root in foreign):
            return path
    return ""


def _gather(cluster: Cluster, group: list[AppRecord], holder: str, target: str) -> list[MoveFacts]:
    records = [_running_record(cluster, record, holder) for record in group]
    versions = [record.version for record in records]
    directories = _directories(versions)
    facts = []
    for record in records:
        version = record.version
        paths = directories[version.name]
        on_source = _gather_node(cluster, holder, version, paths, _names(group))
        on_target = _gather_node(
            cluster, target, _as_in_group(with_host_disks(version), versions), paths, _names(group)
        )
        facts.append(MoveFacts(record, on_source, on_target, cluster.describe_permissions(record, target)))
    return facts


def _running_record(cluster: Cluster, record: AppRecord, holder: str) -> AppRecord:
    """Return the record of the version that a node has. Raise Refused if a release is changing the app."""
    app = record.version.name
    if _is_leaving(cluster, holder, app):
        return record
    record = reconcile(cluster, holder, record)
    if read_running_state(cluster, holder, record.version).phase:
        raise Refused("busy", f"the last update of {app} has not finished", f"wait for it: rpiomega logs {app}")
    return record


def with_host_disks(version: AppVersion) -> AppVersion:
    """Return a version for another node, which needs the disks of the host paths, but may keep the folder anywhere."""
    disks = {path: disk for path, disk in version.disks.items() if not within(path, layout.APP_DATA)}
    return replace(version, disks=disks)


def _as_in_group(version: AppVersion, group: Sequence[AppVersion]) -> AppVersion:
    """Return a version for the preflight, in which the networks and volumes that its group brings are not external."""
    brought = {
        "networks": {name for member in group for name in groups.defined(member, "networks")},
        "volumes": {volume["name"] for member in group for volume in member.own_volumes()},
    }
    compose = dict(version.compose)
    for section, names in brought.items():
        compose[section] = dict(compose[section])
        for key, entry in version.compose[section].items():
            if entry.get("external") and entry["name"] in names:
                compose[section][key] = {"name": entry["name"]}
    return replace(version, compose=compose)


def _gather_node(cluster: Cluster, node: str, version: AppVersion, paths: list[str], group: list[str]) -> NodeFacts:
    report = cluster.query(node, preflight.inspect, version.without_settings())
    # Not a `query`, whose timeout is too short for a large directory.
    directories = {path: cluster.call(node, directory.read_state, path) for path in paths}
    shared = cluster.query(node, proposals.for_arrival, version.without_settings(), group).left
    former = cluster.query(node, proposals.for_departure, version.name, group).trees
    staged = {}
    for checkpoint in cluster.query(node, store.read_all, version.name):
        for path, state in directories.items():
            if checkpoint.reason == INCOMING and state.real in checkpoint.folders:
                staged[path] = cluster.call(node, directory.read_state, checkpoint.place_of(state.real)).size
    return NodeFacts(node, report, directories, shared, former, staged)


def plan_move(group: Sequence[MoveFacts], timeout: float) -> Plan:
    """
    Return the plan for apps that are not replicated.

    :param group: in the order of their start
    :raises Refused: ``cannot_move``, with all problems
    """
    source = group[0].source.name
    target = group[0].target.name
    by_app = {facts.record.version.name: facts for facts in group}
    apps = list(by_app)
    versions = [facts.record.version for facts in group]
    if problems := [*_app_problems(group), *_data_problems(group), *_space_problems(group)]:
        raise Refused("cannot_move", "; ".join(dict.fromkeys(problems)), GUIDE, ", ".join(apps))

    records = {}
    for app, facts in by_app.items():
        version = replace(facts.record.version, disks=facts.target.report.disks)
        records[app] = replace(facts.record, node=target, version=version)
    arriving = list(_directories(versions))
    copies = []
    for app in arriving:
        trees = {path: Tree(state.real) for path, state in by_app[app].target.directories.items()}
        copies.append(CopyLive(records[app].version, source, target, trees))
    stop = Depart(apps, source, target, timeout, copies)
    arrivals = [Arrive(copy) for copy in copies]

    plan = Plan(notes=list(_describe(group)))
    plan.interrupt_hint = f"Run the same command again; or to give up: rpiomega move {apps[0]} --to {source}"
    for app in reversed(arriving):
        if former := by_app[app].target.former:
            plan.operations.append(Retire(app, target, former))
    plan.operations += [*copies, stop, *arrivals, Reassign(apps, target, source), StartOnTarget(arrivals, stop)]
    plan.follow_up.append(SaveNode(list(records.values())))
    plan.follow_up += [Retire(app, source, by_app[app].source.former) for app in reversed(arriving)]
    plan.follow_up += map(CheckUrls, records.values())
    return plan


def _describe(group: Sequence[MoveFacts]) -> Iterator[str]:
    versions = [facts.record.version for facts in group]
    named: set[str] = set()
    for first, second in itertools.combinations(versions, 2):
        tie = groups.tie(first, second)
        if tie and not {first.name, second.name} <= named:
            named |= {first.name, second.name}
            yield f"note: {first.name} and {second.name} share {tie}, and move together"
    for facts in group:
        target = facts.target.name
        for path, state in facts.source.directories.items():
            yield f"{path}: {units.size(state.size)}, {facts.source.name} -> {target}"
        if facts.permissions:
            yield f"the permissions of {facts.record.version.name} on {target}:"
            yield from facts.permissions


def _app_problems(group: Sequence[MoveFacts]) -> Iterator[str]:
    """Yield what the apps would lack on the target, and who would lack them on the source."""
    versions = [facts.record.version for facts in group]
    copied = [root for version in versions for root in version.data_roots()]
    for facts in group:
        version = facts.record.version
        yield from target_problems(version, facts.target.name, facts.target.report, copied)
        for container in facts.source.report.dependents:
            if not any(groups.has_container(member, container) for member in versions):
                yield f"container {container} on {facts.source.name} shares its data or network"
        for node in (facts.source, facts.target):
            for path, reason in node.shared.items():
                yield f"{path} on {node.name} is not the app's alone: {reason}"
        for volume in _as_in_group(version, versions).external("volumes"):
            yield f"its external volume {volume} would stay behind"
        for network in sorted(set(facts.source.report.special_networks).intersection(facts.target.report.new_networks)):
            yield f"{facts.target.name} does not have the network {network}, which is no bridge: create it there"

    by_name = {version.name: version for version in versions}
    later: list[str] = []
    for app, roots in reversed(_directories(versions).items()):
        if path := _nested_path(by_name[app], later):
            yield f"{app} writes {path}, in the directory of an app that writes in one of its own: mount the outer one"
        later += roots


def target_problems(version: AppVersion, node: str, report: NodeReport, copied: Sequence[str] = ()) -> Iterator[str]:
    """Yield what an app would lack on another node, besides its data and the directories `copied`."""
    for problem in report.problems:
        yield f"{node}: {problem}"
    # Only a deployment renames or adopts volumes. Otherwise Docker would mount the old ones, with their old data.
    if report.adopted or (report.has_original and not version.is_beside_original):
        hint = "once you no longer need them, run `docker compose down --volumes` in their folder"
        yield f"{node} has containers or volumes of {version.name} from plain Compose: {hint}"
    for path in report.new_paths:
        is_copied = any(within(path, root) for root in (*version.data_roots(), *copied))
        if version.paths().get(path) in ("read-only", SHARED) and not is_copied:
            yield f"{node} does not have {path}"


def _data_problems(group: Sequence[MoveFacts]) -> Iterator[str]:
    """Yield why the data cannot be copied."""
    former = [tree for facts in group for tree in facts.target.former]
    for facts in group:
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
            if copy.has_data and not covered(copy.real, former):
                yield f"{target} already has other data in {path}: rename or remove it first"


def _space_problems(group: Sequence[MoveFacts]) -> Iterator[str]:
    """Yield the disks of the target that have too little space for what they do not have yet."""
    needed: dict[str, int] = {}
    free: dict[str, int] = {}
    for facts in group:
        for path, original in facts.source.directories.items():
            disk = facts.target.report.disks.get(path, "/")
            needed[disk] = needed.get(disk, rsync.RESERVE) + original.size - facts.target.staged.get(path, 0)
            free.setdefault(disk, facts.target.directories[path].free)
    target = group[0].target.name
    for disk, size in needed.items():
        if free[disk] < size:
            yield f"{target} has {units.size(free[disk])} free, but {units.size(size)} are needed in {disk}"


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
    """Stops the apps on their source. `stopped_at`: the `time.monotonic` at which their downtime began."""

    apps: list[str]
    node: str
    target: str
    timeout: float
    copies: list[CopyLive]
    stopped_at: float = field(default=0.0, init=False)
    keeps_app_down = True

    def describe(self) -> list[str]:
        return [f"stop {', '.join(self.apps)} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        copiers = [copier for copy in self.copies for copier in copy.copiers]
        stop_when_little_is_left(cluster, copiers, lambda: self._stop(cluster), lambda: self.undo(cluster))

    def _stop(self, cluster: Cluster) -> None:
        self.stopped_at = time.monotonic()
        for app in reversed(self.apps):
            cluster.call(self.node, departure.begin, app, self.target)

    def undo(self, cluster: Cluster) -> str:
        if self.stopped_at:
            Stay(self.apps, self.node, self.timeout).run(cluster)
        return ""


@dataclass
class Stay(Operation):
    """Starts apps on the node that has their labels, which they may have begun to leave."""

    apps: list[str]
    node: str
    timeout: float

    def describe(self) -> list[str]:
        return [f"run {', '.join(self.apps)} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        failures = []
        for app in self.apps:
            try:
                cluster.call(self.node, departure.cancel, app)
                cluster.call(self.node, control.await_ready, app, self.timeout)
                cluster.say(f"{app} runs on {self.node}")
            except Failure as error:  # one broken app must not keep the others down
                failures.append(error)
        if failures:
            raise failures[0]


@dataclass
class Reassign(Operation):
    """
    Moves the labels of a group to a node. `former`: their holder now.

    All others lose their labels before the first app gets its new one. Otherwise a boot of the source could start an
    app there, and two nodes would write to their copies of a shared path.
    """

    apps: list[str]
    node: str
    former: str = ""
    keeps_app_down = True

    def describe(self) -> list[str]:
        return [f"assign {app} to {self.node}" for app in self.apps]

    def run(self, cluster: Cluster) -> None:
        for app in self.apps[1:]:
            AssignNode(app, "").run(cluster)
        for app in self.apps:
            AssignNode(app, self.node).run(cluster)

    def undo(self, cluster: Cluster) -> str:
        if self.former:
            Reassign(self.apps, self.former).run(cluster)
        return ""


@dataclass
class Arrive(Operation):
    """Copies the last changes, compares the copy with the original, and has the target put it in place."""

    copy: CopyLive
    keeps_app_down = True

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
    """Starts the apps, and waits until they are ready."""

    arrivals: list[Arrive]
    stop: Depart

    def describe(self) -> list[str]:
        stop = self.stop
        return [f"start {', '.join(stop.apps)} on {stop.target}, or on {stop.node} again if that fails"]

    def run(self, cluster: Cluster) -> None:
        stop = self.stop
        for app in stop.apps:
            cluster.call(stop.target, control.await_ready, app, stop.timeout)
            cluster.say(f"{app} runs on {stop.target}, ready {time.monotonic() - stop.stopped_at:.0f} s after its stop")

    def undo(self, cluster: Cluster) -> str:
        try:
            for arrival in reversed(self.arrivals):
                arrival.retire(cluster)
        except Failure as error:  # the target may still run an app, so the owner decides
            error.hint = f"to start it on its former node: rpiomega move {self.stop.apps[0]} --to {self.stop.node}"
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
    """Saves the records with the apps' node, whose backups count from now on."""

    records: list[AppRecord]

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        for record in self.records:
            cluster.save_record(record.version.name, record)
        if self.records[0].node in cluster.site.backed_up:
            cluster.say("next: rpiomega backup now, so that the backups record the move; the earlier ones stay valid")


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
