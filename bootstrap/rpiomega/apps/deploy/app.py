"""Gathers the facts for `omega.plans.deploy`: the app's node, the digests of its images, and its routes."""

from __future__ import annotations

import functools
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from omega.apps.address import claims
from omega.apps.images.images import ImageFacts
from omega.apps.model import image_names, memory, ownership
from omega.apps.model.memory import MemoryDemand
from omega.apps.model.naming import host_name
from omega.apps.model.version import AppVersion
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.records.record_store import AppRecord, AppRoutes
from omega.apps.run import preflight
from omega.apps.run.preflight import NodeReport
from omega.plans import read_only
from omega.plans.base import Plan
from omega.plans.deploy import (
    DeployFacts,
    beside_neighbours,
    best_node,
    candidate_nodes,
    check_neighbours,
    find_neighbours,
    plan_deploy,
    read_removed,
    with_proposal,
    with_removed,
    with_uses,
)
from omega.plans.facts import (
    ResolvedImages,
    manager_logins,
    read_images,
    reconcile,
    with_declared_volumes,
    without_rejected,
)
from omega.system.errors import Refused
from rpiomega.apps import replication
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import former_data, origins, pins
from rpiomega.apps.deploy.build import Builds
from rpiomega.apps.deploy.consent import PermissionRequest
from rpiomega.apps.deploy.name_search import PortSearch
from rpiomega.apps.deploy.upload import PendingUpload, send_files
from rpiomega.apps.lock import DeploymentLock
from rpiomega.apps.overview import read_swarm_with_new_apps
from rpiomega.apps.project import address, compose, ingress
from rpiomega.apps.project import app as apps
from rpiomega.apps.project.compose import OFF, Project
from rpiomega.apps.project.names import NamePlan


@dataclass(frozen=True)
class ImportedFrom:
    """What a deployment needs of the project that `rpiomega import` replaces.

    :param pins: as `CommonRecord.images`
    :param uses: as `AppVersion.uses`
    :param is_on_node: its host is a node; see `AppVersion.beside_original`
    """

    pins: dict[str, str]
    uses: dict[str, str]
    is_on_node: bool


@dataclass(frozen=True)
class DeployRequest:
    """The options of `rpiomega deploy`; "" for one that was not given. `timeout`: seconds."""

    kind: str = ""
    node: str = ""
    ingress: str = ""
    pull: bool = False
    build: bool = False
    with_registry_auth: bool = False
    timeout: int = 300
    allow: tuple[str, ...] = ()
    replicate: str = ""
    new_data_path: bool = False
    retry: bool = False
    no_backup: bool = False
    update: str = ""
    address: str = ""
    proxy: str = ""
    ignore_missing: bool = False
    original: ImportedFrom | None = None


