"""Gathers the facts that several plans need. Changes no app."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from omega.apps.data import data_plans
from omega.apps.data.model import DataPlan
from omega.apps.images import images, unused
from omega.apps.images.images import ImageFacts
from omega.apps.images.registry_errors import NOT_OFFERED, OTHER, RegistryProblem
from omega.apps.model import image_names, permissions
from omega.apps.model.permissions import Footprint
from omega.apps.model.state import AppState
from omega.apps.model.version import AppVersion
from omega.apps.records import history, in_progress, supervisor_service
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.apps.run import control, journal
from omega.plans.cluster import Cluster
from omega.system.errors import BadInput, Failure, Refused


@dataclass(frozen=True)
class ResolvedImages:
    """
    What the registries say of some images. An image that only the node has is in both fields, without a digest.

    :param pins: {image: the same with its digest}
    :param errors: {image: why it has no digest}
    """

    pins: dict[str, str]
    errors: dict[str, Refused]


def resolve_images(
    cluster: Cluster, node: str, names: Iterable[str], logins: dict[str, Any], any_platform: Collection[str] = ()
) -> ResolvedImages:
    """
    Ask the registries for the current digests, from a node.

    :param logins: as `AppVersion.logins`
    :param any_platform: the images that need not be for that node's architecture
    """
    names = sorted(names)
    resolved = ResolvedImages({image: image for image in names if "@" in image}, {})
    tags = [image for image in names if "@" not in image]
    if not tags:
        return resolved
    answers = cluster.query(node, images.resolve, tags, logins)
    for image in tags:
        answer = answers.get(image, images.Resolution())
        if answer.digest and (image in any_platform or not answer.problem):
            resolved.pins[image] = f"{image}@{answer.digest}"
            continue
        problem = answer.problem or RegistryProblem(OTHER, f"{node} has not answered")
        resolved.errors[image] = problem.failure(image, node)
        if answer.is_local:
            resolved.pins[image] = image
    return resolved


def without_rejected(cluster: Cluster, resolved: ResolvedImages, deployed: AppRecord) -> ResolvedImages:
    """Return `resolved` with an app's deployed digest for each tag that names one which the owner has rolled back."""
    version = deployed.version
    pins = dict(resolved.pins)
    for image, pin in resolved.pins.items():
        if image in deployed.images and image_names.digest(pin) in version.rejected:
            pins[image] = deployed.images[image]
            cluster.say(f"{version.name}: skipping the {image} that you have rolled back; to install it, add --retry")
    return ResolvedImages(pins, resolved.errors)


def manager_logins(cluster: Cluster, keys: Collection[str]) -> dict[str, Any]:
    """Return root's current logins on a manager. `keys`: of the registries, as in `AppVersion.logins`."""
    if not keys:
        return {}
    return cluster.query(cluster.manager, images.read_logins, sorted(keys))


def find_missing_images(
    cluster: Cluster, node: str, names: Collection[str], logins: dict[str, Any], optional: Collection[str]
) -> set[str]:
    """
    Return those of some images with digests that no registry offers to a node. This costs none of Docker Hub's pulls.

    :param optional: images that count as missing whatever their problem is
    :raises Refused: a registry does not say whether it has an image, for example because of its rate limit
    """
    problems = cluster.query(node, images.find_unavailable, sorted(names), logins)
    for image, problem in problems.items():
        if problem.kind not in NOT_OFFERED and image not in optional:
            raise problem.failure(image, node)
    return set(problems)


def read_images(
    cluster: Cluster, node: str, version: AppVersion, old: AppVersion | None, outlines: images.Outlines = None
) -> dict[str, ImageFacts]:
    """Pull a version's images, except in a dry run. Return their facts, and those of the images that they replace."""
    known = {}
    if old and (replaced := images.successors(old.services, version.services)):
        known = cluster.query(node, images.inspect, list(replaced), old.logins | version.logins)
    if not cluster.dry_run:
        return known | cluster.call(node, images.pull, version, outlines)
    try:
        cluster.query(node, images.check_space, version.images, version.logins, outlines)
    except Failure as error:
        cluster.warn(f"without --dry-run this is refused: {error}")
    return known | cluster.query(node, images.inspect, version.images, version.logins, outlines)


def plan_checkpoint(cluster: Cluster, node: str, version: AppVersion) -> DataPlan:
    """Return how a node would save an app's data for an update. If it has no space, it first removes unused images."""
    data_plan = cluster.query(node, data_plans.for_update, version)
    if data_plan.problem and not cluster.dry_run and cluster.call(node, unused.free_space, version.images):
        return cluster.query(node, data_plans.for_update, version)
    return data_plan


