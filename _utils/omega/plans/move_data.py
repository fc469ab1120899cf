"""Plans the move of apps that are not replicated: their data is copied while they run, and they stop for the rest."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from omega.apps.data import data_plans, store
from omega.apps.data.model import INCOMING
from omega.apps.migrate import directory, rsync
from omega.apps.migrate.directory import DirectoryState
from omega.apps.model import groups
from omega.apps.model.trees import Tree, covered, outermost
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import preflight
from omega.apps.run.preflight import NodeReport
from omega.plans.base import Plan
from omega.plans.cluster import Cluster
from omega.plans.move_operations import (
    Arrive,
    CheckUrls,
    CopyLive,
    Depart,
    Reassign,
    Retire,
    SaveNode,
    StartOnTarget,
)
from omega.system import layout, units
from omega.system.errors import Refused
from omega.system.service_data import SHARED, within

GUIDE = "see `rpiomega help apps move-an-app`"


@dataclass(frozen=True)
class NodeFacts:
    """
    The source or the target of a move.

    :param directories: for each of the app's `directories_of`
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


def directories_of(versions: Sequence[AppVersion]) -> dict[str, list[str]]:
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


def gather_move(cluster: Cluster, records: list[AppRecord], holder: str, target: str) -> list[MoveFacts]:
    """Return the facts of a group, from the records of the versions that run on `holder`."""
    versions = [record.version for record in records]
    group = [version.name for version in versions]
    directories = directories_of(versions)
    facts = []
    for record in records:
        version = record.version
        paths = directories[version.name]
        on_source = _gather_node(cluster, holder, version, paths, group)
        on_target = _gather_node(cluster, target, _as_in_group(with_host_disks(version), versions), paths, group)
        facts.append(MoveFacts(record, on_source, on_target, cluster.describe_permissions(record, target)))
    return facts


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
    shared = cluster.query(node, data_plans.for_arrival, version.without_settings(), group).untouched
    former = cluster.query(node, data_plans.for_departure, version.name, group).trees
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
    arriving = list(directories_of(versions))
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
    for app, roots in reversed(directories_of(versions).items()):
        if path := _nested_path(by_name[app], later):
            yield f"{app} writes {path}, in the directory of an app that writes in one of its own: mount the outer one"
        later += roots


def target_problems(version: AppVersion, node: str, report: NodeReport, copied: Sequence[str] = ()) -> Iterator[str]:
    """Yield what an app would lack on another node, besides its data and the directories `copied`."""
    for problem in report.problems:
        yield f"{node}: {problem}"
    # Only a deployment renames or adopts volumes. Otherwise Docker would mount the old ones, with their old data.
    if report.adopted or (report.has_original and not version.is_beside_original):
        hint = "remove them first: see `rpiomega help import delete-the-originals`"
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
            if original.obstacle:
                yield f"{facts.source.name}: {original.obstacle}"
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
