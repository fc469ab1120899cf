"""
`update`: saves the data, and deploys the images that the tags of an app or stack name now. Needs no project folder.

A failed update of an app is rolled back by `operations.Release.undo` and `omega.apps.run.release`.
"""

from __future__ import annotations

import copy
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Generic, TypeVar

from omega.apps.data.model import DataPlan
from omega.apps.images import images, registry_errors
from omega.apps.images.images import ImageFacts
from omega.apps.model import image_names
from omega.apps.records import history
from omega.apps.records.record_store import AppRecord, DeploymentRecord, StackRecord
from omega.apps.run import control, release
from omega.plans import approval
from omega.plans.attempt import Attempt, add_data, data_path_questions
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.facts import (
    ResolvedImages,
    manager_logins,
    plan_checkpoint,
    read_images,
    read_running_state,
    read_stack_images,
    reconcile,
    resolve_images,
    with_declared_volumes,
    without_rejected,
)
from omega.plans.operations import RELEASE_INTERRUPTED, Release
from omega.plans.stack import deploy_stack
from omega.system import rfc3339
from omega.system.errors import Refused, steps

NodeBackup = Callable[[list[str]], dict[str, str]]
Record = TypeVar("Record", bound=DeploymentRecord, covariant=True)


@dataclass(frozen=True)
class UpdateOptions:
    """
    What the updates of one command share.

    :param timeout: seconds for the services to become ready
    :param with_backup: save the data first: an app's in a checkpoint, a stack's in a backup of its nodes
    :param new_data_path: accept an image that keeps its data under another path
    :param retry: also install the digests that the owner has rolled back
    :param origin: as in `history.HistoryEntry`
    """

    timeout: int
    with_backup: bool = True
    new_data_path: bool = False
    retry: bool = False
    origin: str = history.UPDATE


@dataclass(frozen=True)
class UpdateFacts(Generic[Record]):
    """
    The facts of one update.

    :param record: the master's record; for an app, with the node that has it now
    :param pins: as `record.images`, with the current digests
    :param now: the Unix time
    :param data_nodes: the nodes that have a stack's data
    :param back_up: backs up some `data_nodes` now, and returns {node: error} of the backups that have failed
    :param data_plan: how its node would save an app's data
    :param is_stopped: the owner has stopped a service
    :param images: the deployed ones and their successors
    :param unavailable: the errors of the images that their registries no longer offer
    :param has_new_logins: the logins in `record` are newer than those that the master and the node have stored
    :param has_rejected: a tag names an image that the owner has rolled back, which `pins` leaves out
    :param earlier_failure: the last attempt to start an app with the new images, if it failed
    :param questions: of `approval`
    """

    site: SiteFacts
    name: str
    record: Record
    pins: Mapping[str, str]
    now: float
    data_nodes: Collection[str] = ()
    back_up: NodeBackup | None = None
    data_plan: DataPlan = field(default_factory=DataPlan)
    is_stopped: bool = False
    images: Mapping[str, ImageFacts] = field(default_factory=dict)
    unavailable: Collection[Refused] = ()
    has_new_logins: bool = False
    has_rejected: bool = False
    earlier_failure: history.HistoryEntry | None = None
    questions: Collection[Question] = ()

    @property
    def newer(self) -> dict[str, str]:
        """{deployed image: its successor}, both with their digests."""
        deployed = self.record.images
        return {deployed[image]: pin for image, pin in self.pins.items() if pin != deployed[image]}

    @property
    def changes(self) -> list[str]:
        """A line such as "nginx 1.25.4 -> 1.25.5" for each of `newer`."""
        return images.describe_changes(self.newer, self.images)


def gather_app(cluster: Cluster, name: str, record: AppRecord, options: UpdateOptions) -> UpdateFacts[AppRecord]:
    """Return the facts for an app. Raise Failure if its node, its data or a registry is unavailable."""
    return prepare_update(cluster, find_update(cluster, name, record, options), options)


def find_update(cluster: Cluster, name: str, record: AppRecord, options: UpdateOptions) -> UpdateFacts[AppRecord]:
    """Return those facts for an app that need no pull."""
    node = cluster.placement.app_node(name)
    record = reconcile(cluster, node, record)
    stored = record.version
    state = read_running_state(cluster, node, stored)
    if state.phase:
        hint = f"wait for it (`rpiomega logs {name}`), or give it up: rpiomega rollback {name} --with-data"
        raise Refused("busy", f"the last update of {name} has not finished", hint)

    version = replace(stored, logins=stored.logins | manager_logins(cluster, stored.logins))
    record = replace(record, node=node, version=version)
    offered = _current_pins(cluster, node, record)
    resolved = offered if options.retry else without_rejected(cluster, offered, record)
    return UpdateFacts(
        cluster.site,
        name,
        record,
        pins=resolved.pins,
        now=time.time(),
        is_stopped=state.is_stopped,
        unavailable=list(resolved.errors.values()),
        has_new_logins=version.logins != stored.logins,
        has_rejected=resolved.pins != offered.pins,
    )


