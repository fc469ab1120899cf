"""
`move`: copies an app's data to another node while the app runs, and stops the app only for the last changes.

The node label of the app's folder decides where the app runs, so moving it is the commit. The old data is kept. For a
replicated app, see `move_replica`.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from omega.apps import naming
from omega.apps.node import control, preflight, release
from omega.apps.node.images import images
from omega.apps.node.preflight import NodeReport
from omega.apps.node.transfer import directory, rsync
from omega.apps.node.transfer.directory import DirectoryState
from omega.apps.records.record_store import DeploymentRecord
from omega.apps.version import AppVersion
from omega.core import units
from omega.core.errors import BadInput, Failure, Refused
from omega.core.service_data import SHARED, within
from omega.plans import endpoints
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier
from omega.plans.facts import read_running_state
from omega.plans.move_replica import plan_replica_move
from omega.plans.operations import AssignNode


@dataclass(frozen=True)
class NodeFacts:
    """The source or the target of a move. `directories`: for each of `AppVersion.data_roots`."""

    name: str
    report: NodeReport
    directories: Mapping[str, DirectoryState]


@dataclass(frozen=True)
class MoveFacts:
    """
    The facts of a move.

    :param is_switched: an interrupted move has already given the label to the target
    :param is_stopped: the owner has stopped a service, so the URLs need not answer
    :param permissions: lines that say what the app may do on the target
    """

    record: DeploymentRecord
    source: NodeFacts
    target: NodeFacts
    is_switched: bool = False
    is_stopped: bool = False
    permissions: list[str] = field(default_factory=list)


def prepare(cluster: Cluster, app: str, target: str, timeout: float) -> Plan:
    """
    Gather the facts, and return the plan of a move. After an interrupted move, it is the rest of that move.

    :param timeout: seconds for the services to become ready
    :raises BadInput: there is no such app, or the target cannot take apps
    :raises Refused: ``cannot_move``, ``no_node``, ``other_version``
    """
    replicas = cluster.read_replicas()
    if app in replicas.apps:
        return plan_replica_move(cluster.site, cluster.placement, replicas, app, target, timeout)

    holder = cluster.placement.app_node(app)
    record = cluster.read_record(app)
    if not record:
        raise BadInput(f"the master has no record of {app}", "run `rpiomega deploy` in the project's folder")
    if record.app_version.replicate:
        raise Refused("cannot_move", f"{app} is replicated, but no manager reports its copies", "rpiomega status")
    if {holder, target} & set(cluster.site.remote) or not cluster.placement.node_id(target):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    if holder == record.node == target:
        return Plan(notes=[f"{app} is already on {target}"])
    return plan_move(_gather(cluster, record, holder, target), timeout)


def _gather(cluster: Cluster, record: DeploymentRecord, holder: str, target: str) -> MoveFacts:
    version = record.app_version
    state = read_running_state(cluster, holder, version)
    is_switched = holder == target
    return MoveFacts(
        record,
        source=_gather_node(cluster, record.node if is_switched else holder, version),
        target=_gather_node(cluster, target, with_host_disks(version)),
        is_switched=is_switched,
        is_stopped=state.is_stopped,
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
    return NodeFacts(node, report, directories)


def plan_move(facts: MoveFacts, timeout: float) -> Plan:
    """Return the plan for an app that is not replicated. Raise Refused (``cannot_move``) with all its problems."""
    source = facts.source.name
    target = facts.target.name
    version = replace(facts.record.app_version, disks=facts.target.report.disks)
    app = version.name
    record = replace(facts.record, node=target, version=version)
    plan = Plan(interrupt_hint=f"Run the same command again. If {app} is down meanwhile: rpiomega start {app}")

    if not facts.is_switched:
        if problems := [*_app_problems(facts), *_data_problems(facts), *_space_problems(facts)]:
            raise Refused("cannot_move", "; ".join(problems), "see `rpiomega help apps move-an-app`", app)
        for path, state in facts.source.directories.items():
            plan.notes.append(f"{path}: {units.size(state.size)}, {source} -> {target}")
        if facts.permissions:
            plan.notes += [f"its permissions on {target}:", *facts.permissions]

        copiers = [Copier(path, source, target) for path in version.data_roots()]
        stop = StopOnSource(app, source, timeout)
        plan.operations = [
            CopyLive(version, source, target, copiers),
            stop,
            CopyFinal(copiers),
            InstallOnTarget(version, source, target),
            AssignNode(app, target, former=source),
            StartOnTarget(app, target, timeout, stop),
        ]

    plan.follow_up.append(RetireSource(record, source))
    if not facts.is_stopped:
        plan.follow_up.append(CheckUrls(record))
    return plan


def _app_problems(facts: MoveFacts) -> Iterator[str]:
    """Yield what the app would lack on the target, and who would lack the app on the source."""
    version = facts.record.app_version
    yield from target_problems(version, facts.target.name, facts.target.report)
    for container in facts.source.report.dependents:
        yield f"container {container} on {facts.source.name} shares its data or network"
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
        is_reusable = copy.copied_from == facts.source.name and not copy.modified  # from an interrupted move
        if copy.has_data and not is_reusable:
            yield f"{target} already has other data in {path}: rename or remove it first"


def _space_problems(facts: MoveFacts) -> Iterator[str]:
    """Yield the disks of the target that have too little space for what they do not have yet."""
    needed: dict[str, int] = {}
    free: dict[str, int] = {}
    for path, original in facts.source.directories.items():
        copy = facts.target.directories[path]
        disk = facts.target.report.disks.get(path, "/")
        needed[disk] = needed.get(disk, rsync.RESERVE) + original.size - copy.staged - copy.size
        free.setdefault(disk, copy.free)
    for disk, size in needed.items():
        if free[disk] < size:
            yield f"{facts.target.name} has {units.size(free[disk])} free, but {units.size(size)} are needed in {disk}"


@dataclass
class CopyLive(Operation):
    """Does all that needs no downtime: pulls the images on the target, and copies the data of the running app."""

    version: AppVersion
    source: str
    target: str
    copiers: list[Copier]

    def describe(self) -> list[str]:
        return [f"pull the images on {self.target}, and copy the data while {self.version.name} runs"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.target, images.pull, self.version)
        for node in (self.source, self.target):
            cluster.call(node, rsync.install_packages)
        for copier in self.copiers:
            copier.copy_live(cluster)


@dataclass
class StopOnSource(Operation):
    """Stops the app. `stopped_at`: the `time.monotonic` at which its downtime began."""

    app: str
    node: str
    timeout: float
    stopped_at: float = field(default=0.0, init=False)

    def describe(self) -> list[str]:
        return [f"stop {self.app} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        self.stopped_at = time.monotonic()
        cluster.call(self.node, control.suspend, self.app)

    def undo(self, cluster: Cluster) -> str:
        cluster.call(self.node, control.resume, self.app, self.timeout)
        return f"{self.app} runs on {self.node} again"


@dataclass
class CopyFinal(Operation):
    """Copies the last changes, and compares the copy with the original."""

    copiers: list[Copier]

    def describe(self) -> list[str]:
        return ["copy and verify the last changes"]

    def run(self, cluster: Cluster) -> None:
        for copier in self.copiers:
            copier.copy_final(cluster)


@dataclass
class InstallOnTarget(Operation):
    """Puts the copied data and the version in place."""

    version: AppVersion
    source: str
    target: str

    def describe(self) -> list[str]:
        return [f"install the copy on {self.target}"]

    def run(self, cluster: Cluster) -> None:
        for path in self.version.data_roots():
            cluster.call(self.target, directory.install, path, self.source)
        cluster.call(self.target, release.install, self.version)

    def undo(self, cluster: Cluster) -> str:
        # Without the label the target starts nothing, so a dead target must not keep the source from starting.
        with contextlib.suppress(Failure):
            cluster.call(self.target, release.uninstall, self.version.name)
            for path in self.version.data_roots():
                cluster.call(self.target, directory.retire_copy, path)
        return ""


@dataclass
class StartOnTarget(Operation):
    """Starts the app, and waits until it is ready."""

    app: str
    node: str
    timeout: float
    stop: StopOnSource

    def describe(self) -> list[str]:
        return [f"start {self.app} on {self.node}, or on {self.stop.node} again if that fails"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, control.resume, self.app, self.timeout)
        downtime = time.monotonic() - self.stop.stopped_at
        cluster.say(f"{self.app} runs on {self.node}, after {downtime:.0f} s of downtime")

    def undo(self, cluster: Cluster) -> str:
        cluster.call(self.node, release.uninstall, self.app)
        return ""


@dataclass
class RetireSource(Operation):
    """Removes the app from its former node, renames its data there, and saves the record with the new node."""

    record: DeploymentRecord
    source: str

    def describe(self) -> list[str]:
        return [f"keep the old data on {self.source} under another name"]

    def run(self, cluster: Cluster) -> None:
        version = self.record.app_version
        target = self.record.node
        cluster.call(self.source, release.uninstall, version.name)
        for path in version.data_roots():
            kept = cluster.call(self.source, directory.retire, path)
            cluster.call(target, directory.finalize, path)
            if kept:
                cluster.say(f"{self.source} keeps the old data in {kept}")
        cluster.save_record(version.name, self.record)  # last: until then, the same command finishes this move
        if target in cluster.site.backed_up:
            cluster.say("its backups stay available; `restore cluster` knows the new node after: rpiomega backup now")


@dataclass
class CheckUrls(Operation):
    """Waits until the app's URLs answer."""

    record: DeploymentRecord

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        endpoints.check_app(cluster, self.record)
