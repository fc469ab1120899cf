"""Finds the URLs at which a proxy that stays serves each service."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from omega.apps.records import proxied
from rpiomega.apps.project import behind_proxy
from rpiomega.apps.proxy import handover
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.apps.proxy.handover import Household
from rpiomega.apps.proxy.known import SWAG
from rpiomega.apps.proxy.recognition import Proxy
from rpiomega.apps.proxy.route import Route

PORTS = {"http": 80, "https": 443}


@dataclass
class ServedUrls:
    """What the configuration of a household's proxy says.

    :param values: {service without its own `behind_proxy.KEY`: the value for that key}
    :param elsewhere: the URLs that lead to none of the household's services
    """

    values: dict[ProjectService, dict[str, Any]] = field(default_factory=dict)
    elsewhere: list[str] = field(default_factory=list)


def find(household: Household) -> ServedUrls:
    """Return the URLs of the proxy that has port 80 or 443 on all addresses, if there is one."""
    served = ServedUrls()
    proxy = next((proxy for proxy in household.proxies if proxy.competes_with_ingress), None)
    if not proxy or proxy.container.web_address:
        return served
    for route in proxy.routes:
        container, _ = handover.target_of(route, proxy, household)
        for url in _urls(route, proxy):
            if not container:
                served.elsewhere.append(url)
            elif behind_proxy.KEY not in container.service:
                value = served.values.setdefault(container, {"app": proxy.container.project.name, "urls": []})
                value["urls"].append(url)
    return served


def _urls(route: Route, proxy: Proxy) -> Iterator[str]:
    """Yield a URL for each name of a route that a client can request: no wildcard, pattern or address."""
    if not (route.upstream and route.scheme and proxy.container.target_port(PORTS[route.scheme])):
        return
    domain = proxy.container.environment.get("URL", "") if proxy.program == SWAG else ""
    for host in route.hosts:
        name = host.removesuffix("*") + domain if host.endswith(".*") else host  # SWAG writes `sonarr.*`
        url = f"{route.scheme}://{name}"
        if name != "localhost" and proxied.URL.fullmatch(url):
            yield url
