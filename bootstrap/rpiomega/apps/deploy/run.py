"""`rpiomega deploy`: decides between an app and a stack, and deploys a stack."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from omega.apps.images.images import successors
from omega.apps.model import image_names
from omega.apps.records import record_store
from omega.apps.records.record_store import (
    ADDRESS_PERMISSION,
    PUBLIC_PERMISSION,
    AppRecord,
    CommonRecord,
    DeploymentRecord,
    StackRecord,
)
from omega.plans.attempt import data_path_questions
from omega.plans.base import Plan
from omega.plans.facts import read_stack_images
from omega.plans.stack import deploy_stack
from omega.system import routes
from rpiomega.apps import lock, records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import app, deployed_files, former_data, listing, pins, proxy
from rpiomega.apps.deploy.app import DeployRequest
from rpiomega.apps.deploy.build import Builds, always_pulls
from rpiomega.apps.deploy.consent import PermissionRequest
from rpiomega.apps.overview import SwarmOverview
from rpiomega.apps.project import address, compose, container_tools, ingress, names, permissions, stack, url_variables
from rpiomega.apps.project.app import Conversion
from rpiomega.apps.project.app import convert as convert_app
from rpiomega.apps.project.compose import Project
from rpiomega.apps.project.redaction import private_values
from rpiomega.errors import BadInput, Refused
from rpiomega.remote.session import Session

APP, STACK = "app", "stack"


def deploy(session: Session, project: Project, request: DeployRequest) -> bool:
    """Deploy a project, and print its changes and URLs. A dry run prints the plan.

    :return: False if the owner declines
    :raises BadInput: the project cannot run as it is, or lacks a permission
    :raises Refused: ``reserved_name``, ``other_kind``; ``not_deployed``: it was refused or rolled back; ``no_answer``:
        a URL does not work; or as `Builds.run`, `lock.hold` and `deployed_files.require_seen`
    """
    records.require_own(session, project.name)
    with lock.hold(session, project.name, request.timeout) as deployment_lock:
        if not request.ignore_missing:
            listing.require_complete(session, project)
        digests = listing.file_digests(session, project)
        deployed_files.require_seen(session, project.name, digests, bool(listing.located(session, project).site_folder))
        deployment = prepare(session, project, request, deployment_lock)
        if deployment:
            deployed_files.begin(session, project.name, digests)
            with _about(project):
                deployment.run()
            listing.remember(session, project)
    return deployment is not None


def prepare(
    session: Session, project: Project, request: DeployRequest, deployment_lock: lock.DeploymentLock
) -> app.AppDeployment | StackDeployment | None:
    """Do all of `deploy` that changes no app: check, ask, build and pull. Return None if the owner declines."""
    name = project.name
    recorded = records.read(session)
    previous = recorded.get(name)
    project = listing.located(session, project)
    request = listing.with_answers(session, project, request, previous)
    recorded_apps = record_store.only_apps(recorded)
    previous_app = recorded_apps.get(name)
    cluster = SshCluster(session)
    swarm = cluster.swarm
    project = url_variables.resolve(project, session.site, _ingress_option(request, previous))
    project = replace(project, notes=[*project.notes, *container_tools.notes(project)])
    kind = _choose_kind(session, project, swarm, previous, request.kind)
    record = _new_record(project, request, previous)
    if not _may_replace(session, swarm, name, record.source, previous):
        return None

    project = replace(project, replicate=request.replicate or project.replicate)
    project = replace(project, address=address.choose(request.address, project.address, previous_app))
    if kind == APP:
        project, request = _settle_proxy(session, swarm, project, request, recorded)
    name_plan = _plan_name(swarm, project, kind, request, previous)
    project = name_plan.project

    compose.refuse(project, permissions.problems(project))  # before anything reads the files
    builds = Builds(session, project, request.pull, _forced_builds(project, request, previous))
    converted = stack.convert(project) if kind == STACK else convert_app(project, recorded_apps)
    problems = [*ingress.problems(project, taken_names(swarm, name)), *builds.problems, *converted.problems]
    if project.address:
        problems += address.problems(session.site, name, project.address, recorded_apps)
    if project.address in session.site.network.dns:
        session.warn(f"warning: {project.address} is in network.dns, so the nodes cannot pull images without {name}")

    deployed = [*swarm.apps, *swarm.stacks, *recorded]
    wanted = permissions.wanted(project, converted.compose, session.site, kind == STACK, deployed)
    allowed = set(request.allow)
    if request.address and project.address:
        allowed.add(ADDRESS_PERMISSION + project.address)
    consent = PermissionRequest(session, cluster, name, previous, allowed)
    if not session.site.ingress.domain and any(permission.startswith(PUBLIC_PERMISSION) for permission in wanted):
        session.warn("warning: without ingress.domain, guests cannot resolve a public route (`rpiomega help public`)")

    record = replace(record, web_port=name_plan.port, pages=name_plan.pages, permissions=wanted)
    if not name_plan.candidates:  # otherwise the option may still turn out to be wrong
        record = replace(record, ingress_option=_ingress_option(request, previous))
    auto_update = wants_auto_update(request.update, project.update, previous_app)
    with _about(project):
        if isinstance(converted, Conversion):
            app_record = AppRecord(**vars(record), auto_update=auto_update, update_key=project.update)
            app_record = replace(app_record, replaces_proxy=request.proxy == proxy.INGRESS)
            deployment = app.AppDeployment(cluster, project, converted, builds, recorded_apps, deployment_lock)
            is_accepted = deployment.prepare(app_record, request, problems, consent, name_plan)
            return deployment if is_accepted else None

        _check_stack(project, request, auto_update, problems)
        draft = StackRecord(**vars(record), compose=converted.compose, with_registry_auth=request.with_registry_auth)
        admitted = consent.admit(draft) if consent.ask(draft) else None
        if not admitted:
            return None
        is_new = not previous and name not in swarm.stacks
        if request.new_data_path:
            previous = None
        return StackDeployment(cluster, project, converted, builds, admitted, previous, is_new, request.allow)


@contextlib.contextmanager
def _about(project: Project) -> Iterator[None]:
    """Name the project in a refusal that has no other subject."""
    try:
        yield
    except Refused as error:
        error.subject = error.subject or project.source
        raise


def _new_record(project: Project, request: DeployRequest, previous: DeploymentRecord | None) -> CommonRecord:
    """Return a record with the options of a deployment, and the images to keep."""
    images = previous.images if previous and not request.pull else {}
    return CommonRecord(
        created=time.time(),
        timeout=request.timeout,
        private_values=private_values(project),
        ingress_option=previous.ingress_option if previous else "",
        source=project.origin,
        images=request.original.pins if request.original and not previous else images,
    )


def wants_auto_update(option: str, key: str, previous: AppRecord | None) -> bool:
    """Return the owner's latest choice: the `option` --update, or else an edit of the `key` x-update."""
    if option:
        return option == compose.AUTO
    if previous and previous.update_key == key:
        return previous.auto_update
    return key == compose.AUTO


