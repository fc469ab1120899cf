"""What changes in a household's projects if the ingress takes a proxy's routes, or if the proxy keeps them.

A service whose login the ingress cannot ask for gets no name at all.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from omega.system import routes
from rpiomega.apps.project import ingress
from rpiomega.apps.proxy import traefik
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.apps.proxy.known import TRAEFIK
from rpiomega.apps.proxy.recognition import Proxy
from rpiomega.apps.proxy.route import Route, Upstream

_LOOPBACK = ("localhost", "127.0.0.1", "0.0.0.0")
_DOCKER_HOST = ("host.docker.internal", "172.17.0.1")
_DOCKER_POOL = "172."  # how the addresses begin that Docker gives to containers


@dataclass(frozen=True)
class Household:
    """The containers of one machine.

    :param addresses: that machine's addresses and names, as far as they are known
    :param taken: {a name of the ingress, without .local: its owner}
    :param domain: the site's
    :param proxies: all that may stand in front of the containers
    """

    containers: Sequence[ProjectService]
    addresses: Collection[str] = ()
    taken: Mapping[str, str] = field(default_factory=dict)
    domain: str = ""
    proxies: Sequence[Proxy] = ()


@dataclass(frozen=True)
class Outcome:
    """What becomes of a route. `url`: at the ingress, or "". `remark`: why it has none, or what to know about it."""

    route: Route
    target: str
    url: str
    remark: str

    @property
    def cells(self) -> tuple[str, str, str]:
        """Its host name, its target and its fate."""
        outcome = self.url or "not taken"
        return ", ".join(self.route.hosts) or "*", self.target, f"{outcome}: {self.remark}" if self.remark else outcome


@dataclass
class Handover:
    """The plan for a proxy.

    :param settings: {container: the keys that its service gets}
    :param outcomes: one for each route, if the ingress takes over
    :param unnamed: {container that gets no name: why}
    """

    settings: dict[ProjectService, dict[str, Any]] = field(default_factory=dict, repr=False)
    outcomes: list[Outcome] = field(default_factory=list)
    unnamed: dict[ProjectService, str] = field(default_factory=dict)

    def set(self, container: ProjectService, key: str, value: Any) -> None:
        """Give a key to a container's service."""
        self.settings.setdefault(container, {})[key] = value

    def withhold_name(self, container: ProjectService, reason: str) -> None:
        """Keep a service from getting a name. One that its file already has is the owner's decision."""
        if routes.EXTENSION not in container.service and not container.unread:
            self.set(container, routes.EXTENSION, routes.NONE)
            self.unnamed.setdefault(container, reason)

    def warnings(self) -> Iterator[str]:
        """Yield a line for each service that gets no name."""
        for container, reason in self.unnamed.items():
            yield f"warning: {container} gets no name of the cluster: {reason} (`rpiomega help proxy logins`)"


def keep(household: Household) -> Handover:
    """Return the plan if all proxies keep their routes: the ingress must not offer a way around them."""
    handover = Handover()
    for proxy in household.proxies:
        _protect(handover, proxy, household)
    return handover


def take_over(proxy: Proxy, household: Household) -> Handover:
    """Return the plan for a proxy that the ingress replaces."""
    handover = Handover()
    named: dict[str, Route] = {}
    problems = {route: _problem(route, proxy, household, named) for route in proxy.routes}
    native = {item for item in _served_by_labels(proxy, household) if not item.unread}
    for route, problem in problems.items():
        if problem and route.is_protected:
            for container in _exposed_by(route, proxy, household):
                handover.withhold_name(container, f"it could be without a login that it has now, because {problem}")
    for container in household.containers:
        if container not in native and proxy.program == TRAEFIK and traefik.options_of([container.labels]):
            handover.set(container, ingress.LABELS_KEY, False)

    for route, problem in problems.items():
        is_native = route.is_native and target_of(route, proxy, household)[0] in native
        handover.outcomes.append(_serve(replace(route, is_native=is_native), problem, proxy, household, handover))
    for container in native & handover.unnamed.keys():  # its labels serve it, with its login
        del handover.unnamed[container]
    # What this proxy serves without a login is open, whatever another one does.
    served = native | {item for item, settings in handover.settings.items() if routes.EXTENSION in settings}
    for other in household.proxies:
        if other.container is not proxy.container:
            _protect(handover, other, household, served)
    return handover


def targets(proxy: Proxy, household: Household) -> dict[Route, tuple[ProjectService, int]]:
    """Return {a route that the ingress may take: its container and port}."""
    found = {}
    for route in proxy.routes:
        container, port = target_of(route, proxy, household)
        if container and not container.unread and (route.is_native or not route.problem):
            found[route] = container, port
    return found


def _protect(handover: Handover, proxy: Proxy, household: Household, served: Collection[ProjectService] = ()) -> None:
    """Keep the ingress from offering a way around a proxy that stays, to any container but those `served`."""
    for route in proxy.routes:
        if not route.is_protected:
            continue
        reason = f"{proxy.container} may ask for a login in front of it"
        for container in _exposed_by(route, proxy, household):
            if container not in served:
                handover.withhold_name(container, f"{reason}, and {route.doubt}" if route.doubt else reason)
    for container in household.containers:
        if container not in served and proxy.program == TRAEFIK and traefik.options_of([container.labels]):
            handover.set(container, ingress.LABELS_KEY, False)


def _served_by_labels(proxy: Proxy, household: Household) -> set[ProjectService]:
    """Return the containers all of whose labels work in the ingress."""
    native = set()
    foreign = set()
    for route in proxy.routes:
        if route.is_native:
            native.update(_named_by(route, proxy, household))
        elif route.upstream and route.upstream.project:
            foreign.update(_named_by(route, proxy, household))
    return native - foreign


