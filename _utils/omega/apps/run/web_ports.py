"""Finds the ports of a running app that speak HTTP or HTTPS, on its node. `project.names` has the rules."""

from __future__ import annotations

import contextlib
import http.client
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.version import AppVersion, Forward, WebPort
from omega.apps.run import readiness, sockets, urls
from omega.apps.run.docker_api import engine
from omega.apps.run.runtime import App
from omega.apps.run.urls import OTHER_PROTOCOL_PORTS
from omega.system import job
from omega.system.polling import NotYet, TimedOut, until

ANY_PORT = 0  # as the port of a target: each one on which its service listens
# An app that uses less than this share of one core for so many seconds has started, and will open no further port.
IDLE_LOAD = 0.1
IDLE_TIME = 15.0
GRACE_TIME = 3.0  # seconds for further ports to open, after the first one that serves a page
SERVICE_GRACE_TIME = 60.0  # instead, while another service has not answered on any port
PAUSE = 1.0  # seconds


def find(version: AppVersion, targets: list[Forward], timeout: float) -> list[WebPort]:
    """Return the targets that speak HTTP or HTTPS. Wait up to `timeout` seconds while the app is still starting."""
    search = _Search(version, targets)
    with contextlib.suppress(TimedOut):
        until(search.probe, timeout, "a port that speaks HTTP", pause=PAUSE, sleep=job.sleep)
    return search.found


def identify(target: Forward, address: str) -> WebPort | None:
    """Return how a port speaks HTTP; None if it speaks another protocol. Raise NotYet if it is closed or silent."""
    rejecting = None
    for scheme in ("http", "https"):
        try:
            answer = urls.request(f"{scheme}://{address}:{target.port}")
        except (ConnectionRefusedError, socket.timeout):
            if scheme == "http":
                raise NotYet from None
        except (OSError, http.client.HTTPException):
            continue
        else:
            port = WebPort(target.service, target.port, scheme, answer.is_page)
            if not answer.is_rejected:
                return port
            rejecting = port  # most TLS servers answer plain HTTP with status 400
    return rejecting


class _Search:
    def __init__(self, version: AppVersion, targets: list[Forward]) -> None:
        self._app = App(version.name)
        self._version = version
        self._targets = targets
        self._results: dict[Forward, WebPort | None] = {}
        self._page_found_at: float | None = None
        self._sampled_at = time.monotonic()
        self._cpu_time = self._read_cpu_time()

    @property
    def found(self) -> list[WebPort]:
        return [port for port in self._results.values() if port]

    def probe(self) -> bool:
        """Identify the ports that have opened since the last call; return whether the search is over."""
        addresses = self._new_ports()
        with ThreadPoolExecutor() as pool:
            attempts = {target: pool.submit(identify, target, address) for target, address in addresses.items()}
        for target, attempt in attempts.items():
            with contextlib.suppress(NotYet):
                port = attempt.result()
                self._results[target] = port if port and self._is_own(port) else None

        if all(target in self._results for target in self._targets):
            return True
        if any(port.is_page for port in self.found):
            self._page_found_at = self._page_found_at or time.monotonic()
            waited = time.monotonic() - self._page_found_at
            if not self._awaits_service():
                return waited >= GRACE_TIME
            if waited >= SERVICE_GRACE_TIME:
                return True
        return self._is_idle()

    def _is_own(self, port: WebPort) -> bool:
        """Return whether a port belongs to its service, and not to another one in the same network namespace."""
        owner = self._version.endpoint(port.service)[0]
        if sum(self._version.endpoint(name)[0] == owner for name in self._version.services) == 1:
            return True
        own = [item for item in self._app.containers() if item["Labels"][SERVICE_LABEL] == port.service]
        return any(port.port in sockets.listening_ports(item["Id"]) for item in own)

    def _awaits_service(self) -> bool:
        """Return whether a service that the LAN can reach has no result yet: it may have a page of its own."""
        answered = {target.service for target in self._results}
        for target in self._targets:
            is_exposed = target.port != ANY_PORT or self._version.endpoint(target.service)[1] == "host"
            if is_exposed and target.service not in answered:
                return True
        return False

    def _new_ports(self) -> dict[Forward, str]:
        """Return {port without a result: the address of its container}."""
        containers = readiness.inspect_containers(self._app)
        addresses: dict[Forward, str] = {}
        for container in containers.values():
            service = container["Config"]["Labels"][SERVICE_LABEL]
            ports = {target.port for target in self._targets if target.service == service}
            if ANY_PORT in ports:
                ports = set(sockets.listening_ports(container["Id"])).difference(OTHER_PROTOCOL_PORTS)
            if not ports:
                continue
            network_owner, network = self._version.endpoint(service)
            if address := readiness.address_of(containers.get(network_owner, container), network):
                addresses |= {Forward(service, port): address for port in ports}
        return {target: address for target, address in addresses.items() if target not in self._results}

    def _is_idle(self) -> bool:
        elapsed = time.monotonic() - self._sampled_at
        if elapsed < IDLE_TIME:
            return False
        before = self._cpu_time
        self._sampled_at = time.monotonic()
        self._cpu_time = self._read_cpu_time()
        return self._cpu_time - before < IDLE_LOAD * elapsed

    def _read_cpu_time(self) -> float:
        """Return the seconds of processor time of the app's running containers."""
        nanoseconds = 0
        for container in self._app.containers():
            if statistics := engine("GET", f"/containers/{container['Id']}/stats?stream=false&one-shot=true"):
                nanoseconds += statistics["cpu_stats"]["cpu_usage"]["total_usage"]
        return nanoseconds / 1e9
