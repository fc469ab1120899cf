"""The routes of a project."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from omega.apps.model import naming
from omega.apps.model.naming import host_name
from omega.apps.model.version import Forward
from omega.system import routes
from rpiomega.apps.project.compose import Project, all_labels

LABELS_KEY = "x-ingress-labels"  # of a service; false leaves its labels to the owner's own Traefik
_ROUTER = re.compile(r"traefik\.(http|tcp)\.routers\.([^.]+)\.(.+)", re.IGNORECASE)
_SERVICE = re.compile(r"traefik\.(http|tcp)\.services\.([^.]+)\.(.+)", re.IGNORECASE)
_PORT = "loadbalancer.server.port"


def problems(project: Project, taken: Mapping[str, str]) -> Iterator[str]:
    """Yield what is wrong with the project's routes. `taken`: {name without .local: its owner}."""
    owners = dict(taken)
    has_routes = any(is_routed(project, name) for name in project.services)
    if project.address and not has_routes and (owner := taken.get(host_name(project.name))):
        yield f"the name {host_name(project.name)}.local belongs to {owner}; choose another with --name"
    yield from routes.label_problems({name: traefik_labels(project, name) for name in project.services})
    for name, service in project.services.items():
        for host in sorted(routes.claimed_hosts(traefik_labels(project, name))):
            if owner := taken.get(host.removesuffix(".local")):
                yield f"service {name}: the name {host} belongs to {owner}; choose another"
        for entry in routes.entries(service.get(routes.EXTENSION, [])):
            if problem := routes.problem(entry):
                yield f"service {name}: {routes.EXTENSION} {problem}; {routes.HINT}"
            elif entry["name"] in owners:
                yield f"service {name}: the name {entry['name']} belongs to {owners[entry['name']]}; choose another"
            else:
                owners[entry["name"]] = f"service {name}"


def notes(project: Project) -> Iterator[str]:
    """Yield a note for each key that may be a misspelled `x-ingress`."""
    for name, service in project.services.items():
        if routes.EXTENSION not in service and (typos := difflib.get_close_matches(routes.EXTENSION, service, 1, 0.8)):
            yield f"service {name}: {typos[0]} is ignored; did you mean {routes.EXTENSION}?"


def traefik_labels(project: Project, name: str) -> dict[str, str]:
    """Return the labels with which a service asks the ingress for a route; none if they are for another Traefik."""
    labels = all_labels(project.services[name])
    has_own = any(re.search(r"(^|/)traefik(:|@|$)", other.get("image", "")) for other in project.services.values())
    is_foreign = has_own or project.services[name].get(LABELS_KEY) is False
    if is_foreign or labels.get("traefik.enable", "true").lower() != "true":
        return {}
    return {key: value for key, value in labels.items() if key.startswith("traefik.")}


def is_routed(project: Project, name: str) -> bool:
    """Return whether a service has a route."""
    entries = routes.entries(project.services[name].get(routes.EXTENSION, []))
    return bool(entries) or any(map(_ROUTER.fullmatch, traefik_labels(project, name)))


def declines_name(service: dict[str, Any]) -> bool:
    """Return whether a service has `x-ingress: none`."""
    return service.get(routes.EXTENSION) == routes.NONE


def is_reachable(service: dict[str, Any]) -> bool:
    """Return whether the ingress can reach a service in its `network_mode`."""
    return service.get("network_mode", "bridge").partition(":")[0] in ("bridge", "host", "service")


class Routes:
    """The routes of an app, moved to its supervisor, which has a port for each target.

    :param exposed: {service: the TCP ports of its image}; Traefik uses the lowest port if no label names one
    :ivar problems: why a route cannot work
    """

    def __init__(self, project: Project, exposed: Mapping[str, Collection[int]]) -> None:
        self.forwards: list[Forward] = []
        self.labels: dict[str, str] = {}
        self.extension: list[dict[str, Any]] = []
        self.problems: list[str] = []
        for name, service in sorted(project.services.items()):
            for entry in routes.entries(service.get(routes.EXTENSION, [])):
                self.extension.append({**entry, "port": self._port(name, entry["port"])})
            ports = {port["target"] for port in service.get("ports", [])} | {*exposed.get(name, ())}
            ports |= {int(port) for port in service.get("expose", []) if str(port).isdigit()}
            self._add_labels(f"{project.name}-{name}", name, traefik_labels(project, name), min(ports, default=0))

    def _add_labels(self, default: str, service: str, labels: dict[str, str], port: int) -> None:
        """Add a container's labels. Beside those of other containers, each router must name its Traefik service."""
        self.labels |= labels
        known = {key.lower() for key in labels}
        routers = {(match[1].lower(), match[2]) for match in map(_ROUTER.fullmatch, labels) if match}
        targets = {(match[1].lower(), match[2]) for match in map(_SERVICE.fullmatch, labels) if match}
        for protocol, router in sorted(routers):
            if (key := f"traefik.{protocol}.routers.{router}.service").lower() not in known:
                self.labels[key] = min((name for kind, name in targets if kind == protocol), default=host_name(default))
                targets.add((protocol, self.labels[key]))
        for protocol, target in sorted(targets):
            key = f"traefik.{protocol}.services.{target}.{_PORT}"
            key = next((given for given in labels if given.lower() == key.lower()), key)
            number = labels.get(key, str(port))
            if not number.isdigit() or not int(number):
                self.problems.append(f"service {service}: its image exposes no port; add the label {key}")
            else:
                self.labels[key] = str(self._port(service, number))

    def _port(self, service: str, port: int | str) -> int:
        if (forward := Forward(service, int(port))) not in self.forwards:
            self.forwards.append(forward)
        return naming.FIRST_FORWARD_PORT + self.forwards.index(forward)
