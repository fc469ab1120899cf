"""Gathers the facts of a deployment from the master, a manager and the app's node. Changes no app."""

from __future__ import annotations

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from omega.apps.address import claims
from omega.apps.model import image_names
from omega.apps.model.permissions import Footprint
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.apps.run import preflight
from omega.apps.run.preflight import NodeReport
from omega.plans.cluster import Cluster
from omega.plans.deploy import candidate_nodes, choose_node, guess_libraries, read_removed, with_known_uses
from omega.plans.facts import (
    ResolvedImages,
    manager_logins,
    read_neighbours,
    reconcile,
    resolve_images,
    without_rejected,
)
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy.build import Builds, always_pulls
from rpiomega.apps.deploy.spec import ClusterFacts, Spec
from rpiomega.apps.deploy.upload import PendingUpload
from rpiomega.apps.overview import SwarmOverview
from rpiomega.apps.project import compose
from rpiomega.apps.project.app import Conversion
from rpiomega.remote.managers import connect_master


@dataclass(frozen=True)
class NodeFacts:
    """The facts that depend on the spec. A stack has only the first five.

    :param node: the app's node; for a stack, the manager that has asked the registries
    :param previous: the master's record, with the version that the node has
    :param neighbours: the other deployments
    :param images: of the services that are not built, or not necessarily
    :param builds: those of the spec, and of the services whose image is unavailable
    :param logins: as `AppVersion.logins`
    :param earlier: `previous`, or the record of a removed app whose data the node still has
    :param guesses: {new host path that may be a library: whether it seems to be one}
    :param address_conflict: why the node cannot take the app's new address, or ""
    :param warnings: about the choice of the node
    """

    node: str
    previous: DeploymentRecord | None
    neighbours: list[Footprint]
    images: ResolvedImages
    builds: Builds
    logins: dict[str, Any] = field(default_factory=dict, repr=False)
    report: NodeReport = field(default_factory=NodeReport)
    upload: PendingUpload = field(default_factory=PendingUpload)
    earlier: AppRecord | None = None
    guesses: dict[str, bool] = field(default_factory=dict)
    address_conflict: str = ""
    warnings: list[str] = field(default_factory=list)

    @property
    def old(self) -> AppVersion | None:
        """The `previous` version of an app."""
        return self.previous.version if isinstance(self.previous, AppRecord) else None


def gather_cluster(cluster: SshCluster, name: str) -> ClusterFacts:
    """Return the master's records, and what a manager lists. Raise Refused (``no_manager``)."""
    connect_master(cluster.session)
    with ThreadPoolExecutor(1) as background:
        records = background.submit(cluster.read_records)
        swarm = cluster.swarm
    return ClusterFacts(name, swarm.site, cluster.placement, records.result(), swarm.overlays, taken_names(swarm, name))


def taken_names(swarm: SwarmOverview, *own: str) -> dict[str, str]:
    """Return {host name without .local: its owner} of all names but those of the `own` deployments."""
    site = swarm.site
    taken = {}
    for owner, service in swarm.services.items():
        if service.state.stack not in own:
            for host in service.state.hosts:
                taken[host.removesuffix(".local")] = owner
    taken |= dict.fromkeys(site.nodes, "a node")
    taken |= dict.fromkeys([site.cluster, f"{site.cluster}.{site.ingress.domain}"], "the cluster's dashboard")
    return taken


def gather_node(cluster: Cluster, spec: Spec, facts: ClusterFacts) -> NodeFacts:
    """Find the node of an app, and return its facts; or return those of a stack.

    :raises Refused: ``no_node``
    :raises BadInput: Compose rejects the converted file, or a file cannot be read
    """
    if isinstance(spec.record, AppRecord):
        return _gather_app(cluster, spec, facts)
    neighbours = read_neighbours(cluster, facts.name, facts.previous, spec.record)
    # Swarm chooses nodes that can run an image, so the architecture only decides about a build.
    any_platform = set(spec.builds.unbuilt_images.values()) - set(spec.builds.optional.values())
    images = _resolve(cluster, cluster.manager, spec, facts.previous, {}, any_platform)
    return NodeFacts(cluster.manager, facts.previous, neighbours, images, spec.builds.without(images.errors))


