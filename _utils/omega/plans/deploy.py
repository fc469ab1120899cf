"""`deploy` of an app: chooses its node, sends its files, and makes a version the running one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from omega.apps.data import libraries, storage
from omega.apps.data.model import DataPlan
from omega.apps.images import image_versions, images
from omega.apps.images.images import ImageFacts
from omega.apps.model import groups, image_names, memory, naming, ownership
from omega.apps.model.memory import MemoryDemand
from omega.apps.model.version import AppVersion
from omega.apps.records import history, placement_history, record_store, supervisor_service
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, listing, replicas
from omega.apps.run.placement import Placement
from omega.apps.run.preflight import NodeReport
from omega.plans.attempt import Attempt, add_data, data_path_questions
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.facts import plan_checkpoint
from omega.plans.operations import RELEASE_INTERRUPTED, AssignNode, NameSearch, Release
from omega.repository import backup_disk, backup_requests
from omega.repository.backup_requests import BackupRequest
from omega.system import layout, units
from omega.system.errors import Failure, Refused
from omega.system.service_data import SHARED, within


@dataclass(frozen=True)
class DeployFacts:
    """
    The facts of a deployment.

    :param record: the new record, with its node
    :param previous: the master's record
    :param report: of the record's node
    :param sources: {path on the node: the file, directory or content} of all the project's files
    :param started: the `time.monotonic` at which the command began
    :param upload: sends (node, app, some `sources`) to the app's `naming.incoming_of`; required with `sources`
    :param images: of the new version, and those that they replace
    :param new_data_path: like `retry` and `with_backup`, as in `UpdateOptions`
    :param data_plan: of `with_data_plan`
    :param removed: the record of a removed app of this name, whose data the node still has
    :param was_elsewhere: a removed app of this name was on another node
    :param is_imported: an import has started the app. It has accepted writes, so a failure undoes nothing
    """

    site: SiteFacts
    placement: Placement
    record: AppRecord
    previous: AppRecord | None
    report: NodeReport
    sources: Mapping[str, Path | bytes] = field(default_factory=dict, repr=False)
    started: float | None = None
    upload: Callable[[str, str, Mapping[str, Path | bytes]], object] | None = None
    name_search: NameSearch | None = None
    images: Mapping[str, ImageFacts] = field(default_factory=dict)
    new_data_path: bool = False
    retry: bool = False
    with_backup: bool = True
    data_plan: DataPlan = field(default_factory=DataPlan)
    removed: AppRecord | None = None
    was_elsewhere: bool = False
    is_imported: bool = False

    @property
    def is_update(self) -> bool:
        """Whether a service changes. A new variable or file may start a migration of the data, like a new image."""
        return self.previous is not None and self.previous.services != self.record.services

    @property
    def deployed(self) -> AppRecord | None:
        """The `previous` record, if the swarm has its supervisor."""
        return self.previous if self.record.version.name in self.placement.apps else None

    @property
    def files_to_send(self) -> dict[str, Path | bytes]:
        """The `sources` that the node needs."""
        return {path: source for path, source in self.sources.items() if path in self.report.files_to_send}

    @property
    def changes(self) -> list[str]:
        """The result of `describe_changes`."""
        old = self.previous.version if self.previous else None
        return list(describe_changes(old, self.record.version, self.record.node, self.images))

    @property
    def is_up_to_date(self) -> bool:
        """Whether the node already has this version with its files, and the swarm has its routes."""
        if not self.deployed or not supervisor_service.is_same(self.deployed, self.record):
            return False
        return self.report.installed == self.record.version.id and not self.files_to_send and not self.changes


def with_known_uses(version: AppVersion, old: AppVersion | None) -> AppVersion:
    """Return a version with the `uses` of its labels, and of `old`."""
    uses = (old.uses if old else {}) | ownership.labelled_uses(version)
    uses = {path: use for path, use in uses.items() if use != SHARED or version.paths().get(path) == SHARED}
    return replace(version, uses=uses)


def paths_without_use(version: AppVersion) -> list[str]:
    """Return the host paths of which a version does not know whether they are libraries."""
    folder = naming.folder_of(version.name)
    return [path for path in version.data_paths() if path not in version.uses and not within(path, folder)]


def guess_libraries(cluster: Cluster, node: str, version: AppVersion) -> dict[str, bool]:
    """Return `libraries.suggest` for the `paths_without_use`, from their content on a node."""
    paths = paths_without_use(version)
    return cluster.query(node, libraries.suggest, version.without_settings(), paths) if paths else {}


def ask_uses(cluster: Cluster, version: AppVersion, paths: Sequence[str], guesses: Mapping[str, bool]) -> AppVersion:
    """Return a version that knows which of these paths are libraries. `guesses`: of `guess_libraries`."""
    uses = dict(version.uses)
    for path in paths:
        question = f"Is {path} a library, such as photos or films, which a rollback or a restore must not rewind?"
        if path in guesses and cluster.ask(question, guesses[path]):
            uses[path] = ownership.LIBRARY
            cluster.say(f"{path} is a library: no rollback or restore rewinds it (`rpiomega help data libraries`)")
        else:
            uses[path] = ownership.OWN if guesses.get(path, True) else libraries.UNDECIDED
            cluster.say(f"{path} is the app's data: rollbacks and restores include it (`rpiomega help data libraries`)")
    return replace(version, uses=uses)


def with_data_plan(cluster: Cluster, facts: DeployFacts) -> DeployFacts:
    """Return the facts with the node's way to save the data, if the deployment is an update."""
    if not facts.is_update or not facts.with_backup:
        return facts
    return replace(facts, data_plan=plan_checkpoint(cluster, facts.record.node, facts.record.version))