def prepare_update(cluster: Cluster, facts: UpdateFacts[AppRecord], options: UpdateOptions) -> UpdateFacts[AppRecord]:
    """Pull the images that `find_update` has found, and return the complete facts. The app keeps running."""
    if not facts.newer or facts.is_stopped:
        return facts
    node = facts.record.node
    old = facts.record.version
    # A release creates the directories that are absent, so lost data would become empty data.
    cluster.query(node, control.check_requirements, facts.name)
    new = old.with_successors(facts.newer)
    earlier_failure = history.failure_of(cluster.read_history(facts.name), new.images)
    facts = replace(facts, images=read_images(cluster, node, new, old), earlier_failure=earlier_failure)
    admission = approval.admit(cluster, facts.record, _updated_app(facts, facts.record, options.timeout))
    facts = replace(facts, questions=admission.questions)
    if not options.with_backup:
        return facts
    # After the pull, because a local checkpoint must fit beside the new images.
    return replace(facts, data_plan=plan_checkpoint(cluster, node, new))


def gather_stack(
    cluster: Cluster, name: str, record: StackRecord, data_nodes: Collection[str], back_up: NodeBackup
) -> UpdateFacts[StackRecord]:
    """Return the facts for a stack. Raise Refused, with a kind of `registry_errors`."""
    resolved = _current_pins(cluster, cluster.manager, record)
    unavailable = list(resolved.errors.values())
    facts = UpdateFacts(cluster.site, name, record, resolved.pins, time.time(), data_nodes, unavailable=unavailable)
    return replace(facts, back_up=back_up, images=read_stack_images(cluster, facts.newer))


def _current_pins(cluster: Cluster, node: str, record: DeploymentRecord) -> ResolvedImages:
    """Return the current digests, and the errors of withdrawn images. Raise any other error of a registry."""
    if isinstance(record, AppRecord):
        version = record.version
        resolved = resolve_images(cluster, node, record.images, version.logins, version.images_with_platform)
    else:  # Swarm chooses nodes that can run an image
        resolved = resolve_images(cluster, node, record.images, {}, any_platform=record.images)
    # An image that was deployed without a digest is one that no registry has.
    errors = {image: error for image, error in resolved.errors.items() if record.images[image] != image}
    for error in errors.values():
        # This image may have a successor too, and services that are released together must be updated together.
        if error.kind not in registry_errors.NOT_OFFERED:
            raise error
    return ResolvedImages({image: pin for image, pin in resolved.pins.items() if image not in errors}, errors)


def plan_update(facts: UpdateFacts[DeploymentRecord], options: UpdateOptions) -> Plan:
    """Return the plan of an update. It deploys nothing if no tag has moved, or if a service is stopped."""
    name = facts.name
    old = facts.record
    plan = Plan(needs_confirmation=False, interrupt_hint=RELEASE_INTERRUPTED)
    if facts.unavailable:
        plan.follow_up.append(ReportUnavailable(list(facts.unavailable)))
    if facts.has_new_logins and isinstance(old, AppRecord):
        plan.operations.append(StoreLogins(old))
    copied = [service for service, entry in old.services.items() if image_names.is_imported(entry["image"])]
    for service in copied:
        plan.notes.append(f"{name}: skipping {service}, whose image was copied (`rpiomega help import images`)")
    if not facts.newer:
        is_held_back = facts.unavailable or facts.has_rejected or copied
        plan.notes.append(f"{name}: no other image to install" if is_held_back else f"{name}: up to date")
        return plan
    plan.notes += [f"{name}: {change}" for change in facts.changes]
    if facts.is_stopped:
        plan.notes.append(f"{name}: skipped, because a service is stopped")
        return plan
    if failure := facts.earlier_failure:
        plan.notes.append(f"warning: this update failed on {rfc3339.local(failure.time)}: rpiomega history {name}")

    plan.operations += facts.questions
    plan.operations += _label_questions(facts)
    if isinstance(old, AppRecord):
        _add_release(plan, facts, old, options)
    else:
        _add_deployment(plan, facts, old, options)
    return plan


def _add_release(plan: Plan, facts: UpdateFacts[DeploymentRecord], old: AppRecord, options: UpdateOptions) -> None:
    new = _updated_app(facts, old, options.timeout)
    if not options.new_data_path:
        plan.operations += data_path_questions(old, new, facts.images)
    unattended = options.origin == history.AUTOMATIC
    start = Release(new, deployed=old, fallback=old, outcome="was updated", unattended=unattended)
    add_data(plan, start, facts.data_plan, options.with_backup)
    plan.operations.append(Attempt(start, options.origin, facts.images))