def read_stack_images(cluster: Cluster, replaced: Mapping[str, str]) -> dict[str, ImageFacts]:
    """Return the facts of the old and new images in a stack's `images.successors`, without a pull."""
    if not replaced:
        return {}
    return cluster.query(cluster.manager, images.inspect, [*replaced, *replaced.values()], {})


def with_declared_volumes(version: AppVersion, known: Mapping[str, ImageFacts], old: AppVersion | None) -> AppVersion:
    """Return a version that keeps the volumes of its images. An unknown image is taken to have those of `old`."""
    volumes = {image: facts.volumes for image, facts in known.items()}
    for name, service in version.services.items():
        if service["image"] not in known and old and name in old.services:
            mounts = old.services[name]["volumes"]
            volumes[service["image"]] = [mount["target"] for mount in mounts if mount["type"] == "volume"]
    return version.with_images({}, volumes)


def read_app_record(cluster: Cluster, name: str) -> AppRecord:
    """Return the master's record of an app. Raise BadInput for any other name."""
    record = cluster.read_record(name)
    if not record:
        raise BadInput(f"there is no app {name}", "`rpiomega ps` lists the apps")
    if not isinstance(record, AppRecord):
        hint = "to go back, name the earlier tag in its Compose file, and deploy; for data: rpiomega restore volume"
        raise BadInput(f"{name} is a stack, and the master keeps only the current version of a stack", hint)
    return record


def read_running_state(cluster: Cluster, node: str, version: AppVersion) -> AppState:
    """Return the state of an app. Raise Refused: ``other_version`` if its node has another, or ``busy``."""
    state = cluster.query(node, control.read_state, version.name)
    if state and state.phase in (*journal.MIXED, journal.LEAVING):
        raise Refused("busy", state.problem, state.hint, version.name)
    if not state or state.version != version.id:
        cause = f"{node} runs another version than the master has recorded, as after an interrupted deployment"
        raise Refused("other_version", cause, "run `rpiomega deploy` in the project's folder")
    return state


def recorded_neighbours(cluster: Cluster, name: str) -> list[Footprint]:
    """Return the footprints of all recorded apps and stacks but one."""
    return [Footprint.of(other, record) for other, record in cluster.read_records().items() if other != name]


def read_neighbours(
    cluster: Cluster, name: str, current: DeploymentRecord | None, target: DeploymentRecord
) -> list[Footprint]:
    """
    Announce a release to the commands that run beside it, and return their footprints and the recorded ones.

    The caller holds the lock of `name`. A release that takes nothing new cannot gain a neighbour, so it gets [].
    """
    footprint = Footprint.of(name, target)
    if not footprint.exceeds(Footprint.of(name, current)):
        return []
    announced = [] if cluster.dry_run else cluster.call(cluster.site.master, in_progress.announce, footprint)
    # The records come second: a command that has ended by now has saved its record.
    return announced + recorded_neighbours(cluster, name)


def reconcile(cluster: Cluster, node: str, record: AppRecord) -> AppRecord:
    """
    Return an app's record with the version that its node has, and save it.

    They differ after a release has lost its command, or after a failover. The node names only an ID: the version comes
    from the master, and is not accepted if it needs other routes or more permissions, unless the last command has
    asked for it.
    """
    app = record.version.name
    state = cluster.query(node, control.read_state, app)
    if not state or state.version == record.version.id:
        return record
    actual = cluster.read_earlier_record(app, state.version)
    if actual and _was_last_attempt(cluster, app, state.version):  # so it was approved
        return _finish_attempt(cluster, record, actual)
    if not actual or not supervisor_service.is_same(actual, record):
        return record
    comparison = permissions.compare(app, record, actual, read_neighbours(cluster, app, record, actual))
    if comparison.missing:
        return record
    version = actual.version.with_placement_of(record.version)
    version = version.rejecting([*version.rejected, *record.version.rejected])
    private_values = sorted({*record.private_values, *actual.private_values})
    record = replace(record, version=version, images=actual.images, private_values=private_values)
    record = replace(record, permissions=comparison.wanted)
    if not cluster.dry_run:
        cluster.save_record(app, record)
    return record


def _was_last_attempt(cluster: Cluster, app: str, version_id: str) -> bool:
    last = cluster.read_history(app)[-1:]
    return any(entry.version == version_id and entry.outcome == history.UNCONFIRMED for entry in last)


def _finish_attempt(cluster: Cluster, recorded: AppRecord, attempted: AppRecord) -> AppRecord:
    """Do the master's part of a release that its node has finished alone."""
    app = recorded.version.name
    record = replace(attempted, node=recorded.node)
    if cluster.dry_run:
        return record
    if supervisor_service.is_same(record, recorded):
        cluster.save_record(app, record)
    else:
        cluster.deploy_supervisor(app, record, wait=False)
    return record