def read_removed(cluster: Cluster, node: str, app: str, report: NodeReport) -> AppRecord | None:
    """Return the record of the version that wrote the data which `rm` has kept on a node, if there is any."""
    if not report.has_data:
        return None
    return cluster.read_earlier_record(app, cluster.query(node, storage.last_writer, app))


def with_removed(cluster: Cluster, facts: DeployFacts) -> DeployFacts:
    """Return the facts with what is known of a removed app of this name. The tags of its images may have moved."""
    if facts.previous:
        return facts
    version = facts.record.version
    node = facts.record.node
    path = record_store.placement_history_path(layout.SECRETS, version.name)
    assignments = cluster.query(cluster.site.master, placement_history.read, path)
    facts = replace(facts, was_elsewhere=any(assignment.node != node for assignment in assignments))
    removed = read_removed(cluster, node, version.name, facts.report)
    if not removed:
        return facts
    replaced = images.successors(removed.services, version.services)
    known = cluster.query(node, images.inspect, list(replaced), version.logins)
    return replace(facts, removed=removed, images={**known, **facts.images})


def plan_deploy(facts: DeployFacts) -> Plan:
    """Return the plan of a deployment. One without changes still starts the services and requests their URLs."""
    version = facts.record.version
    app = version.name
    node = facts.record.node
    old = facts.previous.version if facts.previous else None
    plan = Plan(notes=facts.changes, needs_confirmation=False, interrupt_hint=RELEASE_INTERRUPTED)

    sources = facts.files_to_send
    is_up_to_date = facts.is_up_to_date
    release = Release(facts.record, facts.deployed, facts.previous, "is up to date", may_retry=True)
    release.name_search = facts.name_search
    if not is_up_to_date:
        release = replace(release, outcome="was deployed", has_upload=bool(sources), started=facts.started)

    plan.operations += _questions(facts)
    if facts.is_update:
        add_data(plan, release, facts.data_plan, facts.with_backup)
    if node not in facts.site.remote and facts.placement.holder(app) != node:
        plan.operations.append(AssignNode(app, node))
    if sources:
        assert facts.upload
        plan.operations.append(Upload(app, node, sources, facts.upload))
    plan.operations.append(release if is_up_to_date else Attempt(release, history.DEPLOY, facts.images))

    if new := _new_volumes(old, version):
        request = BackupRequest(app, version.backed_up_volumes(), new, facts.was_elsewhere)
        plan.follow_up.append(RequestBackup(node, request))
    if version.replicate:
        plan.follow_up.append(CopyToStandby(app, node, version.replicate))
    if paths := _new_data(old, version):
        volumes = [naming.folder_of(app), *version.paths(), *sorted(version.names("volumes"))]
        plan.follow_up.append(ReportBackup(node, paths, volumes))
    plan.follow_up.append(RequireAcceptance(release, only_warns=facts.is_imported))
    if facts.is_imported:
        return replace(plan, operations=[], follow_up=[*plan.operations, *plan.follow_up], notes=[])
    return plan


def _questions(facts: DeployFacts) -> Iterator[Question]:
    previous = facts.previous or facts.removed
    if not previous:
        return
    for image in facts.record.version.images:
        if image_names.digest(image) in previous.version.rejected and not facts.retry:
            name = image_versions.describe(image, images.version_of(image, facts.images))
            hint = "change the project; or to install it again, add --retry"
            yield Question("rolled_back", f"the project would install {name}, which you have rolled back", hint)
    if not facts.new_data_path:
        yield from data_path_questions(previous, facts.record, facts.images)


