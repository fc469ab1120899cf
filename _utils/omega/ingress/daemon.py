"""
Publish the .local names of the swarm's services by mDNS, and keep a certificate for each name in Traefik's directory.
Also tell the resolver of the apps these names, and Traefik what to answer while a service has no task.
Remove the route to a sealed copy when it expires. Tell Traefik's proxy to Docker when a service is being updated.

Every manager runs this program, without coordination: identical records of several hosts are no conflict (RFC 6762,
section 9), and each manager has its own keys. Avahi and OpenSSL do the work. Standard library only.

Usage: run.py omega.ingress.daemon ADDRESS CA_DIRECTORY TRAEFIK_DIRECTORY NODE_ADDRESS DASHBOARD_NAME
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from omega.apps.address.local_names import of_service
from omega.apps.model import naming
from omega.apps.run import saved_routes
from omega.ingress import certificates, mdns
from omega.system import dockerd, files, layout, local_api, routes, systemctl
from omega.system.errors import Failure

DOCKER_SOCKET = "/var/run/docker.sock"
RESOLVER_DIRECTORY = Path("/run/rpiomega-names")  # salt/names/resolver.sls
# In seconds.
POLL_INTERVAL = 3
CHECK_INTERVAL = 3600
SETTLE_TIME = 60  # for all managers to see a change
TIMEOUT = 60


def list_services() -> list[dict[str, Any]]:
    """Return the swarm's services from the Docker API. Raise OSError if they are unavailable."""
    # A connection to the socket would start a stopped dockerd.
    if not os.path.exists(dockerd.PID_FILE):
        raise OSError("dockerd is not running")
    response = local_api.request(DOCKER_SOCKET, "GET", "/services", TIMEOUT)
    if response.status != 200:
        raise OSError(response.message)
    return response.data


def local_names(services: list[dict[str, Any]]) -> set[str]:
    """Return the set of .local names that the services' routers match."""
    return {name for service in services for name in routes.hosts(service["Spec"]) if name.endswith(".local")}


def app_addresses(services: list[dict[str, Any]]) -> dict[str, str]:
    """Return {.local name: address} for the apps that have their own address. One without a route gets APP.local."""
    addresses = {}
    specs = [service["Spec"] for service in services]
    for service in services:
        labels = service["Spec"].get("Labels") or {}
        try:
            address = str(ipaddress.IPv4Address(labels[naming.ADDRESS_LABEL]))
            default = f"{naming.host_name(labels[naming.SUPERVISOR_LABEL])}.local"
        except (KeyError, ValueError):
            continue
        if routes.hosts(service["Spec"]):
            if of_service(service["Spec"], specs):
                addresses.update(dict.fromkeys(local_names([service]), address))
        elif default not in local_names(services):
            addresses[default] = address
    return addresses


def write(path: Path, text: str, mode: int) -> None:
    """Replace a file atomically, unless it has this text."""
    if files.read(str(path)) != text:
        files.write(str(path), text, mode)


def fallback_routers(urls: set[str], public_rules: set[str]) -> dict[str, Any]:
    """Return Traefik's configuration for the time in which a URL has no router, because its service has no task.

    For requests that match one of `public_rules`, the Internet gets the status 503 without the page.
    """
    routers: dict[str, dict[str, Any]] = {}
    for number, url in enumerate(map(urlsplit, sorted(urls))):
        rule = f"Host(`{url.hostname}`) && PathPrefix(`{url.path or '/'}`)"
        router = {"rule": rule, "service": "rpiomega-nobody", "middlewares": ["rpiomega-unavailable"]}
        routers[f"rpiomega-unavailable-{number}"] = {**router, "priority": 1}
        if url.scheme == "http":
            plain = {"priority": routes.PLAIN_PRIORITY - 1, "entryPoints": [routes.HTTP]}
            routers[f"rpiomega-unavailable-{number}-plain"] = router | plain
    for number, rule in enumerate(sorted(public_rules)):
        # A rule is a project's text. Traefik runs this file as a template, and YAML lacks JSON's surrogate pairs.
        if "{{" in rule or not rule.isascii():
            continue
        routers[f"rpiomega-unavailable-{number}-public"] = {
            "rule": rule,
            "service": "rpiomega-nobody",
            "entryPoints": [routes.PUBLIC_HTTPS],
            "priority": -1,  # below the service's own router, and above the one that answers 403
        }
    return {"http": {"routers": routers}} if routers else {}


def update_resolver(names: dict[str, str]) -> None:
    """Make dnsmasq answer for {name: its address}, and keep their other record types from the upstream servers."""
    write(RESOLVER_DIRECTORY / "hosts", "".join(f"{names[name]} {name}\n" for name in sorted(names)), 0o644)
    write(RESOLVER_DIRECTORY / "servers", "".join(f"server=/{name}/\n" for name in sorted(names)), 0o644)
    systemctl.run("--no-block", "reload", "rpiomega-resolver")


