"""
Connect a stack's services to the ingress: expand `x-ingress` to Traefik's labels, and adapt labels that were written
for another installation of Traefik.

Labels: https://doc.traefik.io/traefik/reference/routing-configuration/other-providers/swarm/
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

import yaml

from omega.core import routes
from omega.core.app_version import SUPERVISOR_LABEL
from omega.core.dockerd import STACK_NAME
from omega.core.routes import EXTENSION, NETWORK
from omega.swarm.api import SwarmError

SERVICE = "rpiomega-ingress_traefik"  # created by salt/ingress/traefik.sls
HTTP, HTTPS = "web", "websecure"  # the entry points
_ENTRY_POINTS = {"http": HTTP, "https": HTTPS, "web-secure": HTTPS, "secure": HTTPS}
# Traefik ignores the case of a label's key.
_ROUTER = re.compile(r"traefik\.(http|tcp)\.routers\..+", re.IGNORECASE)
_ENTRY_POINT_LABEL = re.compile(r"traefik\.(http|tcp)\.routers\.[^.]+\.entrypoints", re.IGNORECASE)
_RESOLVER_LABEL = re.compile(r"(traefik\.\w+\.routers\.[^.]+\.tls)\.certresolver", re.IGNORECASE)
_NETWORK_LABEL = re.compile(r"traefik\.(docker|swarm)\.network", re.IGNORECASE)
_PORT_LABEL = re.compile(r"traefik\.\w+\.services\.[^.]+\.loadbalancer\.server\.(port|url)", re.IGNORECASE)
_SCHEME_LABEL = re.compile(r"(traefik\.http\.services\.[^.]+\.loadbalancer)\.server\.scheme", re.IGNORECASE)
_DEFINITION = re.compile(r"traefik\.http\.(router|service)s\.([^.]+)\..+", re.IGNORECASE)

Spec = dict[str, Any]


class Routing:
    """
    The routes of one stack.

    :param stack: the stack's name
    :param paths: its compose files, later files overriding earlier ones
    :param site: the pillar's `rpiomega`
    :raises SwarmError: "refused" for an invalid `x-ingress`
    """

    def __init__(self, stack: str, paths: Iterable[str], site: dict[str, Any]) -> None:
        settings = site.get("ingress") or {}
        self.stack, self.enabled = stack, bool(settings.get("address"))
        self._domains = ["local", settings["domain"]] if settings.get("domain") else ["local"]
        self._extensions = {f"{stack}_{name}": routes.entries(value) for name, value in self._read(paths).items()}
        owners = {name: f"node {name}" for name in site.get("nodes") or {}}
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
        # Files for `docker compose` label the container, but the Swarm provider reads only the service's labels.
        of_container = (task.get("ContainerSpec") or {}).get("Labels") or {}
        labels = {key: value for key, value in of_container.items() if key.startswith("traefik.")}
        labels.update({**self._extension_labels(spec["Name"]), **(spec.get("Labels") or {})})
        if not _has_route(labels):
            return spec
        networks = [] if SUPERVISOR_LABEL in labels else task.get("Networks") or []
        if not _joins(spec, NETWORK):
            networks = [*networks, {"Target": NETWORK}]
        labels = {"traefik.enable": "true", **_adapted(labels)}
        return {**spec, "Labels": labels, "TaskTemplate": {**task, "Networks": networks}}

    def check(self, specs: Sequence[Spec], services: Iterable[dict[str, Any]]) -> None:
        """
        Raise SwarmError ("refused") if a route cannot work, or would take over a route of another stack.

        :param specs: the results of `routed`
        :param services: the swarm's current services
        """
        others = [item["Spec"] for item in services if (item["Spec"].get("Labels") or {}).get(STACK_NAME) != self.stack]
        owners = {claim: other["Name"] for other in others for claim in _claims(other)}
        for spec in filter(self.is_routed, specs):
            service = f"service {spec['Name']}"
            if _joins(spec, "host"):
                raise self._refused(f"{service}: the ingress cannot reach the host network", "use an overlay network")
            if not any(map(_PORT_LABEL.fullmatch, spec["Labels"])):
                hint = "add the label traefik.http.services.NAME.loadbalancer.server.port"
                raise self._refused(f"{service}: Traefik cannot detect the port of a Swarm service", hint)
            for claim in _claims(spec):
                if claim in owners:
                    cause = f"{service}: {claim} belongs to service {owners[claim]}"
                    raise self._refused(cause, "choose another name, or remove that service")

    def is_routed(self, spec: Spec) -> bool:
        """Return whether the ingress routes to a service; `spec` is a result of `routed`."""
        return self.enabled and _has_route(spec.get("Labels") or {})

    def _extension_labels(self, service: str) -> dict[str, str]:
        labels = {}
        for number, extension in enumerate(self._extensions.get(service, ())):
            router = service.replace(".", "-") + (f"-{number}" if number else "")
            rule = " || ".join(f"Host(`{extension['name']}.{domain}`)" for domain in self._domains)
            server = f"traefik.http.services.{router}.loadbalancer.server"
            labels[f"traefik.http.routers.{router}.rule"] = rule
            labels[f"traefik.http.routers.{router}.service"] = router
            labels.update({f"{server}.{key}": str(extension[key]) for key in ("port", "scheme") if key in extension})
        return labels

    def _read(self, paths: Iterable[str]) -> dict[str, Any]:
        """Return {service: its extension}. The Docker CLI drops extensions, so they are read from the files."""
        extensions = {}
        for path in paths:
            with open(path, "rb") as file:
                content = file.read()
            if EXTENSION.encode() not in content:
                continue
            try:
                services = yaml.safe_load(content).get("services") or {}
            except yaml.YAMLError:  # the message may quote a secret
                raise self._refused(f"cannot read {EXTENSION}", "check the compose files with `yamllint`") from None
            extensions.update({name: item[EXTENSION] for name, item in services.items() if EXTENSION in (item or {})})
        return extensions

    def _refused(self, cause: str, hint: str) -> SwarmError:
        return SwarmError("refused", f"stack {self.stack}: {cause}", hint)


def _has_route(labels: dict[str, str]) -> bool:
    return labels.get("traefik.enable", "true").lower() == "true" and any(map(_ROUTER.fullmatch, labels))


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
            result[key] = ",".join(_ENTRY_POINTS.get(name, name) for name in value.replace(" ", "").split(","))
        elif not _NETWORK_LABEL.fullmatch(key):
            result[key] = re.sub(r"@docker\b", "@swarm", value) if _ROUTER.fullmatch(key) else value
    # A service that speaks only HTTPS has a self-signed certificate.
    for scheme in filter(None, (_SCHEME_LABEL.fullmatch(key) for key, value in labels.items() if value == "https")):
        if f"{scheme[1]}.serverstransport".lower() not in map(str.lower, labels):
            result[f"{scheme[1]}.serverstransport"] = routes.SELF_SIGNED
    # Port 80 only redirects, so a service that has no other entry point moves to HTTPS.
    entry_points = [key for key in result if _ENTRY_POINT_LABEL.fullmatch(key)]
    if all(result[key] == HTTP for key in entry_points):
        result.update(dict.fromkeys(entry_points, HTTPS))
    return result


def _claims(spec: Spec) -> list[str]:
    """Return what only one stack can have. Traefik drops routers and services that are defined twice."""
    labels = spec.get("Labels") or {}
    if not _has_route(labels):
        return []
    # Stacks may share a host name if their rules select different paths.
    without_paths = {key: value for key, value in labels.items() if not re.search(r"\bPath\w*\(", value)}
    names = [f"the name {host}" for host in routes.hosts({"Labels": without_paths})]
    definitions = filter(None, map(_DEFINITION.fullmatch, labels))
    return names + sorted({f"the Traefik {match[1].lower()} {match[2]}" for match in definitions})
