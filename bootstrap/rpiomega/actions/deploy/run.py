"""`rpiomega deploy`: decides between an app and a stack, and deploys a stack."""

from __future__ import annotations

import os
import sys
import time
from dataclasses import replace

from omega.apps.plans.facts import resolve_images
from omega.apps.record_store import PUBLIC_PERMISSION, DeploymentRecord
from omega.core import routes
from rpiomega.actions.build import Builds
from rpiomega.actions.deploy import app, records
from rpiomega.actions.deploy.app import DeployRequest
from rpiomega.actions.deploy.cluster import SshCluster
from rpiomega.actions.deploy.consent import PermissionRequest, agrees
from rpiomega.actions.services import Swarm
from rpiomega.apps import compose, ingress, permissions, stack
from rpiomega.apps.app import Conversion
from rpiomega.apps.app import convert as convert_app
from rpiomega.apps.compose import Project
from rpiomega.errors import BadInput, Refused
from rpiomega.remote.session import Session

APP, STACK = "app", "stack"


def deploy(session: Session, project: Project, request: DeployRequest) -> None:
    """Deploy a project, and print its changes and URLs. A dry run prints the plan.

    :raises BadInput: the project cannot run as it is, or lacks a permission
    :raises Refused: ``reserved_name``, ``other_kind``; ``not_deployed``: it was refused or rolled back; ``no_answer``:
        a URL does not work; or as `Builds.run`
    """
    name = project.name
    records.require_own(session, name)
    recorded = records.read(session)
    previous = recorded.get(name)
    cluster = SshCluster(session)
    swarm = cluster.swarm
    kind = _choose_kind(session, project, swarm, previous, request.kind)
    record = _new_record(project, request, previous)
    if not _may_replace(session, swarm, name, record.source, previous):
        return

    needs_name = _needs_name(session, project, request.node or (previous.node if previous else ""))
    ingress_name = _ingress_name(session, project, request, previous, needs_name)
    if ingress_name:
        project = ingress.with_name(project, ingress_name)
    project = replace(project, replicate=request.replicate or project.replicate)

    compose.refuse(project, permissions.problems(project))  # before anything reads the files
    builds = Builds(session, project, request.pull)
    converted = stack.convert(project) if kind == STACK else convert_app(project)
    problems = [*ingress.problems(project, _taken_names(swarm, name)), *builds.problems, *converted.problems]
    if needs_name and not ingress_name:
        option = f"--ingress {ingress.host_name(name)}"
        problems.append(f"ports 80 and 443 belong to the ingress; add `{option}` to get a name instead")

    deployed = permissions.deployed_mounts([*swarm.apps, *swarm.stacks], recorded)
    wanted = permissions.wanted(project, converted.compose, session.site, kind == STACK, deployed)
    allowed = set(request.allow) | permissions.inherited(name, record.source, previous, deployed)
    consent = PermissionRequest(name, wanted, allowed)
    if not session.site.ingress.domain and any(permission.startswith(PUBLIC_PERMISSION) for permission in wanted):
        session.warn("warning: without ingress.domain, guests cannot resolve a public route (`rpiomega help public`)")

    record = replace(record, ingress_name=ingress_name, permissions=wanted)
    try:
        if isinstance(converted, Conversion):
            deployment = app.AppDeployment(cluster, project, converted, builds, previous)
            deployment.deploy(record, request.node, problems, consent)
        else:
            _check_stack(project, request, problems)
            if consent.ask(session):
                _deploy_stack(cluster, project, converted, builds, record)
    except Refused as error:
        error.subject = error.subject or project.source
        raise


def _new_record(project: Project, request: DeployRequest, previous: DeploymentRecord | None) -> DeploymentRecord:
    """Return a record with the options of a deployment, and the images to keep."""
    return DeploymentRecord(
        created=time.time(),
        timeout=request.timeout,
        with_registry_auth=request.with_registry_auth,
        compose={},
        files={},
        private_values=[],
        source=os.path.abspath(project.files[0]),
        images=previous.images if previous and not request.pull else {},
    )


