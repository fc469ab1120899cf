"""
`update`: backs up, then deploys the images that the tags of an app or stack name now. It needs no project folder.

A failed update of an app is rolled back by `operations.Release.undo` and `omega.apps.release`.
"""

from __future__ import annotations

import copy
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime

from omega.apps import control, release
from omega.apps.cluster import Cluster, SiteFacts
from omega.apps.images import ImageFacts
from omega.apps.plans.base import Operation, Plan
from omega.apps.plans.facts import (
    ResolvedImages,
    manager_logins,
    read_images,
    read_running_state,
    resolve_images,
    with_declared_volumes,
)
from omega.apps.plans.operations import RELEASE_INTERRUPTED, Release
from omega.apps.record_store import DeploymentRecord
from omega.core import registry_errors
from omega.core.errors import Refused, steps


@dataclass(frozen=True)
class UpdateOptions:
    """
    What the updates of one command share.

    :param timeout: seconds for the services to become ready
    :param backups: {node: a Unix time after the backup that this command has created}. `BackUp` adds to it
    """

    timeout: int
    with_backup: bool = True
    backups: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True)
class UpdateFacts:
    """
    The facts of one update.

    :param record: the master's record; for an app, with the node that has it now
    :param pins: as `record.images`, with the current digests
    :param data_nodes: the nodes that have its data
    :param now: the Unix time
    :param is_stopped: the owner has stopped a service
    :param images: of an app's new version
    :param unavailable: the errors of the images that their registries no longer offer
    :param has_new_logins: the logins in `record` are newer than those that the master and the node have stored
    """

    site: SiteFacts
    name: str
    record: DeploymentRecord
    pins: Mapping[str, str]
    data_nodes: Collection[str]
    now: float
    is_stopped: bool = False
    images: Mapping[str, ImageFacts] = field(default_factory=dict)
    unavailable: Collection[Refused] = ()
    has_new_logins: bool = False

    @property
    def newer(self) -> dict[str, str]:
        """{deployed image: its successor}, both with their digests."""
        deployed = self.record.images
        return {deployed[image]: pin for image, pin in self.pins.items() if pin != deployed[image]}


def gather_app(cluster: Cluster, name: str, record: DeploymentRecord) -> UpdateFacts:
    """Return the facts for an app. Raise Failure if its node, its data or a registry is unavailable."""
    stored = record.app_version
    node = cluster.placement.app_node(name)
    state = read_running_state(cluster, node, stored)
    version = replace(stored, logins=stored.logins | manager_logins(cluster, stored.logins))
    resolved = _current_pins(cluster, node, replace(record, version=version))
    facts = UpdateFacts(
        cluster.site,
        name,
        replace(record, node=node, version=version),
        pins=resolved.pins,
        data_nodes=[node] if version.data_paths() else [],
        now=time.time(),
        is_stopped=state.is_stopped,
        unavailable=list(resolved.errors.values()),
        has_new_logins=version.logins != stored.logins,
    )
    if not facts.newer or facts.is_stopped:
        return facts
    # A release creates the directories that are absent, so lost data would become empty data.
    cluster.query(node, control.check_requirements, name)
    return replace(facts, images=read_images(cluster, node, version.with_successors(facts.newer)))


def gather_stack(cluster: Cluster, name: str, record: DeploymentRecord, data_nodes: Collection[str]) -> UpdateFacts:
    """Return the facts for a stack. Raise Refused, with a kind of `registry_errors`."""
    resolved = _current_pins(cluster, cluster.manager, record)
    unavailable = list(resolved.errors.values())
    return UpdateFacts(cluster.site, name, record, resolved.pins, data_nodes, time.time(), unavailable=unavailable)


def _current_pins(cluster: Cluster, node: str, record: DeploymentRecord) -> ResolvedImages:
    """Return the current digests, and the errors of withdrawn images. Raise any other error of a registry."""
    if version := record.version:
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