class AppDeployment:
    """One `rpiomega deploy` of an app. `recorded`: the master's records of all apps."""

    facts: DeployFacts  # like `name_plan`, after `prepare`
    name_plan: NamePlan

    def __init__(
        self,
        cluster: SshCluster,
        project: Project,
        converted: apps.Conversion,
        builds: Builds,
        recorded: Mapping[str, AppRecord],
        lock: DeploymentLock,
    ) -> None:
        self.cluster = cluster
        self.session = cluster.session
        self.project = project
        self.builds = builds
        self.recorded = recorded
        self.previous = recorded.get(project.name)
        self.lock = lock
        self.started = time.monotonic()
        self.old = self.previous.version if self.previous else None
        self.converted = converted
        self._image_facts: dict[str, ImageFacts] = {}
        mode = project.replicate or (self.old.replicate if self.old else "")
        self.version = replace(self.converted.version, replicate="" if mode == OFF else mode)

    def prepare(
        self,
        record: AppRecord,
        request: DeployRequest,
        problems: list[str],
        consent: PermissionRequest,
        name_plan: NamePlan,
    ) -> bool:
        """Choose the node, ask, build and pull; return whether the owner agrees. Raise as `run.deploy`.

        :param record: with the options, and the `images` to keep
        :param problems: of the project, found so far
        """
        cluster = self.cluster
        site = self.session.site
        problems = [*problems, *replication.problems(site, self.version, self.old)]
        compose.refuse(self.project, problems)
        compose.refuse(self.project, compose.converted_problems(self.version.to_text()))
        node, report = self._place(request)
        if self.previous and self.old and report.installed not in ("", self.old.id):
            # After an interrupted update, the recorded images may be older than the data.
            self.previous = reconcile(cluster, node, self.previous)
            self.old = self.previous.version
            consent.previous = self.previous
            record = replace(record, images={} if request.pull else self.previous.images)
        if self.version.replicate:
            compose.refuse(self.project, replication.node_problems(site, self.project.name, node, report))
        cluster.warn(*replication.warnings(self.version))
        compose.refuse(self.project, self._address_problems(node))
        uses = self.old.uses if self.old else {}
        draft = replace(record, node=node, version=replace(self.version, uses=uses))
        if not consent.ask(draft, report.new_paths):  # before a build runs any of the project's code
            return False
        if not report.problems and not PendingUpload(self.converted, report).confirm(self.session, node):
            return False
        cluster.say(*(f"note: {note}" for note in self._notes(node, report, bool(request.original))))
        self.version = self._with_uses(node, report, request.original)
        if not report.problems:
            self.version = self._with_read_only_answers(node, report)

        phase = "building its images" if self.builds.users else "pulling its images"
        progress = DeploymentProgress(node, list(self.version.services), phase, record.created)
        self.lock.publish(progress)
        admitted = consent.admit(self._complete(replace(record, node=node), report, request))
        if not admitted:
            return False
        record = admitted
        sources = self.converted.sources
        # The table of an import says where its data comes from.
        if not request.original and not origins.confirm(self.session, record, self.old, sources, report):
            return False
        self.lock.publish(replace(progress, phase="starting"))
        facts = DeployFacts(cluster.site, cluster.placement, record, self.previous, report, sources, self.started)
        facts = replace(facts, images=self._image_facts, new_data_path=request.new_data_path, retry=request.retry)
        facts = replace(facts, upload=functools.partial(send_files, self.session))
        facts = with_proposal(cluster, replace(facts, with_backup=not request.no_backup))
        facts = with_removed(cluster, facts)
        if not request.original:  # an import brings its own data
            former_data.confirm(cluster, facts, request.allow)
        if name_plan.needs_search:
            search = PortSearch(name_plan, self._with_routes, self.session.yes, self._read_taken_names)
            facts = replace(facts, name_search=search)
        self.facts = facts
        self.name_plan = name_plan
        return True

    def run(self) -> None:
        """After `prepare`: deploy the app, and print the result. Raise as `run.deploy`."""
        if not self.previous:
            former_data.remember(self.cluster, self.facts.record.version.name, self.facts.record)
        if self.cluster.execute(plan_deploy(self.facts)):
            self.builds.collect()
        self.cluster.say(*self._describe_updates(self.facts.record))

    def run_imported(self) -> None:
        """Like `run`, for an app that an import has started. Nothing is undone, and its new names need not work."""
        plan = plan_deploy(replace(self.facts, started=None))
        without_rollback = Plan(follow_up=[*plan.operations, *plan.follow_up])
        try:
            without_rollback.run(self.cluster)
        except Refused as error:
            if error.kind != "rejected":
                raise
            self.cluster.warn(f"warning: {error}")
        self.builds.collect()

    def _place(self, request: DeployRequest) -> tuple[str, NodeReport]:
        """Return `_choose_node`. Give the version other names in Docker if the app's original has the usual ones."""
        original = request.original
        if (original and original.is_on_node) or (self.old and self.old.is_beside_original):
            self.version = self.version.beside_original()
        node, report = self._choose_node(request.node, is_import=bool(original))
        if original:  # also in a dry run, with which the import chooses a node
            compose.refuse(self.project, [f"{node}: {problem}" for problem in report.problems])
        if report.has_original:
            self.version = self.version.beside_original()
        return node, report

    def _with_uses(self, node: str, report: NodeReport, original: ImportedFrom | None) -> AppVersion:
        """Return the version with its libraries."""
        if original:
            return replace(self.version, uses=original.uses | ownership.labelled_uses(self.version))
        if report.problems:
            return self.version
        earlier = self.previous or read_removed(self.cluster, node, self.version.name, report)
        return with_uses(self.cluster, node, self.version, earlier.version if earlier else None)

    def _with_read_only_answers(self, node: str, report: NodeReport) -> AppVersion:
        others = [record for name, record in self.recorded.items() if name != self.project.name]
        neighbours = [record.version for record in others if record.node == node]
        return read_only.with_answers(self.cluster, self.version, self.old, neighbours, report.shares)

    def _address_problems(self, node: str) -> Iterator[str]:
        """Yield why a node cannot hold the app's address, if that is new."""
        wanted = self.version.address
        if not wanted or (self.old and self.old.address == wanted):
            return
        site = self.cluster.site
        if node in site.remote:
            yield f"{node} is not in your home network, so it cannot hold {wanted}; add --address off"
        elif cause := self.cluster.query(node, claims.probe, self.project.name, wanted, site.addresses[node]):
            yield f"{node} cannot take the address {wanted}: {cause}; {address.HINT}"

    def _describe_updates(self, record: AppRecord) -> Iterator[str]:
        if not record.auto_update:
            if self.previous and self.previous.auto_update:
                yield "unattended updates: off"
            return
        updates = self.session.site.updates
        yield f"unattended updates: at {updates.window}, {updates.min_age} days after an image appears"
        if all(image == pin for image, pin in record.images.items()):
            yield "note: none of its images has a tag in a registry, so there is nothing to update"

    def _choose_node(self, requested: str, is_import: bool) -> tuple[str, NodeReport]:
        """Return the node of the app, and its report. Raise Refused (``no_node``)."""
        cluster = self.cluster
        has_grown = not self.old or memory.needed_by(self.version) > memory.needed_by(self.old)
        has_node = bool(cluster.placement.holder(self.project.name))
        candidates = candidate_nodes(cluster.site, cluster.placement, self.version, requested)
        reports = cluster.query_all(candidates, preflight.inspect, self.version.without_settings(), is_import)
        for report in reports.values():
            report.problems.extend(PendingUpload(self.converted, report).problems())

        neighbours = find_neighbours(cluster.site, cluster.placement, self.version, self.recorded)
        if not requested and not has_node:
            reports = beside_neighbours(self.project.name, neighbours, reports)
        demand = MemoryDemand.of(self.version, cluster.placement, self.recorded)
        node = best_node(cluster.site, cluster.placement, reports, demand)
        cluster.warn(*check_neighbours(self.project.name, self.old, node, neighbours))
        if has_grown:
            cluster.warn(*demand.warnings(node, reports[node].memory))
        return node, reports[node]

    def _complete(self, record: AppRecord, report: NodeReport, request: DeployRequest) -> AppRecord:
        """Return the record with its version and its routes. They depend on the images, so build and pull those."""
        node = record.node
        logins = self._logins(request.with_registry_auth)
        resolved = pins.choose(
            self.cluster, node, self.builds, record.images, logins, self.version.images_with_platform
        )
        self._refuse(node, report, resolved)
        if self.previous and not request.retry:
            resolved = without_rejected(self.cluster, resolved, self.previous)

        built = self._build(node)
        logins |= manager_logins(self.cluster, {image_names.login_key(image) for image in built.values()})
        images = {name: resolved.pins.get(tag, tag) for name, tag in self.builds.unbuilt_images.items()}
        version = replace(self.version, disks=report.disks, shares=report.shares, logins=logins)
        version = version.with_images(images | built, {})
        self._image_facts = read_images(self.cluster, node, version, self.old)
        version = with_declared_volumes(version, self._image_facts, self.old)
        version = version.rejecting(self.old.rejected if self.old else ())
        record = replace(record, version=version, images=resolved.pins)
        return self._with_routes(record, self.project)

    def _logins(self, with_registry_auth: bool) -> dict[str, Any]:
        """Return the manager's logins for the images; without --with-registry-auth, only those that the app has had."""
        keys = {image_names.login_key(image) for image in self.builds.unbuilt_images.values()}
        if not with_registry_auth:
            keys.intersection_update(self.old.logins if self.old else ())
        return manager_logins(self.cluster, keys)

    def _refuse(self, node: str, report: NodeReport, resolved: ResolvedImages) -> None:
        """Raise BadInput for the problems of the node and the images. A dry run lists them, and goes on."""
        problems = [f"{node}: {problem}" for problem in report.problems]
        for image, error in resolved.errors.items():
            if image in resolved.pins:
                self.cluster.say(f"note: using {node}'s copy of {error.message}")
            else:
                problems.append(str(error))
        problems += self.builds.problems
        if not self.cluster.dry_run:
            compose.refuse(self.project, problems)
        for problem in problems:
            self.cluster.warn(f"without --dry-run this is refused: {problem}")

    def _build(self, node: str) -> dict[str, str]:
        """Return {service: its built image}. A dry run builds nothing, and assumes the deployed images."""
        built = self.builds.run(node)
        if self.cluster.dry_run and self.old:
            for name in built.keys() & self.old.services.keys():
                built[name] = self.old.services[name]["image"]
        return built

    def _with_routes(self, record: AppRecord, project: Project) -> AppRecord:
        """Return a record with the routes of a project."""
        version = record.version
        exposed = {}
        for name, service in version.services.items():
            if service["image"] in self._image_facts:
                exposed[name] = self._image_facts[service["image"]].ports
        routes = ingress.Routes(project, exposed)
        if exposed.keys() == version.services.keys():  # an image that was not pulled may expose the missing port
            compose.refuse(project, routes.problems)

        version = replace(version, forwards=routes.forwards)
        return replace(record, version=version, routes=AppRoutes(routes.labels, routes.extension))

    def _read_taken_names(self) -> set[str]:
        """Return the names that others have now, and those of the other apps, even the ones about to be deployed."""
        swarm = read_swarm_with_new_apps(self.session)
        others = [service.state for service in swarm.services.values() if service.state.stack != self.project.name]
        hosts = {host.removesuffix(".local") for state in others for host in state.hosts}
        return hosts | {host_name(name) for name in {*swarm.apps, *swarm.stacks} - {self.project.name}}

    def _notes(self, node: str, report: NodeReport, is_import: bool) -> Iterator[str]:
        yield from self.project.notes
        yield from self.converted.notes
        if is_import:  # it has checked the networks, and the other projects that define them come along
            return
        for network in report.new_networks:
            hint = "if another project defines it, or it is a macvlan, deploy or create that first"
            yield f"{node} has no network {network}, so it is created as a plain bridge; {hint}"
