"""Finds the containers that may stand in front of others, and tells the owner's reverse proxy from a web server."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from rpiomega.apps.proxy import caddy, known, nginx, traefik
from rpiomega.apps.proxy.configuration import MAX_ROUTES, Configuration
from rpiomega.apps.proxy.container import ProjectService, Unreadable
from rpiomega.apps.proxy.known import CADDY, CADDY_DOCKER_PROXY, NGINX, PROXY_MANAGER, SWAG, TRAEFIK
from rpiomega.apps.proxy.route import Route, combined, not_understood, unknown_routes

UNKNOWN = "unknown program"
# These programs are nothing but proxies. Caddy and nginx count only if their configuration shows it.
_IMAGES = {
    TRAEFIK: "traefik",
    CADDY_DOCKER_PROXY: "caddy-docker-proxy",
    PROXY_MANAGER: "nginx-proxy-manager|npmplus",
    SWAG: "swag",
}
_CONFIGURATIONS = {CADDY: re.compile("/etc/caddy(/.*)?|.*/Caddyfile"), NGINX: re.compile("/etc/nginx(/.*)?")}
_NAME_OF_A_PROXY = re.compile("proxy|traefik|caddy|nginx|envoy|openresty|zoraxy")


@dataclass(frozen=True)
class Proxy:
    """A container that may take requests for other containers.

    :param program: such as Traefik, or UNKNOWN
    :param serves_host: it is there for the whole machine, and not only for the containers on its networks
    :param unreadable: why none of its configuration could be read, or ""
    """

    container: ProjectService
    program: str
    routes: list[Route]
    serves_host: bool = True
    unreadable: str = ""

    def __str__(self) -> str:
        return f"{self.container} ({self.program})"

    @property
    def competes_with_ingress(self) -> bool:
        """Whether the owner has to choose between it and the ingress."""
        container = self.container
        return self.serves_host and bool(container.web_ports) and self.program != UNKNOWN and not container.unread


def find(containers: Sequence[ProjectService]) -> list[Proxy]:
    """Return the known proxies and web servers of one machine on any port, and whatever else has port 80 or 443."""
    proxies = []
    for container in containers:
        program = program_of(container.service)
        is_named_proxy = bool(_NAME_OF_A_PROXY.search(container.service.get("image", "")))
        if program and not container.unread:
            proxies.append(_read(container, program, containers))
        elif program:
            routes = [unknown_routes(f"{container} {container.unread}")]
            proxies.append(Proxy(container, program, routes, program in _IMAGES or bool(container.web_ports)))
        elif container.web_ports and (is_named_proxy or not container.is_on_host_network):
            routes = [unknown_routes(not_understood(f"the image of {container}, which has port 80 or 443"))]
            proxies.append(Proxy(container, UNKNOWN, routes, is_named_proxy))
    return proxies


def _read(container: ProjectService, program: str, containers: Sequence[ProjectService]) -> Proxy:
    configuration = Configuration(container)
    unreadable = ""
    try:
        routes = combined(_limited(_read_routes(program, configuration, containers)))
    except Unreadable as error:
        unreadable = str(error)
        routes = [unknown_routes(f"the proxy cannot be read: {error}")]
    serves_host = program in _IMAGES or (bool(container.web_ports) and _serves_others(container, program, routes))

    if part := next(known.unknown_parts(container, program, configuration.variables), ""):
        routes.append(unknown_routes(not_understood(part)))
    doubt = next((route.doubt for route in routes if route == unknown_routes(route.doubt)), "")
    if container.web_address:
        doubt = doubt or f"the proxy answers only on {container.web_address}"
    return Proxy(container, program, [route.doubted(doubt) for route in routes], serves_host, unreadable)


def _read_routes(program: str, configuration: Configuration, containers: Sequence[ProjectService]) -> Iterable[Route]:
    if program == TRAEFIK:
        return traefik.read(configuration, containers)
    if program in (CADDY, CADDY_DOCKER_PROXY):  # a custom build of Caddy may read labels too
        return caddy.read(configuration, containers)
    return nginx.read(configuration)


def _limited(routes: Iterable[Route]) -> Iterable[Route]:
    count = 0
    for route in routes:
        count += len(route.hosts) or 1
        if count > MAX_ROUTES:
            raise Unreadable(f"it has more than the limit of {MAX_ROUTES} routes")
        yield route


def program_of(service: dict[str, Any]) -> str:
    """Return the program that a service runs, if that can be a proxy; else ""."""
    image = re.split("[:@]", str(service.get("image", "")).rpartition("/")[2])[0]
    for program, pattern in _IMAGES.items():
        if re.fullmatch(pattern, image):
            return program
    mounts = [mount for key in ("volumes", "configs") for mount in service.get(key, [])]
    for program, configuration in _CONFIGURATIONS.items():
        if any(configuration.fullmatch(mount.get("target", "")) for mount in mounts):
            return program
    return {"caddy": CADDY, "nginx": NGINX}.get(image, "")


def _serves_others(container: ProjectService, program: str, routes: list[Route]) -> bool:
    """Return whether a web server is more than the front of its own app."""
    project = container.project
    if any(project.model["networks"][key].get("external") for key in container.networks.values()):
        return any(route.upstream for route in routes if route != unknown_routes(route.doubt))
    upstreams = {route.upstream.host for route in routes if route.upstream and route.names}
    if program == CADDY:  # it wants a certificate for each name, so it does not work behind the ingress
        return bool(upstreams)
    own = {name for service in project.services for name in ProjectService(project, service).dns_names}
    names = {route.names[0] for route in routes if route.upstream and route.names}
    return bool(upstreams - own) or (len(upstreams) > 1 and len(names) > 1)
