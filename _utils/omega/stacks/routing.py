"""
Connect a stack's services to the ingress: expand `x-ingress` to Traefik's labels, and adapt labels that were written
for another installation of Traefik.

Containers on one network can reach each other, and read each other's traffic. So each stack has its own network with
Traefik (omega.stacks.route_networks). The supervisors of apps run only our code, and share one.

Labels: https://doc.traefik.io/traefik/reference/routing-configuration/other-providers/swarm/
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import yaml

from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.board.site import nodes as site_nodes
from omega.cluster.swarm.api import SwarmError
from omega.system import limited_yaml, remote_placement, routes
from omega.system.dockerd import STACK_NAME
from omega.system.routes import EXTENSION, HTTP, HTTPS, NETWORK

SERVICE = f"{routes.INGRESS_STACK}_traefik"  # created by salt/ingress/traefik.sls
# Traefik ignores the case of a label's key.
_ROUTER = re.compile(r"traefik\.(http|tcp)\.routers\..+", re.IGNORECASE)
_ENTRY_POINT_LABEL = re.compile(r"traefik\.(http|tcp)\.routers\.[^.]+\.entrypoints", re.IGNORECASE)
_RESOLVER_LABEL = re.compile(r"(traefik\.\w+\.routers\.[^.]+\.tls)\.certresolver", re.IGNORECASE)
_NETWORK_LABEL = re.compile(r"traefik\.(docker|swarm)\.network", re.IGNORECASE)
_PORT_LABEL = re.compile(r"traefik\.\w+\.services\.[^.]+\.loadbalancer\.server\.(port|url)", re.IGNORECASE)
_SCHEME_LABEL = re.compile(r"(traefik\.http\.services\.[^.]+\.loadbalancer)\.server\.scheme", re.IGNORECASE)
_DEFINITION = re.compile(r"traefik\.(http|tcp)\.(router|service|middleware)s\.([^.]+)\..+", re.IGNORECASE)

Spec = dict[str, Any]


class Routing:
    """
    The routes of one stack.

    :param stack: the stack's name
    :param extensions: {service: its `x-ingress`}
    :param site: the pillar's `rpiomega`
    :raises SwarmError: "refused" for an invalid `x-ingress`
    """

    def __init__(self, stack: str, extensions: Mapping[str, Any], site: dict[str, Any]) -> None:
        settings = site.get("ingress") or {}
        self.stack = stack
        self.enabled = bool(settings.get("address"))
        self.network = routes.STACK_NETWORK_PREFIX + stack
        self._remote = site_nodes.remote(site)
        self._suffixes = [".local", f".{settings['domain']}"] if settings.get("domain") else [".local"]
        self._extensions = {f"{stack}_{name}": routes.entries(value) for name, value in extensions.items()}
        owners = {name: f"node {name}" for name in site.get("nodes") or {}}
        owners[site.get("cluster", "")] = "the cluster's dashboard"
        for service, extension in [(name, entry) for name, entries in self._extensions.items() for entry in entries]:
            if problem := routes.problem(extension):
                raise self._refused(f"service {service}: {EXTENSION} {problem}", routes.HINT)
            if owner := owners.get(extension["name"]):
                raise self._refused(f"service {service}: {extension['name']} is the name of {owner}", "choose another")
            owners[extension["name"]] = f"service {service}"

    @property
    def warnings(self) -> list[str]:
        """A message for each `x-ingress` that has no effect."""
        if self.enabled:
            return []
        return [
            f"service {name}: {EXTENSION} is ignored; set ingress.address in the site file" for name in self._extensions
        ]

    def routed(self, spec: Spec) -> Spec:
        """Return a service spec with the labels and the network that the ingress needs; unchanged without a route."""
        if not self.enabled:
            return spec
        task = spec["TaskTemplate"]
        if _joins(spec, NETWORK):
            own = [{**item, "Target": self.network} if item["Target"] == NETWORK else item for item in task["Networks"]]
            spec = {**spec, "TaskTemplate": (task := {**task, "Networks": own})}
        # Files for `docker compose` label the container, but the Swarm provider reads only the service's labels.
        container = task.get("ContainerSpec") or {}
        labels = {key: value for key, value in (container.get("Labels") or {}).items() if key.startswith("traefik.")}
        if SUPERVISOR_LABEL in (spec.get("Labels") or {}):
            labels = {}  # they are for the owner's own Traefik
        labels |= routes.extension_labels(spec["Name"], self._extensions.get(spec["Name"], []), self._suffixes)
        labels |= spec.get("Labels") or {}
        if not _has_route(labels):
            return spec
        network = self.network
        if SUPERVISOR_LABEL in labels:
            # Root on a remote node could use the shared network. The app must not route packets through its supervisor.
            if not remote_placement.pinned_node(spec, self._remote):
                network = routes.APPS_NETWORK
            container = {**container, "Sysctls": {"net.ipv4.ip_forward": "0"}}
            task = {**task, "ContainerSpec": container, "Networks": [{"Target": network}]}
        elif not _joins(spec, network):
            task = {**task, "Networks": [*(task.get("Networks") or []), {"Target": network}]}
        labels = {"traefik.enable": "true", **_adapted(labels), "traefik.swarm.network": network}
        return {**spec, "Labels": labels, "TaskTemplate": task}

    def needs_network(self, specs: Iterable[Spec]) -> bool:
        """Return whether one of these results of `routed` joins the stack's own `network`."""
        return any(_joins(spec, self.network) for spec in specs)

    def check(self, specs: Sequence[Spec], services: Iterable[dict[str, Any]]) -> None:
        """
        Raise SwarmError ("refused") if a route cannot work, or would take over a route of another stack.

        :param specs: the results of `routed`
        :param services: the swarm's current services
        """
        others = [item["Spec"] for item in services if (item["Spec"].get("Labels") or {}).get(STACK_NAME) != self.stack]
        owners = {claim: (other["Name"], value) for other in others for claim, value in _claims(other).items()}
        for problem in routes.label_problems({spec["Name"]: spec.get("Labels") or {} for spec in specs}):
            raise self._refused(problem, "")
        for spec in specs:
            service = f"service {spec['Name']}"
            if self.is_routed(spec) and _joins(spec, "host"):
                raise self._refused(f"{service}: the ingress cannot reach the host network", "use an overlay network")
            if self.is_routed(spec) and not any(map(_PORT_LABEL.fullmatch, spec["Labels"])):
                hint = "add the label traefik.http.services.NAME.loadbalancer.server.port"
                raise self._refused(f"{service}: Traefik cannot detect the port of a Swarm service", hint)
            for claim, value in _claims(spec).items():
                if claim in owners and not (value and value == owners[claim][1]):
                    cause = f"{service}: {claim} belongs to service {owners[claim][0]}"
                    raise self._refused(cause, "choose another name, or remove that service")

    def is_routed(self, spec: Spec) -> bool:
        """Return whether the ingress routes to a service; `spec` is a result of `routed`."""
        return self.enabled and _has_route(spec.get("Labels") or {})

    def _refused(self, cause: str, hint: str) -> SwarmError:
        return SwarmError("refused", f"stack {self.stack}: {cause}", hint)