def describe_changes(
    old: AppVersion | None, new: AppVersion, node: str, known: Mapping[str, ImageFacts]
) -> Iterator[str]:
    """Yield a line for each change, with the keys of a service but not their values, which may be secret."""
    old = old or AppVersion({"name": new.name, "services": {}})
    for path in old.data_paths():
        if not any(within(path, mounted) for mounted in new.paths()):
            yield f"warning: no service will see the data in {node}:{path}, which is kept"
    if new.replicate != old.replicate:
        yield f"~ replication: {new.replicate or 'off'}"
    if new.address != old.address:
        yield f"~ address: {new.address or 'off'}"

    for name in sorted(old.services.keys() | new.services.keys()):
        before = old.services.get(name)
        after = new.services.get(name)
        if before is None:
            yield f"+ service {name}"
        elif after is None:
            yield f"- service {name}"
        elif before != after:
            keys = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
            yield f"~ service {name}: {', '.join(sorted(keys - {'labels'})) or 'files or labels'}"
    for change in images.describe_changes(images.successors(old.services, new.services), known):
        yield f"~ image {change}"
    yield from _describe_jobs(old, new)


def _describe_jobs(old: AppVersion, new: AppVersion) -> Iterator[str]:
    for name in sorted(old.jobs.keys() - new.jobs.keys()):
        yield f"- job {name}"
    for name, job in sorted(new.jobs.items()):
        if job != old.jobs.get(name):
            yield f"{'~' if name in old.jobs else '+'} job {name}: {', '.join(job.schedules) or 'no schedule'}"


def _new_volumes(old: AppVersion | None, new: AppVersion) -> list[str]:
    known = old.backed_up_volumes() if old else []
    return [name for name in new.backed_up_volumes() if name not in known]


def _new_data(old: AppVersion | None, new: AppVersion) -> list[str]:
    if not new.data_paths():
        return []
    known = old.data_roots() if old else []
    return [path for path in new.data_roots() if path not in known]


# -- the node ----------------------------------------------------------------------------------------------


def candidate_nodes(site: SiteFacts, placement: Placement, version: AppVersion, requested: str) -> list[str]:
    """
    Return the nodes among which `best_node` chooses.

    :param requested: the owner's choice, or ""
    :raises Refused: ``no_node``
    """
    app = version.name
    node = placement.holder(app)
    if placement.is_data_missing(app):
        hint = f"rpiomega restore app {app}; or to start empty: rpiomega rm {app} --volumes"
        raise Refused("no_node", f"the data of {app} is missing on {node}", hint)
    if node and requested not in ("", node):
        hint = f"rpiomega move {app} --to {requested}"
        raise Refused("no_node", f"{app} belongs on {node}, which has its data", hint)

    node = node or requested
    if node:
        eligible = [node]
    elif version.replicate:
        eligible = list(site.managers)
    else:
        eligible = [name for name in site.addresses if name not in site.remote]
    candidates = [name for name in eligible if placement.node_id(name)]
    if not candidates:
        raise Refused("no_node", f"{node or 'each node'} is down or in maintenance", "rpiomega status")
    return candidates


def choose_node(
    site: SiteFacts,
    placement: Placement,
    records: Mapping[str, AppRecord],
    version: AppVersion,
    requested: str,
    reports: dict[str, NodeReport],
) -> tuple[str, list[str]]:
    """
    Return the node of an app, and the warnings about it. Raise Refused (``no_node``).

    :param records: the master's, of all apps
    :param reports: of the `candidate_nodes`
    """
    app = version.name
    old = records[app].version if app in records else None
    neighbours = find_neighbours(site, placement, version, records)
    if not requested and not placement.holder(app):
        reports = beside_neighbours(app, neighbours, reports)
    demand = MemoryDemand.of(version, placement, records)
    node = best_node(site, placement, reports, demand)
    warnings = check_neighbours(app, old, node, neighbours)
    if not old or demand.app > memory.needed_by(old):
        warnings += demand.warnings(node, reports[node].memory)
    return node, warnings


@dataclass(frozen=True)
class Neighbour:
    """
    A deployed app with which an app belongs together.

    :param tie: as `groups.tie`
    :param is_required: it is more than a path, so the owner cannot choose another node
    :param has_same_address: the two cannot even start on different nodes
    """

    version: AppVersion
    node: str
    tie: str
    is_required: bool
    has_same_address: bool

    def __str__(self) -> str:
        return f"{self.tie} with {self.version.name} on {self.node}"


