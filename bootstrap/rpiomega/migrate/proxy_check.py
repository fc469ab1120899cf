"""Checks that a client at home without a login gets the same from the running proxy as it would from the ingress."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from urllib.parse import quote

from omega.apps.migrate import proxy_probe
from omega.apps.migrate.proxy_probe import PageAnswer, PageRequest
from omega.plans.cluster import Cluster
from rpiomega.apps.proxy.route import Route

WEB_PORTS = {"https": 443, "http": 80}
REFUSALS = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


@dataclass(frozen=True)
class Target:
    """Where the ingress would send the requests of a route: the name of a container in Docker, and its port."""

    container: str
    port: int


def find_differences(cluster: Cluster, host: str, address: str, targets: Mapping[Route, Target]) -> dict[Route, str]:
    """
    Return {route: how the proxy's answer differs from that of its target}. Raise Failure.

    :param host: the machine with the proxy and the apps
    :param address: at which clients at home reach that machine
    """
    if not _is_reachable_address(address):
        return dict.fromkeys(targets, f"the proxy cannot be asked, since the address of {host} is not known")
    to_proxy = []
    to_app = []
    pages = [(route, path) for route in targets for path in sorted({"/", *map(_encoded, route.paths)})]
    for route, path in pages:
        assert route.upstream
        target = targets[route]
        name = route.hosts[0].replace("*", "local") if route.hosts else address
        for scheme, port in WEB_PORTS.items():
            to_proxy.append(PageRequest(name, port, scheme, address, path=path))
            to_app.append(PageRequest(name, target.port, route.upstream.scheme, "", target.container, scheme, path))
    # A machine's own requests pass its firewall.
    client = next(
        (name for name in (cluster.manager, *cluster.site.addresses) if _is_client(cluster, name, host)), host
    )
    pairs = list(zip(_ask(cluster, client, to_proxy), _ask(cluster, host, to_app), strict=True))
    differences: dict[Route, str] = {}
    for number, (route, path) in enumerate(pages):
        if difference := compare(route, pairs[number * len(WEB_PORTS) : (number + 1) * len(WEB_PORTS)], path):
            differences.setdefault(route, difference if path == "/" else f"at {path}, {difference}")
    return differences


def _encoded(path: str) -> str:
    return quote(path, safe="/%@:,=")


def compare(route: Route, pairs: Sequence[tuple[PageAnswer, PageAnswer]], path: str = "/") -> str:
    """Return why the ingress would give another answer, or "". `pairs`: (the proxy's, the app's) for each scheme."""
    answered = [(proxy, app) for proxy, app in pairs if proxy.status]
    if not answered:
        return "the proxy does not answer a client at home"
    # A refusal on one scheme decides, whatever the other answers.
    refusals = [(proxy, app) for proxy, app in answered if proxy.status in REFUSALS]
    # A redirect to the same path only changes the scheme or the name.
    pages = [(proxy, app) for proxy, app in answered if proxy.location != path]
    decisive = refusals or pages or answered
    if any(_is_same(route, proxy, app) for proxy, app in decisive):
        return ""
    proxy, app = decisive[0]
    if route.users:
        return f"the proxy answers with status {proxy.status}, where its files ask for a login"
    if not app.status:
        return "the app does not answer, so it cannot be compared with the proxy"
    return f"a client without a login gets another page from the proxy (status {proxy.status}) than from the app"


def _is_same(route: Route, proxy: PageAnswer, app: PageAnswer) -> bool:
    if route.is_native and route.problem:  # the ingress applies the same rule and middlewares, which the app does not
        return True
    if route.users:
        return (proxy.status, proxy.login) == (HTTPStatus.UNAUTHORIZED, "basic")
    return proxy == app and proxy.status < HTTPStatus.INTERNAL_SERVER_ERROR


def _ask(cluster: Cluster, machine: str, requests: list[PageRequest]) -> list[PageAnswer]:
    answers = cluster.query(machine, proxy_probe.request_pages, requests) if requests else []
    return answers if len(answers) == len(requests) else [PageAnswer()] * len(requests)


def _is_client(cluster: Cluster, node: str, host: str) -> bool:
    return node != host and node not in cluster.site.remote and bool(cluster.placement.node_id(node))


def _is_reachable_address(text: str) -> bool:
    """The host has reported it, and must not turn a node against that node's own services."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return not (address.is_loopback or address.is_link_local or address.is_unspecified)