def _gather_app(cluster: Cluster, spec: Spec, facts: ClusterFacts) -> NodeFacts:
    assert isinstance(spec.record, AppRecord) and isinstance(spec.converted, Conversion)
    request = spec.request
    reports = _inspect_candidates(cluster, spec, spec.record, spec.converted)
    node, warnings = choose_node(cluster.site, facts.placement, facts.apps, spec.record.version, request.node, reports)
    report = reports[node]
    previous = facts.apps.get(facts.name)
    if previous and report.installed not in ("", previous.version.id):
        previous = reconcile(cluster, node, previous)  # after an interrupted update, the data may be newer
    record = spec.record_on(node, report, previous.version if previous else None)

    logins = _logins(cluster, spec, previous)
    images = _resolve(cluster, node, spec, previous, logins, record.version.images_with_platform)
    if previous and not request.retry:
        images = without_rejected(cluster, images, previous)

    upload = PendingUpload()
    earlier = previous
    guesses = {}
    if not report.problems:  # otherwise a disk may hang
        upload = PendingUpload.of(spec.converted, report).measured(cluster)
    if not report.problems and not request.original:
        earlier = previous or read_removed(cluster, node, facts.name, report)
        guesses = guess_libraries(cluster, node, with_known_uses(record.version, earlier.version if earlier else None))
    return NodeFacts(
        node,
        previous,
        neighbours=read_neighbours(cluster, facts.name, previous, record),
        images=images,
        builds=spec.builds.without(images.errors),
        logins=logins,
        report=report,
        upload=upload,
        earlier=earlier,
        guesses=guesses,
        address_conflict=_probe_address(cluster, record, previous),
        warnings=warnings,
    )


def _inspect_candidates(cluster: Cluster, spec: Spec, record: AppRecord, files: Conversion) -> dict[str, NodeReport]:
    """Return the report of each node that may get an app. Meanwhile, Compose checks the converted file."""
    version = record.version
    candidates = candidate_nodes(cluster.site, cluster.placement, version, spec.request.node)
    outline = version.without_settings()
    is_import = bool(spec.request.original)
    with ThreadPoolExecutor(1) as background:
        problems = background.submit(compose.converted_problems, version.to_text())
        if len(candidates) == 1:  # this needs no display of the progress
            reports = {candidates[0]: cluster.query(candidates[0], preflight.inspect, outline, is_import)}
        else:
            reports = cluster.query_all(candidates, preflight.inspect, outline, is_import)
    compose.refuse(spec.project, problems.result())
    for report in reports.values():
        report.problems.extend(PendingUpload.of(files, report).problems())
    return reports


def _probe_address(cluster: Cluster, record: AppRecord, previous: AppRecord | None) -> str:
    address = record.version.address
    node = record.node
    if not address or node in cluster.site.remote or (previous and previous.version.address == address):
        return ""
    return cluster.query(node, claims.probe, address, cluster.site.addresses[node])


def _logins(cluster: Cluster, spec: Spec, previous: AppRecord | None) -> dict[str, Any]:
    """Return the manager's logins for the images; without --with-registry-auth, only those that the app has had."""
    keys = {image_names.login_key(image) for image in spec.builds.unbuilt_images.values()}
    if not spec.request.with_registry_auth:
        keys.intersection_update(previous.version.logins if previous else ())
    return manager_logins(cluster, keys)


def _resolve(
    cluster: Cluster,
    node: str,
    spec: Spec,
    previous: DeploymentRecord | None,
    logins: dict[str, Any],
    any_platform: Collection[str],
) -> ResolvedImages:
    """Return `resolve_images`. A deployed image keeps its digest, unless --pull or a `pull_policy` says otherwise."""
    deployed = {}
    if previous and not spec.request.pull:
        deployed = previous.images
    elif spec.request.original:
        deployed = spec.request.original.pins
    services = [spec.project.services[name] for name in spec.builds.unbuilt_images]
    images = {service["image"] for service in services if service.get("pull_policy") != "never"}
    refreshed = {service["image"] for service in services if always_pulls(service)}
    kept = {image: deployed[image] for image in images - refreshed if image in deployed}
    resolved = resolve_images(cluster, node, images - kept.keys(), logins, any_platform)
    return ResolvedImages(kept | resolved.pins, resolved.errors)