def find_neighbours(
    site: SiteFacts, placement: Placement, version: AppVersion, others: Mapping[str, AppRecord]
) -> list[Neighbour]:
    """Return the apps among the master's records that are tied to a version. A remote node's paths tie nothing."""
    found = []
    for name, record in sorted(others.items()):
        node = placement.holder(name) or record.node
        tie = groups.tie(version, record.version)
        is_required = bool(groups.docker_tie(version, record.version))
        if name != version.name and tie and (is_required or node not in site.remote):
            found.append(
                Neighbour(record.version, node, tie, is_required, groups.share_address(version, record.version))
            )
    return found


def beside_neighbours(
    app: str, neighbours: Sequence[Neighbour], reports: dict[str, NodeReport]
) -> dict[str, NodeReport]:
    """
    Narrow the candidates for a new app to the node of its neighbours, if it has any.

    :raises Refused: ``no_node``: they are on several nodes, away from the app's own data, or on no candidate
    """
    if not neighbours:
        return reports
    first = neighbours[0]
    for node, report in reports.items():
        if report.has_data and node != first.node and not reports.get(first.node, NodeReport()).has_data:
            hint = f"rpiomega move {first.version.name} --to {node}; or choose a node with --node"
            raise Refused("no_node", f"{node} has data of {app}, but it shares {first}", hint)
    for other in neighbours:
        if other.node != first.node:
            hint = f"first: rpiomega move {other.version.name} --to {first.node}"
            if not (first.is_required and other.is_required):
                hint += "; or choose a node with --node"
            raise Refused("no_node", f"{app} shares {first}, and {other}", hint)
    if first.node not in reports:
        cause = f"{app} shares {first}, which is down, in maintenance, remote, or no manager for a replicated app"
        raise Refused("no_node", cause, "see `rpiomega status`, or choose a node with --node")
    return {first.node: reports[first.node]}


def check_neighbours(app: str, old: AppVersion | None, node: str, neighbours: Sequence[Neighbour]) -> list[str]:
    """
    Return warnings about the neighbours that an app on this node would lack, now or after a failover.

    :param old: the deployed version, whose ties never block a deployment
    :raises Refused: ``no_node``: a neighbour that is required is on another node
    """
    warnings = []
    for neighbour in neighbours:
        name = neighbour.version.name
        if neighbour.node == node:
            if neighbour.version.replicate:
                warnings.append(f"warning: {app} shares {neighbour}, and stays behind when {name} fails over")
            continue
        cause = f"{app} on {node} cannot share {neighbour}"
        hint = f"rpiomega move {name} --to {node}"
        is_tied = groups.share_address if neighbour.has_same_address else groups.docker_tie
        if neighbour.is_required and not (old and is_tied(old, neighbour.version)):
            raise Refused("no_node", cause, f"first: {hint}; or run {app} on {neighbour.node}")
        effect = f"only one node can hold it; {hint}" if neighbour.has_same_address else "each node has its own"
        warnings.append(f"warning: {cause}: {effect}")
    return warnings


@dataclass(frozen=True, order=True)
class _Rank:
    """How badly a node suits a new app; the first field that differs decides."""

    has_problems: bool
    is_too_small: bool  # its memory, even without other apps
    shortfall: int  # bytes; if all nodes are too small, the largest wins
    is_full: bool  # its other apps leave too little memory
    apps: int
    negated_memory: int
    negated_free_gib: int  # rounded, so that a dry run chooses the same node as the deployment