@dataclass(frozen=True)
class SwarmRoutes:
    """What the routers of the swarm's services match."""

    local_names: set[str]
    urls: set[str]
    public_rules: set[str]
    app_addresses: dict[str, str]
    apps_by_host: dict[str, str]


def remove_expired(services: list[dict[str, Any]], now: float) -> None:
    """Remove the routes to sealed copies whose time is up at the Unix time `now`. Another manager may be faster."""
    for service in services:
        expires = (service["Spec"].get("Labels") or {}).get(naming.EXPIRES_LABEL, "")
        if expires.isdecimal() and int(expires) <= now and naming.is_sealed(service["Spec"]["Name"]):
            local_api.request(DOCKER_SOCKET, "DELETE", f"/services/{service['ID']}", TIMEOUT)


def mark_updates(services: list[dict[str, Any]]) -> None:
    """Keep the file for salt/ingress/files/await-change.lua, which exists while Swarm replaces a service's tasks."""
    states = {(service.get("UpdateStatus") or {}).get("State") for service in services}
    marker = RESOLVER_DIRECTORY / "updating"
    if states & {"updating", "rollback_started"}:
        write(marker, "", 0o644)
    else:
        marker.unlink(missing_ok=True)


def routes_of(services: list[dict[str, Any]]) -> SwarmRoutes:
    """Return the routes of services."""
    return SwarmRoutes(
        local_names=local_names(services),
        urls={url for service in services for url in routes.urls(service["Spec"])},
        public_rules={rule for service in services for rule in routes.public_rules(service["Spec"])},
        app_addresses=app_addresses(services),
        apps_by_host={host: naming.name_of(service) for service in services for host in routes.hosts(service["Spec"])},
    )


class NamesDaemon:
    """Follows the services.

    :param address: the ingress address
    :param authority: the CA's directory
    :param directory: Traefik's directory of dynamic configuration
    :param dashboard: the dashboard's name, which no service has
    """

    def __init__(self, address: str, authority: Path, directory: Path, dashboard: str):
        self._address = address
        self._authority = authority
        self._directory = directory
        self._dashboard = dashboard
        self._publisher = mdns.Publisher()
        self._applied: SwarmRoutes | None = None
        self._applied_at = 0.0

    def step(self, now: float) -> None:
        """Apply the routes if they have changed, and every CHECK_INTERVAL. `now`: the Unix time. Raise OSError."""
        try:
            services = list_services()
        except OSError:
            # After a boot, for `rpiomega start --without-quorum`.
            if not self._applied and (saved := saved_routes.read()):
                self._apply(routes_of([{"Spec": spec} for spec in saved.values()]), now)
            raise
        mark_updates(services)
        remove_expired(services, now)
        self._apply(routes_of(services), now)
        saved_routes.save(services)

    def _apply(self, current: SwarmRoutes, now: float) -> None:
        # A correction of the clock also triggers the check. On every poll, a name conflict would flood the journal.
        is_due = abs(now - self._applied_at) > CHECK_INTERVAL
        addresses = dict.fromkeys(current.local_names, self._address) | current.app_addresses
        addresses[self._dashboard] = self._address
        if current == self._applied and not is_due:
            # A name's new address is a conflict for Avahi until the other managers have withdrawn the old one.
            if abs(now - self._applied_at) < SETTLE_TIME:
                self._publisher.publish(addresses)
            return
        names = current.local_names | {self._dashboard}
        update_resolver(addresses)
        certificates.update_certificates(names, self._authority, self._directory, now)
        fallbacks = fallback_routers(current.urls, current.public_rules)
        write(self._directory / "unavailable.yml", json.dumps(fallbacks), 0o600)
        write(Path(layout.APPS_BY_HOST), json.dumps(current.apps_by_host), 0o644)  # for the page of those routers
        self._publisher.publish(addresses)
        self._applied = current
        self._applied_at = now

    def run(self, node_address: str) -> None:
        """Run forever. While Docker or the swarm's quorum is down, the last names stay published."""
        threading.Thread(target=self._publisher.deny_other_types, args=(node_address,), daemon=True).start()
        # Without a quorum after a boot, the dashboard is needed most.
        with contextlib.suppress(OSError):
            self._publisher.publish({self._dashboard: self._address})
        last_problem = ""
        while True:
            try:
                self.step(time.time())
                last_problem = ""
            except (OSError, Failure) as error:
                if str(error) != last_problem:
                    last_problem = str(error)
                    print(f"cannot update the names: {error}", flush=True)
            time.sleep(POLL_INTERVAL)


def main() -> None:
    """Run the daemon with the arguments of the command line."""
    address, authority, directory, node_address, dashboard = sys.argv[1:]
    NamesDaemon(address, Path(authority), Path(directory), dashboard).run(node_address)


if __name__ == "__main__":
    main()
