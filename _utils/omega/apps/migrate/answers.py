"""What the containers of a Compose project answer, to compare an imported app with its original."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from omega.apps.images.images import tcp_ports
from omega.apps.migrate import standalone
from omega.apps.run import docker_api, ports, sockets, urls
from omega.system import job
from omega.system.polling import TimedOut, until
from omega.system.schema import Name

TIMEOUT = 5  # seconds for one request
PAUSE = 1.0  # seconds


@dataclass(frozen=True)
class PortAnswer:
    """
    A TCP port on which a service listens.

    :param status: of ``GET /``; 0 if the port speaks no HTTP, fails, or gives another answer each time
    :param location: the path to which it redirects, such as that of an installer
    """

    service: Name
    port: int
    status: int = 0
    location: str = ""

    def describe(self) -> str:
        """Return the answer as a phrase."""
        if not self.status:
            return "no HTTP answer"
        return f"a redirection to {self.location}" if self.location else f"status {self.status}"


def read(project: str) -> list[PortAnswer]:
    """Return the answers of a project's running containers that two requests in a row agree on."""
    first = _probe(project)
    second = _probe(project)
    stable = []
    for key in sorted(first.keys() & second.keys()):
        stable.append(first[key] if first[key] == second[key] else PortAnswer(*key))
    return stable


def await_same(project: str, expected: list[PortAnswer], timeout: float) -> list[str]:
    """Wait up to `timeout` seconds for a project to give these answers. Return how it then differs from them."""
    differences: list[str] = []

    def is_same() -> bool:
        differences[:] = compare(expected, _probe(project))
        return not differences

    with contextlib.suppress(TimedOut):
        until(is_same, timeout, "the answers from before", pause=PAUSE, sleep=job.sleep)
    return differences


def compare(expected: list[PortAnswer], found: dict[tuple[str, int], PortAnswer]) -> Iterator[str]:
    """Yield a phrase for each expected answer that {(service, port): its answer} lacks."""
    for before in expected:
        now = found.get((before.service, before.port))
        subject = f"port {before.port} of {before.service}"
        if not now:
            yield f"{subject} is closed"
        elif before.status and now != before:
            yield f"{subject} gives {now.describe()} instead of {before.describe()}"


def _probe(project: str) -> dict[tuple[str, int], PortAnswer]:
    listed = standalone.list_project(project)
    requests = []
    with ThreadPoolExecutor(8) as workers:
        for item in listed:
            container = docker_api.engine("GET", f"/containers/{item['Id']}/json")
            if container and container["State"]["Running"]:
                requests += [workers.submit(_ask, container, port) for port in _fixed_ports(container)]
    answers = [request.result() for request in requests]
    return {(answer.service, answer.port): answer for answer in answers}


def _fixed_ports(container: dict[str, Any]) -> list[int]:
    declared = tcp_ports(container["Config"])
    listening = sockets.listening_ports(container["Id"])
    return [port for port in listening if port in declared or port < ports.FIRST_RANDOM["tcp"]]


def _ask(container: dict[str, Any], port: int) -> PortAnswer:
    service = standalone.service_of(container)
    address = address_of(container)
    if address and port not in urls.OTHER_PROTOCOL_PORTS:
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            status, location = _request(address, port)
            if status < HTTPStatus.INTERNAL_SERVER_ERROR:
                return PortAnswer(service, port, status, urlsplit(location).path[:200])
    return PortAnswer(service, port)


def _request(address: str, port: int) -> tuple[int, str]:
    """Return (status, Location). The host name is the same on both machines, so that their answers can be too."""
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.create_connection((address, port), TIMEOUT)
        if port in urls.HTTPS_PORTS:
            connection.sock = ssl._create_unverified_context().wrap_socket(connection.sock)
        connection.request("GET", "/", headers={"Connection": "close", "Accept": "text/html, */*"})
        with connection.getresponse() as response:
            return response.status, response.getheader("Location", "")


def address_of(container: dict[str, Any]) -> str:
    """Return the address at which this machine reaches a running container, or ""."""
    mode = container["HostConfig"]["NetworkMode"]
    if mode == "host":
        return "127.0.0.1"
    if mode.startswith("container:"):
        owner = docker_api.engine("GET", f"/containers/{mode.removeprefix('container:')}/json")
        return address_of(owner) if owner else ""
    networks = container["NetworkSettings"]["Networks"]
    return next((networks[name]["IPAddress"] for name in sorted(networks) if networks[name].get("IPAddress")), "")