def best_node(site: SiteFacts, placement: Placement, reports: Mapping[str, NodeReport], demand: MemoryDemand) -> str:
    """
    Return the node that has the app's data, then the things that it uses, then the lowest `_Rank`.

    :raises Refused: ``no_node``: several nodes have the data, or only the report of a worker speaks for that worker
    """
    claims = {name: (report.has_data, len(report.found)) for name, report in reports.items()}
    best = sorted(name for name, claim in claims.items() if claim == max(claims.values()))
    with_data = sorted(name for name, report in reports.items() if report.has_data)
    if len(with_data) > 1:
        raise Refused("no_node", f"{' and '.join(with_data)} have data of this app", "choose one with --node")
    # A worker could attract the app's secrets with a false report.
    if len(best) < len(reports) and not set(best) & set(site.managers):
        cause = f"the worker {best[0]} reports that it has data or devices of this app"
        raise Refused("no_node", cause, f"if that is right, add --node {best[0]}")

    holders = [placement.holder(app) for app in placement.apps]

    largest_manager = max((report.memory for name, report in reports.items() if name in site.managers), default=0)

    def rank(name: str) -> _Rank:
        report = reports[name]
        size = memory.nominal(report.memory)
        is_large_enough = memory.SYSTEM + demand.app <= report.memory
        # A worker that claims endless memory would otherwise get every app once the managers are full.
        credible_memory = min(report.memory, largest_manager)
        return _Rank(
            has_problems=bool(report.problems),
            is_too_small=not is_large_enough,
            shortfall=0 if is_large_enough else memory.SYSTEM + demand.app - size,
            is_full=demand.app > demand.available(name, credible_memory),
            apps=holders.count(name),
            negated_memory=-size,
            negated_free_gib=-(report.free // 2**30),
        )

    return min(best, key=rank)


# -- operations --------------------------------------------------------------------------------------------


@dataclass
class Upload(Operation):
    """Sends files of the project to the node, where `Release` installs them."""

    app: str
    node: str
    sources: Mapping[str, Path | bytes] = field(repr=False)
    upload: Callable[[str, str, Mapping[str, Path | bytes]], object]

    def describe(self) -> list[str]:
        prefix = naming.folder_of(self.app) + "/"
        names = [
            source.name if isinstance(source, Path) else path.removeprefix(prefix)
            for path, source in self.sources.items()
        ]
        return [f"send to {self.node}: {', '.join(names)}"]

    def run(self, cluster: Cluster) -> None:
        self.upload(self.node, self.app, self.sources)


@dataclass
class RequireAcceptance(Operation):
    """Fails the command, or `only_warns`, if the app rejects the requests at one of its names. It keeps running."""

    release: Release
    only_warns: bool

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        try:
            self.release.urls.require_acceptance(self.release.urls.routes)
        except Refused as error:
            if not self.only_warns:
                raise
            cluster.warn(f"warning: {error}")


@dataclass
class CopyToStandby(Operation):
    """Waits until the standby has the data of a replicated app, and could run it."""

    app: str
    node: str
    mode: str

    def describe(self) -> list[str]:
        return [f"copy {self.app} to its standby"]

    def run(self, cluster: Cluster) -> None:
        cluster.say(f"copying {self.app} to its standby")
        try:
            standby = cluster.call(self.node, control.call_replica, self.app, "copy", {})
        except Failure as error:
            if absent := self._absent_standby(cluster):  # as after a failover, for which the deployment is not to blame
                cause = f"its standby {absent} is down; see `rpiomega status`"
                cluster.warn(f"warning: {self.app} cannot fail over at present: {cause}")
                return
            error.add_note(f"{self.app} runs, but cannot fail over until this is solved; its node keeps trying")
            raise
        how = "takes over" if self.mode == replicas.AUTO else "takes over with `rpiomega move`"
        cluster.say(f"{standby} has a copy, and {how} if {self.node} fails")

    def _absent_standby(self, cluster: Cluster) -> str:
        """Return the app's standby if the swarm lists it as down, or ""."""
        down = [node for node in cluster.site.managers if cluster.placement.is_down(node)]
        if not down:
            return ""
        pool = cluster.query(self.node, listing.read_pool) or replicas.PoolState()
        standby = pool.apps.get(self.app, replicas.ReplicaState()).standby
        return standby if standby in down else ""


@dataclass
class RequestBackup(Operation):
    """Asks a node for the first backup of new data, and does not wait for it."""

    node: str
    request: BackupRequest

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        if self.node not in cluster.site.backed_up:
            return
        try:
            cluster.call(self.node, backup_requests.add, self.request)
        except Failure as error:  # the deployment itself has succeeded
            cluster.warn(f"warning: {self.request.name} has no backup until tonight, or `rpiomega backup now`: {error}")


@dataclass
class ReportBackup(Operation):
    """Says how large the new `paths` of a node are, and how its backups treat these `volumes` and bind mounts."""

    node: str
    paths: list[str]
    volumes: list[str]

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        if self.node not in cluster.site.backed_up:
            hint = "cloud nodes have none" if cluster.site.backed_up else backup_disk.SETUP_HINT
            cluster.user.say_once(f"note: the data on {self.node} has no backup: {hint}")
            return
        for path, size in cluster.query(self.node, storage.measure, self.paths).items():
            amount = "too large to measure quickly" if size == storage.UNKNOWN_SIZE else units.size(size)
            cluster.say(f"data: {path} on {self.node}, {amount}")
        try:
            cluster.say(*cluster.describe_backup(self.node, self.volumes))
        except Failure as error:  # the deployment itself has succeeded
            cluster.warn(f"warning: cannot tell how {self.node} backs up this data: {error}")
        cluster.user.say_once("note: to exclude a path from the backup, see `rpiomega help apps backups`")