def _forced_builds(project: Project, request: DeployRequest, previous: DeploymentRecord | None) -> list[str]:
    """Return the services that prefer their `build` to their `image`. As in Compose, only a pull replaces a build."""
    if request.build:
        return list(project.services)
    if request.pull or not previous:
        return []
    built = [name for name, service in previous.services.items() if image_names.is_built(service["image"])]
    return [name for name, service in project.services.items() if name in built and not always_pulls(service)]


def _may_replace(
    session: Session, swarm: SwarmOverview, name: str, source: str, previous: DeploymentRecord | None
) -> bool:
    """Ask before a project replaces another one of the same name."""
    if previous and previous.source != source:
        origin = f"from {previous.source}"
    elif not previous and name in swarm.stacks:
        origin = "without `rpiomega deploy`"
    else:
        return True
    cause = f"{source} would replace {name}, which was deployed {origin}"
    hint = "choose another name with --name, or replace it with --yes"
    return session.yes or session.confirm(cause, hint) or session.dry_run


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


def _choose_kind(
    session: Session, project: Project, swarm: SwarmOverview, previous: DeploymentRecord | None, chosen: str
) -> str:
    name = project.name
    features = compose.swarm_features(project, {*swarm.overlays} - {routes.NETWORK})
    current = _current_kind(name, swarm, previous)
    if current == APP and chosen == STACK:
        hint = f"use another name, or first run `rpiomega rm {name} --volumes`"
        raise Refused("other_kind", f"{name} is an app, with its data", hint)
    if current == STACK and chosen == APP:
        hint = f"use another name, or first run `rpiomega rm {name}`"
        raise Refused("other_kind", f"{name} is a stack, with its data", hint)

    if chosen:
        kind, reason = chosen, "--kind"
    elif current:
        kind, reason = current, "as before"
    elif features:
        kind, reason = STACK, features[0]
    else:
        kind, reason = APP, "nothing in it needs Swarm"
    session.say(f"{name} is {'an app, which Compose runs on one node' if kind == APP else 'a Swarm stack'} ({reason})")
    if kind == APP and features:
        project.notes.append(f"{features[0]}, but an app runs on one node")
    return kind


def _current_kind(name: str, swarm: SwarmOverview, previous: DeploymentRecord | None) -> str:
    if swarm.placement.holder(name) or isinstance(previous, AppRecord):
        return APP
    if previous or name in swarm.stacks:
        return STACK
    return ""


