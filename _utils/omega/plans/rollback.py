"""
`history` and `rollback`: returns an app to an earlier version, with its current data or with that version's checkpoint.

A rollback is a release like an update: it saves the data first, and is undone if the version does not work.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from omega.apps.data import data_plans, store
from omega.apps.data.model import FAILED, UPDATE, Checkpoint, DataPlan
from omega.apps.images.images import ImageFacts
from omega.apps.model import image_names
from omega.apps.model.version import ONCE, AppVersion
from omega.apps.records import history
from omega.apps.records.history import HistoryEntry
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, preflight
from omega.plans import approval
from omega.plans.attempt import Attempt, add_data, describe_outcome
from omega.plans.base import Plan, Question
from omega.plans.cluster import Cluster
from omega.plans.deploy import describe_changes
from omega.plans.facts import plan_checkpoint, read_app_record, read_images, reconcile
from omega.plans.operations import RELEASE_INTERRUPTED, Release
from omega.system import rfc3339
from omega.system.errors import BadInput, Failure, Refused


@dataclass(frozen=True)
class ListedVersion(HistoryEntry):
    """
    An entry of `rpiomega history`.

    :param data_time: the Unix time of the checkpoint of its version, if there is one
    :param kept_data: where the node keeps what a failed version wrote, or ""
    """

    is_current: bool = False
    data_time: float | None = None
    kept_data: str = ""


def read_versions(cluster: Cluster, app: str) -> list[ListedVersion]:
    """Return an app's history, the oldest entry first, also while its node is down. Raise as `read_app_record`."""
    version_id = read_app_record(cluster, app).version.id
    entries = cluster.read_history(app)
    checkpoints = []
    try:
        node = cluster.placement.app_node(app)
        checkpoints = cluster.query(node, store.read_all, app)
        state = cluster.query(node, control.read_state, app)
        if state and not state.is_busy:
            version_id = state.version  # the node may have finished a release alone
            entries = history.settled(entries, version_id)
            # The node sets `deployed` once a version is ready.
            if entries and entries[-1].outcome == history.UNCONFIRMED and state.deployed >= entries[-1].time:
                entries = [*entries[:-1], replace(entries[-1], outcome=history.OK)]
    except Failure as error:
        cluster.warn(f"warning: cannot tell which data can be restored: {error}")

    current = [entry for entry in entries if entry.version == version_id and entry.outcome != history.FAILED][-1:]
    kept = {_release_of(item, entries): item.location for item in checkpoints if item.reason == FAILED}
    listed = []
    for entry in entries:
        checkpoint = _checkpoint_of(entry, entries, checkpoints)
        data_time = checkpoint.created if checkpoint else None
        kept_data = kept.get(entry.time, "")
        listed.append(
            ListedVersion(**vars(entry), is_current=entry in current, data_time=data_time, kept_data=kept_data)
        )
    return listed


def _release_of(checkpoint: Checkpoint, entries: list[HistoryEntry]) -> float:
    """Return `Checkpoint.release`, which the first release did not record."""
    if checkpoint.release or checkpoint.reason not in (UPDATE, FAILED):
        return checkpoint.release
    return history.release_at(entries, checkpoint.created)


def _checkpoint_of(
    entry: HistoryEntry, entries: list[HistoryEntry], checkpoints: list[Checkpoint]
) -> Checkpoint | None:
    """Return the data with which an entry has ended. Its version may have run at other times too, on other data."""
    if entry.outcome == history.FAILED:
        return None
    later = [other for other in entries if other.number > entry.number]
    successor = [other for other in later if other.outcome != history.FAILED][:1]
    releases = {other.time for other in successor or later}  # the current version has those of failed updates
    own = [item for item in checkpoints if _release_of(item, entries) in releases and item.version == entry.version]
    return next((item for item in reversed(own) if item.reason != FAILED), None)


@dataclass(frozen=True)
class RollbackRequest:
    """
    The options of a rollback. `timeout` and `with_backup` are those of `UpdateOptions`.

    :param version: the number of an entry, or the version of an image such as 1.25.4; "" for the previous version
    :param allow: permissions that the app may get back, or "all"
    """

    timeout: int
    version: str = ""
    with_data: bool = False
    with_backup: bool = True
    allow: Collection[str] = ()


@dataclass(frozen=True)
class RollbackFacts:
    """
    The facts of a rollback.

    :param target: the record of `entry`, for the app's current node
    :param checkpoint: the data to return to; None: the current data stays
    :param data_plan: how the node would save the current data
    :param questions: of `approval`
    """

    current: AppRecord
    target: AppRecord
    entry: HistoryEntry
    images: Mapping[str, ImageFacts]
    checkpoint: Checkpoint | None
    data_plan: DataPlan
    questions: Collection[Question] = ()