def _may_replace(session: Session, swarm: Swarm, name: str, source: str, previous: DeploymentRecord | None) -> bool:
    """Ask before a project replaces another one of the same name."""
    if previous and previous.source != source:
        origin = f"from {previous.source}"
    elif not previous and name in swarm.stacks:
        origin = "without `rpiomega deploy`"
    else:
        return True
    cause = f"{source} would replace {name}, which was deployed {origin}"
    hint = "choose another name with --name, or replace it with --yes"
    return session.yes or agrees(session, cause, hint, default=False)


def _taken_names(swarm: Swarm, name: str) -> dict[str, str]:
    """Return {host name without .local: its owner} of all names but those of the deployment `name`."""
    site = swarm.site
    taken = {}
    for owner, service in swarm.services.items():
        if service.state.stack != name:
            for host in service.state.hosts:
                taken[host.removesuffix(".local")] = owner
    taken |= dict.fromkeys(site.nodes, "a node")
    taken |= dict.fromkeys([site.cluster, f"{site.cluster}.{site.ingress.domain}"], "the cluster's dashboard")
    return taken


def _choose_kind(
    session: Session, project: Project, swarm: Swarm, previous: DeploymentRecord | None, chosen: str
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


def _current_kind(name: str, swarm: Swarm, previous: DeploymentRecord | None) -> str:
    if swarm.placement.holder(name) or (previous and previous.version):
        return APP
    if previous or name in swarm.stacks:
        return STACK
    return ""


def _has_ingress_ports(session: Session, project: Project) -> bool:
    has_web_ports = any(ingress.web_ports(service) for service in project.services.values())
    return has_web_ports and bool(session.site.ingress.address)


def _needs_name(session: Session, project: Project, node: str) -> bool:
    """Return whether a project publishes a port of the ingress, and is not meant for a node without the ingress."""
    if node in session.site.nodes and "manager" not in session.site.nodes[node].roles:
        return False
    if compose.swarm_features(project) and "node.role" in project.text:
        return False
    return _has_ingress_ports(session, project)


def _ingress_name(
    session: Session, project: Project, request: DeployRequest, previous: DeploymentRecord | None, needs_name: bool
) -> str:
    """Return the name that replaces the ports 80 and 443: from the option, the record, or the user's answer."""
    if request.ingress:
        if not _has_ingress_ports(session, project):
            hint = f"set ingress.address in the site file, or give a service `{routes.EXTENSION}`"
            raise BadInput("--ingress needs an ingress, and a service that publishes port 80 or 443", hint)
        return request.ingress
    if previous and previous.ingress_name:
        return previous.ingress_name

    can_ask = session.yes or session.dry_run or sys.stdin.isatty()
    if not needs_name or not can_ask:
        return ""
    name = ingress.host_name(project.name)
    question = f"ports 80 and 443 belong to the ingress, which can serve {project.name} at https://{name}.local instead"
    if session.yes or agrees(session, question, "add --ingress NAME", default=True):
        return name
    return ""


def _check_stack(project: Project, request: DeployRequest, problems: list[str]) -> None:
    if request.node:
        raise BadInput("--node is for apps", "give the stack's services a placement constraint")
    if project.replicate not in ("", compose.OFF):
        raise BadInput("only an app can be replicated, not a stack", "see `rpiomega help replication`")
    compose.refuse(project, problems)


def _deploy_stack(
    cluster: SshCluster,
    project: Project,
    converted: stack.Stack,
    builds: Builds,
    record: DeploymentRecord,
) -> None:
    for note in project.notes + converted.notes:
        cluster.say(f"note: {note}")
    images = {name: service["image"] for name, service in project.services.items() if name not in builds.users}
    pins = {image: record.images[image] for image in images.values() if image in record.images}
    # Swarm reports an image that it cannot resolve either.
    pins |= resolve_images(cluster, cluster.manager, {*images.values()} - pins.keys(), {}).pins
    built = builds.run()
    for name, service in converted.compose["services"].items():
        service["image"] = built.get(name) or pins.get(images[name], images[name])
        if name in built:  # Docker's own platform filter is empty for 32-bit ARM
            placement = service["deploy"].setdefault("placement", {})
            placement.setdefault("constraints", []).append(f"node.platform.arch == {builds.architecture}")
    record = replace(
        record,
        compose=converted.compose,
        files=converted.files,
        images=pins,
        private_values=converted.private_values,
        with_registry_auth=record.with_registry_auth or bool(built),
    )
    cluster.deploy_stack(project.name, record)
    if not cluster.dry_run:
        builds.collect()