def _settle_proxy(
    session: Session,
    swarm: SwarmOverview,
    project: Project,
    request: DeployRequest,
    recorded: dict[str, DeploymentRecord],
) -> tuple[Project, DeployRequest]:
    """Return an app's project and request after the question about its own proxy, if it has one."""
    site = session.site
    previous = record_store.only_apps(recorded).get(project.name)
    answer = request.proxy
    if not answer and previous and previous.replaces_proxy:
        answer = proxy.INGRESS
    if site.ingress.address:
        is_on_worker = request.node in site.nodes and "manager" not in site.nodes[request.node].roles
        is_decided = is_on_worker or bool(request.ingress or previous)
        project, answer = proxy.settle(session, project, answer, taken_names(swarm, project.name), is_decided)
        project = proxy.guard_logins(session, project, recorded)
    elif answer == proxy.INGRESS:
        raise BadInput("--proxy ingress needs an ingress", "set ingress.address in the site file, and apply")
    if answer not in ("", proxy.INGRESS):
        request = replace(request, address=answer)
        project = replace(project, address=answer)
    return project, replace(request, proxy=answer)


def _plan_name(
    swarm: SwarmOverview, project: Project, kind: str, request: DeployRequest, previous: DeploymentRecord | None
) -> names.NamePlan:
    site = swarm.site
    option = names.NameOption.parse(_ingress_option(request, previous))
    if not site.ingress.address:
        if request.ingress not in ("", names.NONE):
            raise BadInput("--ingress needs an ingress", "set ingress.address in the site file, and apply")
        return names.NamePlan(project)

    if kind == STACK:
        keeps_ports = "node.role" in project.text
    else:
        is_on_worker = request.node in site.nodes and "manager" not in site.nodes[request.node].roles
        had_ports = previous is not None and any(map(names.ingress_ports, previous.services.values()))
        keeps_ports = is_on_worker or had_ports or bool(request.original)  # its clients know those ports
    facts = names.NameFacts(
        option,
        remembered=previous.web_port if previous else None,
        pages=previous.pages if previous else {},
        taken=taken_names(swarm, project.name),
        domain=site.ingress.domain,
        is_stack=kind == STACK,
        keeps_ingress_ports=proxy.keeps_ports(project) or (keeps_ports and option.name in ("", names.NONE)),
        is_restricted=names.restriction_of(site),
    )
    return names.plan_name(project, facts)


def _ingress_option(request: DeployRequest, previous: DeploymentRecord | None) -> str:
    return request.ingress or (previous.ingress_option if previous else "")


def _check_stack(project: Project, request: DeployRequest, auto_update: bool, problems: list[str]) -> None:
    if request.node:
        raise BadInput("--node is for apps", "give the stack's services a placement constraint")
    if project.replicate not in ("", compose.OFF):
        raise BadInput("only an app can be replicated, not a stack", "see `rpiomega help replication`")
    if project.address:
        raise BadInput("only an app can have an address, not a stack", "see `rpiomega help address`")
    if auto_update:
        cause = "only an app can be updated unattended: a failed update of a stack would not get its data back"
        raise BadInput(cause, "add --update off, and use `rpiomega update`")
    compose.refuse(project, problems)


@dataclass
class StackDeployment:
    """One `rpiomega deploy` of a stack. It asks first if a new image would not find the data of `previous`."""

    cluster: SshCluster
    project: Project
    converted: stack.Stack
    builds: Builds
    record: StackRecord
    previous: DeploymentRecord | None
    is_new: bool
    allow: Collection[str]

    def run(self) -> None:
        """Deploy the stack, and print the result."""
        cluster = self.cluster
        for note in stack.notes(self.project, self.converted):
            cluster.say(f"note: {note}")
        record = self._with_images()
        if self.previous:
            known = read_stack_images(cluster, successors(self.previous.services, record.services))
            cluster.execute(Plan([*data_path_questions(self.previous, record, known)], needs_confirmation=False))
        if self.is_new:
            former_data.confirm_stack(cluster, self.project.name, record, self.allow)
        former_data.remember(cluster, self.project.name, record)
        deploy_stack(cluster, self.project.name, record)
        if not cluster.dry_run:
            self.builds.collect()

    def _with_images(self) -> StackRecord:
        """Resolve and build the images, and return the record with them."""
        builds = self.builds
        converted = self.converted
        images = builds.unbuilt_images
        # Swarm chooses nodes that can run an image, so the architecture only decides about a build.
        any_platform = set(images.values()) - set(builds.optional.values())
        resolved = pins.choose(self.cluster, self.cluster.manager, builds, self.record.images, {}, any_platform)
        compose.refuse(self.project, builds.problems)
        for error in resolved.errors.values():
            self.cluster.warn(f"warning: {error}")  # no refusal: a node may have its own copy
        built = builds.run()
        for name, service in converted.compose["services"].items():
            service["image"] = built.get(name) or resolved.pins.get(images[name], images[name])
            if name in built:  # Docker's own platform filter is empty for 32-bit ARM
                placement = service["deploy"].setdefault("placement", {})
                placement.setdefault("constraints", []).append(f"node.platform.arch == {builds.architecture}")
        return replace(
            self.record,
            compose=converted.compose,
            files=converted.files,
            images=resolved.pins,
            private_values=converted.private_values,
            with_registry_auth=self.record.with_registry_auth or bool(built),
        )