def gather_rollback(cluster: Cluster, app: str, request: RollbackRequest) -> RollbackFacts:
    """
    Return the facts, and pull the images. The current version need not work.

    :raises BadInput: there is no such app or version
    :raises Refused: ``no_node``, ``no_data``, ``cannot_roll_back``
    """
    recorded = read_app_record(cluster, app)
    node = cluster.placement.app_node(app)
    current = replace(reconcile(cluster, node, recorded), node=node)
    entries = history.settled(cluster.read_history(app), current.version.id)
    entry = choose_entry(entries, current.version, request.version)
    if entry.version == current.version.id and not request.with_data:
        raise BadInput(f"{app} already runs version {entry.number}", f"`rpiomega history {app}` lists the others")
    earlier = cluster.read_earlier_record(app, entry.version)
    if not earlier:
        raise BadInput(f"the master no longer has version {entry.number} of {app}", "deploy it from its project")

    checkpoint = _find_data(cluster, node, app, entry, entries) if request.with_data else None
    target = approval.earlier_record(cluster, earlier, current, request.timeout)
    admission = approval.admit(cluster, current, target, request.allow)
    version = admission.record.version
    _require_runnable(cluster, node, version)
    known = read_images(cluster, node, version, current.version)
    data_plan = DataPlan()
    if checkpoint:
        data_plan = cluster.query(node, data_plans.for_checkpoint, version, checkpoint.id)
    elif request.with_backup:
        data_plan = plan_checkpoint(cluster, node, version)
    return RollbackFacts(current, admission.record, entry, known, checkpoint, data_plan, admission.questions)


def choose_entry(entries: list[HistoryEntry], current: AppVersion, requested: str) -> HistoryEntry:
    """Return the entry for `RollbackRequest.version`. Raise BadInput."""
    ran = [entry for entry in history.settled(entries, current.id) if entry.outcome != history.FAILED]
    if not requested:
        matches = _predecessors(ran, current)
    elif requested.isdecimal():
        matches = [entry for entry in ran if entry.number == int(requested)]
    else:
        matches = [entry for entry in ran if any(text.endswith(f" {requested}") for text in entry.releases.values())]
    if not matches:
        which = f"version {requested}" if requested else "earlier version"
        hint = f"give a number from `rpiomega history {current.name}`"
        raise BadInput(f"{current.name} has no {which} that has worked", hint)
    return matches[-1]


def _predecessors(entries: list[HistoryEntry], current: AppVersion) -> list[HistoryEntry]:
    """Return the entries from before the current version was new, so that a second rollback goes further back."""
    arrivals = [
        index
        for index, entry in enumerate(entries)
        if entry.version == current.id and entry.origin not in (history.ROLLBACK, history.RESTORE)
    ]
    earlier = entries[: arrivals[-1]] if arrivals else entries
    return [entry for entry in earlier if entry.version != current.id and not _is_rejected(entry, current)]


def _is_rejected(entry: HistoryEntry, current: AppVersion) -> bool:
    return any(image_names.digest(image) in current.rejected for image in entry.images.values())


def _find_data(cluster: Cluster, node: str, app: str, entry: HistoryEntry, entries: list[HistoryEntry]) -> Checkpoint:
    checkpoint = _checkpoint_of(entry, entries, cluster.query(node, store.read_all, app))
    if checkpoint:
        return checkpoint
    hint = f"omit --with-data, or use a backup: rpiomega restore app {app} --at TIME"
    others = [name for name in cluster.site.addresses if name != node]
    for former, checkpoints in cluster.query_available(others, store.read_all, app).items():
        if _checkpoint_of(entry, entries, checkpoints):
            rollback = f"rpiomega rollback {app} {entry.number} --with-data"
            commands = [f"rpiomega move {app} --to {former}", rollback, f"rpiomega move {app} --to {node}"]
            hint = f"it is on {former}, so roll back there: {' && '.join(commands)}"
    raise Refused("no_data", f"{node} has no checkpoint of version {entry.number} of {app}", hint)


def _require_runnable(cluster: Cluster, node: str, version: AppVersion) -> None:
    """A release creates the directories that are absent, so data that a move has left behind would become empty."""
    report = cluster.query(node, preflight.inspect, version.without_settings())
    absent = [f"{path} is missing" for path in report.new_paths if path in version.data_paths()]
    problems = [*report.problems, *absent]
    if version.data_paths() and not report.has_data:
        problems.append("the app's data is missing")
    if problems:
        hint = f"copy that path back from the app's former node, or see `rpiomega kept ls {version.name}`"
        cause = f"that version cannot run on {node}: {'; '.join(problems)}"
        raise Refused("cannot_roll_back", cause, hint if absent else "")


def plan_rollback(facts: RollbackFacts, request: RollbackRequest) -> Plan:
    """Return the plan of a rollback."""
    plan = Plan([*facts.questions], notes=list(_notes(facts)), interrupt_hint=RELEASE_INTERRUPTED)
    source = facts.checkpoint.id if facts.checkpoint else ""
    release = Release(facts.target, facts.current, facts.current, "was rolled back", source=source, is_rollback=True)
    add_data(plan, release, facts.data_plan, request.with_backup)
    if facts.checkpoint:
        plan.notes.append(describe_outcome(release, facts.checkpoint.created))
    plan.operations.append(Attempt(release, history.ROLLBACK, facts.images))
    return plan


def _notes(facts: RollbackFacts) -> Iterator[str]:
    current = facts.current.version
    target = facts.target.version
    yield f"{target.name}: back to version {facts.entry.number} of {rfc3339.local(facts.entry.time)}"
    yield from describe_changes(current, target, facts.target.node, facts.images)
    if facts.checkpoint:
        return
    if current.data_paths():
        yield "note: it keeps the current data; if that version cannot read it, add --with-data"
    for path, file in target.files.items():
        if file.policy != ONCE and current.files.get(path, file) != file:
            yield f"warning: {path} keeps its current content; to roll that back too, deploy the earlier project"
