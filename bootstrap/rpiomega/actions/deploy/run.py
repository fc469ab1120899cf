"""`rpiomega deploy`: decides between an app and a stack, and deploys a stack."""

from __future__ import annotations

import dataclasses
import functools
import os
import shlex
import sys
import time
from collections.abc import Callable

from omega.apps.plans.facts import resolve_images
from omega.apps.record_store import PUBLIC_PERMISSION, DeploymentRecord
from omega.core import routes
from rpiomega.actions.build import Builds
from rpiomega.actions.deploy import app, records
from rpiomega.actions.deploy.app import DeployRequest
from rpiomega.actions.deploy.cluster import SshCluster
from rpiomega.actions.services import Swarm
from rpiomega.apps import compose, ingress, permissions, stack
from rpiomega.apps.app import Conversion
from rpiomega.apps.app import convert as convert_app
from rpiomega.apps.compose import Project
from rpiomega.errors import BadInput, Refused
from rpiomega.remote.session import Session

APP, STACK = "app", "stack"


def deploy(session: Session, project: Project, request: DeployRequest) -> None:
    """Deploy a project, and print its changes and URLs. A dry run prints only the changes.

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
    source = os.path.abspath(project.files[0])
    if (previous.source != source if previous else name in swarm.stacks) and not session.yes:
        origin = f"from {previous.source}" if previous else "without `rpiomega deploy`"
        cause = f"{source} would replace {name}, which was deployed {origin}"
        if not _agrees(session, cause, "choose another name with --name, or replace it with --yes", default=False):
            return
    ingress_name = _ingress_name(session, project, request, previous)
    project = ingress.with_name(project, ingress_name) if ingress_name else project
    project = dataclasses.replace(project, replicate=request.replicate or project.replicate)
    owners = {
        host: key for key, other in swarm.services.items() if other.state.stack != name for host in other.state.hosts
    }
    taken = {host.removesuffix(".local"): owner for host, owner in owners.items()}
    dashboard = session.site.cluster
    domain = session.site.ingress.domain
    taken |= dict.fromkeys(session.site.nodes, "a node")
    taken |= dict.fromkeys([dashboard, f"{dashboard}.{domain}"], "the cluster's dashboard")
    compose.refuse(project, permissions.problems(project))  # before anything reads the files
    builds = Builds(session, project, request.pull)
    problems = [*ingress.problems(project, taken), *builds.problems]
    if not ingress_name and _needs_name(session, project, request.node or (previous.node if previous else "")):
        problems.append(
            f"ports 80 and 443 belong to the ingress; add `--ingress {ingress.host_name(name)}` to get a name instead"
        )
    pins = {} if request.pull or not previous else previous.images
    deployed = permissions.deployed_mounts([*swarm.apps, *swarm.stacks], recorded)
    converted = stack.convert(project) if kind == STACK else convert_app(project)
    wanted = permissions.wanted(project, converted.compose, session.site, kind == STACK, deployed)
    if not domain and any(permission.startswith(PUBLIC_PERMISSION) for permission in wanted):
        session.warn("warning: without ingress.domain, guests cannot resolve a public route (`rpiomega help public`)")
    options = request.timeout, request.with_registry_auth
    record = DeploymentRecord(time.time(), *options, {}, {}, [], source, pins, ingress_name, permissions=wanted)
    permit = functools.partial(
        _permit, session, name, wanted, {*request.allow, *permissions.inherited(name, source, previous, deployed)}
    )
    try:
        if isinstance(converted, Conversion):
            deployment = app.AppDeployment(cluster, project, converted, builds, previous)
            deployment.deploy(record, request.node, problems, permit)
        elif request.node:
            raise BadInput("--node is for apps", "give the stack's services a placement constraint")
        elif project.replicate not in ("", compose.OFF):
            raise BadInput("only an app can be replicated, not a stack", "see `rpiomega help replication`")
        else:
            _deploy_stack(cluster, project, converted, builds, record, problems, permit)
    except Refused as error:
        error.subject = error.subject or project.source
        raise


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


def _needs_name(session: Session, project: Project, node: str) -> bool:
    """Return whether a project publishes a port of the ingress, and is not meant for a node without the ingress."""
    has_ingress = session.site.ingress.address and node not in {*session.site.nodes} - {
        n.name for n in session.site.managers
    }
    in_mesh = not compose.swarm_features(project) or "node.role" not in project.text
    return bool(has_ingress and in_mesh) and any(map(ingress.web_ports, project.services.values()))


def _ingress_name(session: Session, project: Project, request: DeployRequest, previous: DeploymentRecord | None) -> str:
    """Return the name that replaces the ports 80 and 443: from the option, the record, or the user's answer."""
    if request.ingress and not (
        session.site.ingress.address and any(map(ingress.web_ports, project.services.values()))
    ):
        hint = f"set ingress.address in the site file, or give a service `{routes.EXTENSION}`"
        raise BadInput("--ingress needs an ingress, and a service that publishes port 80 or 443", hint)
    if name := request.ingress or (previous.ingress_name if previous else ""):
        return name
    name = ingress.host_name(project.name)
    can_ask = session.yes or session.dry_run or sys.stdin.isatty()
    if can_ask and _needs_name(session, project, request.node or (previous.node if previous else "")):
        question = (
            f"ports 80 and 443 belong to the ingress, which can serve {project.name} at https://{name}.local instead"
        )
        return name if session.yes or _agrees(session, question, "add --ingress NAME", default=True) else ""
    return ""


def _permit(session: Session, name: str, wanted: dict[str, str], allowed: set[str], node: str) -> bool:
    """Print the permissions that a project wants on a node; return whether the user allows them. Raise BadInput."""
    if wanted:
        session.say(
            f"{name} wants more than its own folder and containers:", *permissions.lines(wanted, session.site, node)
        )
    new = [] if permissions.ALL in allowed else [key for key in wanted if key not in allowed]
    if not new:
        return True
    statement = f"{name} needs your permission for {', '.join(new)}"
    if any(wanted[key] == permissions.ROOT for key in new):
        statement += "; this gives it ROOT ACCESS"
    hint = f"if you trust the project, add {shlex.join(f'--allow={key}' for key in new)}"
    if session.yes and not session.dry_run:  # a script's --yes cannot cover what a later version wants
        raise BadInput(statement, hint)
    return _agrees(session, statement, hint, default=False)


def _agrees(session: Session, statement: str, hint: str, default: bool) -> bool:
    """Ask whether to go on. A dry run goes on. Raise BadInput if there is no terminal."""
    if session.dry_run:
        session.say(f"would ask: {statement}")
        return True
    if not sys.stdin.isatty():
        raise BadInput(statement, hint)
    session.say(statement)
    answer = input(f"Continue? [{'Y/n' if default else 'y/N'}] ").strip().lower()
    return answer in ("y", "yes") if answer else default


def _deploy_stack(
    cluster: SshCluster,
    project: Project,
    converted: stack.Stack,
    builds: Builds,
    record: DeploymentRecord,
    problems: list[str],
    permit: Callable[[str], bool],
) -> None:
    session = cluster.session
    compose.refuse(project, [*problems, *converted.problems])
    if not permit(""):
        return
    session.say(*(f"note: {note}" for note in (*project.notes, *converted.notes)))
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
    record = dataclasses.replace(record, compose=converted.compose, files=converted.files, images=pins)
    auth = record.with_registry_auth or bool(built)
    record = dataclasses.replace(record, private_values=converted.private_values, with_registry_auth=auth)
    cluster.deploy_stack(project.name, record)
    if not session.dry_run:
        builds.collect()