def read_extensions(stack: str, paths: Iterable[str]) -> dict[str, Any]:
    """Return {service: its `x-ingress`} of Compose files, because the Docker CLI drops it. Later files override."""
    extensions = {}
    for path in paths:
        with open(path, "rb") as file:
            content = file.read()
        if EXTENSION.encode() not in content:
            continue
        try:
            services = yaml.load(content, limited_yaml.ComposeLoader).get("services") or {}
        except yaml.YAMLError:  # the message may quote a secret
            cause = f"stack {stack}: cannot read {EXTENSION}"
            raise SwarmError("refused", cause, "check the compose files with `yamllint`") from None
        extensions.update({name: item[EXTENSION] for name, item in services.items() if EXTENSION in (item or {})})
    return extensions


def _has_route(labels: dict[str, str]) -> bool:
    return not routes.is_disabled(labels) and any(map(_ROUTER.fullmatch, labels))


def _joins(spec: Spec, network: str) -> bool:
    return any(item["Target"] == network for item in spec["TaskTemplate"].get("Networks") or [])


def _adapted(labels: dict[str, str]) -> dict[str, str]:
    """Return labels with this ingress's entry points, network and certificates in place of another installation's."""
    result: dict[str, str] = {}
    for key, value in labels.items():
        if resolver := _RESOLVER_LABEL.fullmatch(key):
            # Traefik rejects `tls=true` beside other `tls.` labels.
            if sum(other.startswith(resolver[1]) for other in labels) == 1:
                result[resolver[1]] = "true"
        elif _ENTRY_POINT_LABEL.fullmatch(key):
            result[key] = _adapted_entry_points(value)
        elif not _NETWORK_LABEL.fullmatch(key):
            result[key] = re.sub(r"@docker\b", "@swarm", value) if _ROUTER.fullmatch(key) else value
    # A service that speaks only HTTPS has a self-signed certificate.
    for scheme in filter(None, (_SCHEME_LABEL.fullmatch(key) for key, value in labels.items() if value == "https")):
        if f"{scheme[1]}.serverstransport".lower() not in map(str.lower, labels):
            result[f"{scheme[1]}.serverstransport"] = routes.SELF_SIGNED
    # Without `tls: false` port 80 only redirects, so a service that has no other entry point moves to HTTPS.
    plain = [key.replace(".priority", ".entrypoints") for key in result if result[key] == str(routes.PLAIN_PRIORITY)]
    entry_points = [key for key in result if _ENTRY_POINT_LABEL.fullmatch(key) and key not in plain]
    if all(result[key] == HTTP for key in entry_points):
        result.update(dict.fromkeys(entry_points, HTTPS))
    return result


def _adapted_entry_points(label_value: str) -> str:
    """Return a router's entry points by their names in this ingress. A public router also answers at home."""
    names = []
    for name in routes.entry_point_names(label_value):
        if name in routes.PUBLIC_ENTRY_POINTS:
            names.append(routes.PUBLIC_ENTRY_POINTS[name])
        names.append(routes.ENTRY_POINTS.get(name, name))
    return ",".join(dict.fromkeys(names))


def _claims(spec: Spec) -> dict[str, dict[str, str]]:
    """
    Return what only one stack can have. Traefik merges or drops the definitions that have the same name.

    :return: {description: the labels of a middleware, which another stack may repeat; otherwise {}}
    """
    labels = spec.get("Labels") or {}
    claims: dict[str, dict[str, str]] = {f"the name {host}": {} for host in sorted(routes.claimed_hosts(labels))}
    if routes.is_disabled(labels):
        return claims
    for match in filter(None, map(_DEFINITION.fullmatch, labels)):
        definition = claims.setdefault(f"the {match[1].upper()} {match[2].lower()} {match[3]}", {})
        if match[2].lower() == "middleware":
            definition[match[0].lower()] = labels[match[0]]
    return claims