def _add_deployment(plan: Plan, facts: UpdateFacts[DeploymentRecord], old: StackRecord, options: UpdateOptions) -> None:
    compose = copy.deepcopy(old.compose)
    for service in compose["services"].values():
        service["image"] = facts.newer.get(service["image"], service["image"])
    pins = {**old.images, **facts.pins}
    new = replace(old, created=facts.now, timeout=options.timeout, images=pins, compose=compose)
    if not options.new_data_path:
        plan.operations += data_path_questions(old, new, facts.images)
    _add_backup(plan, facts, options.with_backup)
    plan.operations.append(DeployStack(facts.name, new))


def _label_questions(facts: UpdateFacts[DeploymentRecord]) -> list[Question]:
    """Return a question for each new image that adds, changes or drops one of the `ImageFacts.control_labels`."""
    questions = []
    for old, new in facts.newer.items():
        if new not in facts.images:  # only in a dry run, or for a stack
            continue
        before = facts.images[old].control_labels if old in facts.images else {}
        if keys := sorted({key for key, _ in before.items() ^ facts.images[new].control_labels.items()}):
            statement = f"the new {new.partition('@')[0]} changes labels that control the cluster: {', '.join(keys)}"
            hint = "see `rpiomega help security updates`; to accept them, use a terminal, or `rpiomega deploy --pull`"
            questions.append(Question("image_labels", statement, hint))
    return questions


def _updated_app(facts: UpdateFacts[DeploymentRecord], old: AppRecord, timeout: int) -> AppRecord:
    version = with_declared_volumes(old.version.with_successors(facts.newer), facts.images, old.version)
    version = version.rejecting(old.version.rejected)
    return replace(old, created=facts.now, timeout=timeout, images={**old.images, **facts.pins}, version=version)


def _add_backup(plan: Plan, facts: UpdateFacts[DeploymentRecord], with_backup: bool) -> None:
    """Add the backup of a stack's nodes to a plan, and a question if one of them has no backups."""
    nodes = set(facts.data_nodes)
    if nodes and not with_backup:
        plan.notes.append("warning: updating without a backup")
        return
    if unsaved := sorted(nodes.difference(facts.site.backed_up)):
        statement = f"the data of {facts.name} on {', '.join(unsaved)} has no backup, and a failure could damage it"
        hint = "see `rpiomega help backup`; to go on anyway, add --no-backup"
        plan.operations.append(Question("no_backup", statement, hint))
    if backed_up := sorted(nodes.intersection(facts.site.backed_up)):
        assert facts.back_up
        plan.operations.append(BackUp(backed_up, facts.back_up))


@dataclass
class ReportUnavailable(Operation):
    """Fails after the other images were updated, so that a scheduled update does not hide an abandoned image."""

    errors: list[Refused]

    def describe(self) -> list[str]:
        return [f"keep the deployed {error}" for error in self.errors]

    def run(self, cluster: Cluster) -> None:
        cause = "; ".join(error.message for error in self.errors)
        hint = steps((error.hint for error in self.errors), "rpiomega update --dry-run")
        raise Refused(self.errors[0].kind, cause, hint)


@dataclass
class StoreLogins(Operation):
    """Saves the renewed registry logins of an app's record, for its node's later pulls and update checks."""

    record: AppRecord

    def describe(self) -> list[str]:
        return [f"send the renewed registry login to {self.record.node}"]

    def run(self, cluster: Cluster) -> None:
        version = self.record.version
        cluster.call(self.record.node, release.store_logins, version.name, version.logins)
        cluster.save_record(version.name, self.record)


@dataclass
class BackUp(Operation):
    """Backs up the nodes of a stack, which keeps running."""

    nodes: list[str]
    back_up: NodeBackup
    _finished: float = field(default=0.0, init=False)

    def describe(self) -> list[str]:
        return [f"back up {', '.join(self.nodes)}"]

    def run(self, cluster: Cluster) -> None:
        if errors := self.back_up(self.nodes):
            cause = "; ".join(f"the backup of {node} failed: {error}" for node, error in errors.items())
            raise Refused("no_backup", cause, "fix that, or add --no-backup")
        self._finished = time.time() + 1  # --at takes whole seconds

    def undo(self, cluster: Cluster) -> str:
        """Only name the restore: it would lose the writes since the backup, so the owner decides."""
        if not self._finished:
            return ""
        at = datetime.fromtimestamp(self._finished).astimezone().isoformat(" ", "seconds")
        command = f"rpiomega restore volume VOLUME --force --at '{at}'"
        return f"if the new version has damaged the data, this returns to the backup, without later writes: {command}"


@dataclass
class DeployStack(Operation):
    """Deploys the record of a stack. The manager's transaction rolls it back (`omega.stacks.deployed`)."""

    name: str
    record: StackRecord

    def describe(self) -> list[str]:
        return [f"update the services of {self.name}, and return to the previous version if that fails"]

    def run(self, cluster: Cluster) -> None:
        deploy_stack(cluster, self.name, self.record)