def plan_update(facts: UpdateFacts, options: UpdateOptions) -> Plan:
    """Return the plan of an update. It deploys nothing if no tag has moved, or if a service is stopped."""
    name = facts.name
    old = facts.record
    plan = Plan(interrupt_hint=RELEASE_INTERRUPTED)
    if facts.unavailable:
        plan.follow_up.append(ReportUnavailable(list(facts.unavailable)))
    if facts.has_new_logins:
        plan.operations.append(StoreLogins(old))
    if not facts.newer:
        plan.notes.append(f"{name}: no newer image is available" if facts.unavailable else f"{name}: up to date")
        return plan
    for before, after in facts.newer.items():
        plan.notes.append(f"{name}: {_short(before)} -> {_short(after)}")
    if facts.is_stopped:
        plan.notes.append(f"{name}: skipped, because a service is stopped")
        return plan

    if facts.data_nodes:
        if options.with_backup and set(facts.data_nodes) <= set(facts.site.backed_up):
            plan.operations.append(BackUp(sorted(facts.data_nodes), _restore_command(name, old), options.backups))
        else:
            plan.notes.append("warning: updating without a backup")

    new = replace(old, created=facts.now, timeout=options.timeout, images={**old.images, **facts.pins})
    if old.version:
        version = with_declared_volumes(old.version.with_successors(facts.newer), facts.images, old.version)
        new = replace(new, version=version)
        kind = "pool" if version.replicate else ""
        plan.operations.append(Release(new, deployed=old, fallback=old, outcome="was updated", checkpoint=kind))
    else:
        compose = copy.deepcopy(old.compose)
        for service in compose["services"].values():
            service["image"] = facts.newer.get(service["image"], service["image"])
        plan.operations.append(DeployStack(name, replace(new, compose=compose)))
    return plan


def _restore_command(name: str, record: DeploymentRecord) -> str:
    if not record.version:
        return "rpiomega restore volume VOLUME --force"
    if record.version.replicate:  # its rollback includes the data
        return ""
    return f"rpiomega restore app {name}"


def _short(image: str) -> str:
    """Return an image with the beginning of its digest."""
    name, _, digest = image.partition("@sha256:")
    return f"{name}@{digest[:12]}" if digest else name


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

    record: DeploymentRecord

    def describe(self) -> list[str]:
        return [f"send the renewed registry login to {self.record.node}"]

    def run(self, cluster: Cluster) -> None:
        version = self.record.app_version
        cluster.call(self.record.node, release.store_logins, version.name, version.logins)
        cluster.save_record(version.name, self.record)


@dataclass
class BackUp(Operation):
    """
    Backs up those of the nodes that this command has not backed up yet.

    :param restore_command: with ``--at``, it returns to this backup; "" if that is not needed
    :param backups: `UpdateOptions.backups`
    """

    nodes: list[str]
    restore_command: str
    backups: dict[str, float]

    def describe(self) -> list[str]:
        return [f"back up {', '.join(self.nodes)}"]

    def run(self, cluster: Cluster) -> None:
        pending = self._pending()
        if not pending:
            return
        if errors := cluster.back_up(pending):
            cause = "; ".join(f"the backup of {node} failed: {error}" for node, error in errors.items())
            raise Refused("no_backup", cause, "fix that, or add --no-backup")
        for node in pending:
            self.backups[node] = time.time() + 1  # --at takes whole seconds

    def undo(self, cluster: Cluster) -> str:
        """Only name the restore: it would lose the writes since the backup, so the owner decides."""
        if self._pending() or not self.restore_command:
            return ""
        finished = max(self.backups[node] for node in self.nodes)
        at = datetime.fromtimestamp(finished).astimezone().isoformat(" ", "seconds")
        return f"if the new version has changed the data: {self.restore_command} --at '{at}'"

    def _pending(self) -> list[str]:
        return [node for node in self.nodes if node not in self.backups]


@dataclass
class DeployStack(Operation):
    """Deploys the record of a stack. The manager's transaction rolls it back (`omega.swarm.stack.deployed`)."""

    name: str
    record: DeploymentRecord

    def describe(self) -> list[str]:
        return [f"update the services of {self.name}, and return to the previous version if that fails"]

    def run(self, cluster: Cluster) -> None:
        cluster.deploy_stack(self.name, self.record)
