"""Tells whose a container or a systemd unit is."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Annotated, Any

from omega.apps.model import naming
from omega.system import dockerd
from omega.system.schema import Matches, Name

# The kinds of owners. CONTAINER: one that rpiomega has not started. SYSTEM: any other program.
APP, STACK, CONTAINER, CLUSTER, SYSTEM = "app", "stack", "container", "cluster", "system"
Container = dict[str, Any]  # an entry of the Engine API's list of containers
OWN_PREFIX = "rpiomega-"
_UNIT_NAMES = {"init.scope": "systemd", "user.slice": "logins"}
_CLUSTER_UNITS = re.compile(r"rpiomega-.*|salt-.*|docker|containerd|keepalived|prometheus.*|docker-registry")


@dataclass(frozen=True)
class Owner:
    """
    Who uses a resource.

    :param name: of an app, a stack, a Compose project, a container or a systemd unit
    :param service: of the app, stack or project; "" if the resource belongs to the whole
    """

    kind: Annotated[str, Matches("app|stack|container|cluster|system")] = SYSTEM
    name: Name = ""
    service: Name = ""


def of_container(container: Container) -> Owner:
    """Return the owner of a container. Supervisors, sealed copies and the ingress belong to the cluster."""
    labels = container.get("Labels") or {}
    name = container["Names"][0].removeprefix("/")
    project = labels.get(naming.PROJECT_LABEL, "")
    service = labels.get(naming.SERVICE_LABEL, "")
    if naming.SUPERVISOR_LABEL in labels:
        return _owner(CLUSTER, "supervisors")
    if naming.is_sealed(project):
        return _owner(CLUSTER, project)
    if app := labels.get(naming.APP_LABEL):
        return _owner(APP, app, service)
    if swarm_service := labels.get(dockerd.SERVICE_NAME):
        stack = labels.get(dockerd.STACK_NAME, swarm_service)
        if stack.startswith(OWN_PREFIX):
            return _owner(CLUSTER, stack)
        return _owner(STACK, stack, swarm_service.removeprefix(f"{stack}_"))
    if name.startswith(OWN_PREFIX):
        return _owner(CLUSTER, name)
    return _owner(CONTAINER, project or name, service)


def of_unit(unit: str) -> Owner:
    """Return the owner of a systemd unit, such as ``docker.service``."""
    name = _UNIT_NAMES.get(unit) or unit.removesuffix(".service").partition("@")[0]
    return _owner(CLUSTER if _CLUSTER_UNITS.fullmatch(name) else SYSTEM, name)


def as_name(text: str) -> str:
    """Return a text as a `Name`. An image can set any label, and one odd name must not invalidate the whole answer."""
    return re.sub(r"[^A-Za-z0-9_.-]|^[.-]", "_", text)[:64]


def _owner(kind: str, name: str, service: str = "") -> Owner:
    return Owner(kind, as_name(name), as_name(service))