def _serve(route: Route, problem: str, proxy: Proxy, household: Household, handover: Handover) -> Outcome:
    """Add a route's `x-ingress` to a plan, if it can have one."""
    container, port = target_of(route, proxy, household)
    target = _describe_target(route, container, port)
    if container in handover.unnamed:
        problem = problem or "another route to this service has a login that the ingress lacks"
    has_own_name = any(host.endswith((".local", f".{household.domain}")) for host in route.hosts)
    if route.is_native and (problem or has_own_name):
        return Outcome(route, target, f"https://{''.join(route.hosts)}", "by its labels")
    if problem or not container or not route.upstream:
        return Outcome(route, target, "", problem)

    entry: dict[str, Any] = {"name": route.names[0], "port": port}
    if route.upstream.scheme != "http":
        entry["scheme"] = route.upstream.scheme
    if route.users:
        entry[routes.BASIC_AUTH] = ",".join(route.users)
    entries = handover.settings.setdefault(container, {}).setdefault(routes.EXTENSION, [])
    if entry not in entries:
        entries.append(entry)
    remarks = []
    if route.users:
        remarks.append("with its login")
    if route.is_private:
        remarks.append("if you make it public, that includes the paths that only private addresses reach now")
    return Outcome(route, target, f"https://{entry['name']}.local", "; ".join(remarks))


def _problem(route: Route, proxy: Proxy, household: Household, named: dict[str, Route]) -> str:
    """Return why a route gets no `x-ingress`; otherwise "", and add it to {name: the route that has it}."""
    if route.problem:
        return route.problem
    container, _ = target_of(route, proxy, household)
    if not container:
        return "it leads to no service of these projects"
    if container.unread:
        return f"its target {container.unread}"
    if routes.EXTENSION in container.service:
        return f"the service has its own {routes.EXTENSION}"
    if not ingress.is_reachable(container.service):
        return f"the ingress cannot reach `network_mode: {container.service['network_mode']}`"
    name = route.names[0]
    if name in household.taken:
        return f"the name {name}.local belongs to {household.taken[name]}"
    first = named.setdefault(name, route)
    is_alias = (first.upstream, first.users) == (route.upstream, route.users)
    return "" if is_alias else f"the name {name}.local belongs to the route of {first.hosts[0]}"


def _describe_target(route: Route, container: ProjectService | None, port: int) -> str:
    if not route.upstream:
        return "-"
    name = str(container or route.upstream.host or "?")
    port = port or route.upstream.port
    return f"{name}:{port}" if port else name


def target_of(route: Route, proxy: Proxy, household: Household) -> tuple[ProjectService | None, int]:
    """Return the container and its port to which a route certainly leads; else (None, 0)."""
    upstream = route.upstream
    if not upstream:
        return None, 0
    matches = [(container, upstream.port) for container in _named_by(route, proxy, household)]
    is_local = upstream.host in (*household.addresses, *_DOCKER_HOST)
    if is_local or (upstream.host in _LOOPBACK and proxy.container.is_on_host_network):
        publishers = [item for item in household.containers if upstream.port in item.published]
        matches = [(container, container.published[upstream.port]) for container in publishers]
    if len(matches) != 1 or matches[0][0] is proxy.container:
        return None, 0
    return matches[0]


def _named_by(route: Route, proxy: Proxy, household: Household) -> list[ProjectService]:
    """Return the containers that have the name in a route's upstream."""
    upstream = route.upstream
    if not upstream:
        return []
    if upstream.project:
        return [item for item in household.containers if str(item) == f"{upstream.project}/{upstream.host}"]
    neighbours = [item for item in household.containers if item.networks.keys() & proxy.container.networks.keys()]
    return [item for item in neighbours if upstream.host.lower() in map(str.lower, item.dns_names)]


def _exposed_by(route: Route, proxy: Proxy, household: Household) -> list[ProjectService]:
    """Return all containers whose names might serve what a route serves."""
    upstream = route.upstream
    others = [item for item in household.containers if item is not proxy.container]
    if not upstream:
        return []
    if not upstream.host:
        return others if proxy.serves_host else [item for item in others if _is_served_nearby(item, proxy.container)]
    found = _named_by(route, proxy, household) or _guess_targets(upstream, others, household.addresses)
    namespaces = {item.network_namespace for item in found}
    return [item for item in others if item.network_namespace in namespaces]


def _is_served_nearby(container: ProjectService, server: ProjectService) -> bool:
    """Return whether a web server reaches a container that may get a name unasked, which needs a port."""
    is_reached = (
        container.network_namespace == server.network_namespace or container.networks.keys() & server.networks.keys()
    )
    return bool(is_reached and container.service.get("ports"))


def _guess_targets(
    upstream: Upstream, containers: Sequence[ProjectService], addresses: Collection[str]
) -> list[ProjectService]:
    """Return the containers to which an upstream may lead, although none of them has its name."""
    host = upstream.host
    is_address = "." in host or host in (*_LOOPBACK, *addresses)
    found = []
    if is_address:  # it may be one of this machine
        found = [item for item in containers if upstream.port in item.published]
        found = found or [item for item in containers if item.is_on_host_network]
    if not is_address or host.startswith(_DOCKER_POOL):  # it may be the alias of a link, or a name of Compose 1
        found += [item for item in containers if upstream.port in item.exposed]
    return found + [item for item in containers if host.partition(".")[0] in item.dns_names]  # NAME.NETWORK
