"""Decides whether the services of an app are ready: healthy, listening on their ports, and answering."""

from __future__ import annotations

import contextlib
import enum
import functools
import http.client
import math
import socket
import time
from collections.abc import Collection, Sequence
from typing import Any

from omega.apps.images.images import tcp_ports
from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.state import DOWN, FINISHED, RESTARTING, RUNNING, STOPPED, UNHEALTHY
from omega.apps.model.version import AppVersion, Forward, Port, WebPort
from omega.apps.run import urls
from omega.apps.run.docker_api import engine
from omega.apps.run.ports import Listeners
from omega.apps.run.runtime import App
from omega.system import rfc3339
from omega.system.errors import Failure
from omega.system.polling import NotYet

# Seconds for which a service must run to count as ready if it has no health check, and does not accept connections.
SETTLE_TIME = 10.0
SETTLE_TIME_WITH_PORTS = 60.0
# The same if its open port proves little: it has crashed before, or the port may be another program's on the host.
SETTLE_TIME_LISTENING = 3.0
# A service may exit until its database is ready. It is in a crash loop after so many restarts, if all other services
# have been ready for so many seconds.
CRASH_LOOP_RESTARTS = 5
CRASH_LOOP_TIME = 30.0
REQUEST_INTERVAL = 2.0  # seconds; more requests would look like the app's own work
MAX_PROBED_PORTS = 3
NO_ANSWER = "no answer"


class Symptom(enum.IntEnum):
    """What a service that is not ready shows, the most harmless first."""

    STARTING = 1
    UNWELL = 2  # it fails its health check, lacks a port, or answers with a status such as 503, as in a migration
    INCOMPLETE = 3  # it lacks a port, although its health check or its page says that it has started
    BROKEN = 4  # it has crashed, or answers with status 500


class NotReady(NotYet):
    """Some services are not ready. `symptom` is the most harmless among them, since the others may wait for that."""

    def __init__(self, status: str, symptom: Symptom) -> None:
        super().__init__(status)
        self.symptom = symptom


def start_period(app: App) -> float:
    """Return the longest `start_period` of the app's containers, in seconds. Docker merges in that of an image."""
    checks = [container["Config"].get("Healthcheck") or {} for container in inspect_containers(app).values()]
    return float(max((check.get("StartPeriod", 0) for check in checks), default=0) / 1e9)


def working_pages(app: App, old: AppVersion, new: AppVersion) -> list[WebPort]:
    """Return the ports that answer HTTP now, among those that an update keeps: the routed ones, else the published."""
    containers = inspect_containers(app)
    targets = [target for target in _web_targets(new) if target in _web_targets(old)]
    pages = []
    for target in targets:
        page = WebPort(target.service, target.port, "https" if target.port in urls.HTTPS_PORTS else "http")
        if _request(old, page, containers).ok:
            pages.append(page)
            if not new.forwards:  # a new version may drop a secondary port
                break
    return pages


def _web_targets(version: AppVersion) -> list[Forward]:
    published = []
    for name, service in version.services.items():
        ports = [port["target"] for port in service.get("ports", []) if port.get("protocol") != "udp"]
        published += [Forward(name, port) for port in ports if port not in urls.OTHER_PROTOCOL_PORTS]
    return version.forwards or published[:MAX_PROBED_PORTS]


def _request(version: AppVersion, page: WebPort, containers: dict[str, Any]) -> urls.Answer:
    """Ask the container itself: after a power cut, the app's routes work only once it is ready."""
    if address := _service_address(version, containers, page.service):
        with contextlib.suppress(OSError, http.client.HTTPException):
            return urls.request(f"{page.scheme}://{address}:{page.port}")
    return urls.Answer(False, NO_ANSWER)


def _service_address(version: AppVersion, containers: dict[str, Any], service: str) -> str:
    network_owner, network = version.endpoint(service)
    return address_of(containers[network_owner], network) if network_owner in containers else ""


def listeners_of(version: AppVersion, containers: dict[str, Any]) -> Listeners:
    """Return the present sockets of a version. `containers`: the result of `inspect_containers`."""
    return Listeners(version, containers, functools.partial(_service_address, version, containers))


class Readiness:
    """Decides whether the services `names` are ready, `pages` answer without a server error, and `ports` are open."""

    def __init__(
        self,
        app: App,
        version: AppVersion,
        names: Collection[str],
        pages: Sequence[WebPort] = (),
        ports: Sequence[Port] = (),
    ) -> None:
        self._app = app
        self._version = version
        self._names = names
        self._pages = pages
        self._ports = ports
        self._answers: dict[WebPort, urls.Answer] = {}
        self._silent: list[Port] = []  # those that have not answered the last DNS query
        self._requested_at = -math.inf
        self._initial_restarts: dict[str, int] = {}  # by container ID
        self._others_starting = -math.inf  # when a service that does not restart was last seen starting

    def probe(self) -> bool:
        """Return True if all are ready. Raise NotReady, or Failure if a service has failed for good."""
        states = self._app.service_states(self._version)
        containers = inspect_containers(self._app)
        listeners = listeners_of(self._version, containers)
        closed = [port for port in self._ports if not listeners.has(port)]
        problems = {}
        crashing = []
        for container in containers.values():
            name = container["Config"]["Labels"][SERVICE_LABEL]
            if name not in self._names or states[name].state in (FINISHED, STOPPED):
                continue
            if states[name].state == DOWN:
                raise Failure(f"service {name} has ended: {states[name].error}")
            restarts = self._count_restarts(container)
            problem = states[name].error or self._problem(name, states[name].state, container, containers, closed)
            if not problem:
                continue
            problems[name] = problem
            if restarts >= CRASH_LOOP_RESTARTS:
                crashing.append(name)
            elif not container["RestartCount"] and len(states) > 1:
                self._others_starting = time.monotonic()

        if crashing and time.monotonic() - self._others_starting > CRASH_LOOP_TIME:
            cause = states[crashing[0]].error or "it exits soon after each start"
            raise Failure(f"service {crashing[0]} keeps restarting: {cause}")
        if problems:
            symptom = min(_symptom(name, states[name].state, closed) for name in problems)
            raise NotReady("; ".join(f"{name}: {problem}" for name, problem in sorted(problems.items())), symptom)
        self._send_requests(containers, listeners)
        self._require_pages(closed)
        self._require_ports(closed or self._silent, containers)
        return True

    def _send_requests(self, containers: dict[str, Any], listeners: Listeners) -> None:
        if time.monotonic() - self._requested_at < REQUEST_INTERVAL:
            return
        self._answers = {page: _request(self._version, page, containers) for page in self._pages}
        self._silent = [port for port in self._ports if port.is_dns and not listeners.answers_dns(port)]
        self._requested_at = time.monotonic()

    def _require_ports(self, missing: list[Port], containers: dict[str, Any]) -> None:
        if not missing:
            return
        started = {page.service for page in self._pages}
        for container in containers.values():
            if "Health" in container["State"]:
                started.add(container["Config"]["Labels"][SERVICE_LABEL])
        has_started = all(port.service in started for port in missing)
        status = f"{missing[0].service}: {_describe_closed(missing[0])}"
        raise NotReady(status, Symptom.INCOMPLETE if has_started else Symptom.UNWELL)

    def _require_pages(self, closed: list[Port]) -> None:
        symptoms = {NO_ANSWER: Symptom.UNWELL if closed else Symptom.STARTING, "status 500": Symptom.BROKEN}
        for page, answer in self._answers.items():
            if not answer.ok:
                status = f"{page.service}: {answer.detail} on port {page.port}"
                raise NotReady(status, symptoms.get(answer.detail, Symptom.UNWELL))

    def _count_restarts(self, container: dict[str, Any]) -> int:
        """Return a container's restarts since the first probe."""
        initial = self._initial_restarts.setdefault(container["Id"], container["RestartCount"])
        return container["RestartCount"] - initial

    def _problem(
        self, name: str, state: str, container: dict[str, Any], containers: dict[str, Any], closed: list[Port]
    ) -> str:
        # Docker counts a container that waits for its restart as running.
        if state != RUNNING or not container["State"]["Running"] or container["State"]["Restarting"]:
            return "starting"
        network_owner, network = self._version.endpoint(name)
        address = address_of(containers.get(network_owner, container), network)
        routed = [forward.port for forward in self._version.forwards if forward.service == name]
        for port in routed:
            if not address or not _accepts(address, port):
                return f"does not listen on port {port}"
        if "Health" in container["State"]:
            return ""
        # Before the connections below, which a broker logs, and which would then look like its work.
        missing = [port for port in closed if port.service == name]
        if missing and not any(page.service == name for page in self._pages):
            return _describe_closed(missing[0])
        return "" if self._has_settled(name, container, address, bool(routed)) else "starting"

    def _has_settled(self, name: str, container: dict[str, Any], address: str, is_routed: bool) -> bool:
        """Return whether a service without a health check has run for long enough."""
        exposed = tcp_ports(container["Config"]) if address else []
        if not is_routed and not any(_accepts(address, port) for port in exposed):
            min_age = self._settle_time(name)
        elif self._version.endpoint(name)[1] == "host" or container["RestartCount"]:
            min_age = SETTLE_TIME_LISTENING
        else:
            return True
        age = time.time() - rfc3339.seconds(container["State"]["StartedAt"])
        return age > min_age

    def _settle_time(self, name: str) -> float:
        ports = self._version.services[name].get("ports", [])
        publishes_tcp = any(port.get("protocol") != "udp" for port in ports)
        return SETTLE_TIME_WITH_PORTS if publishes_tcp else SETTLE_TIME


def _symptom(service: str, state: str, closed: list[Port]) -> Symptom:
    if state == RESTARTING:
        return Symptom.BROKEN
    lacks_port = state == RUNNING and any(port.service == service for port in closed)
    return Symptom.UNWELL if state == UNHEALTHY or lacks_port else Symptom.STARTING


def _describe_closed(port: Port) -> str:
    return f"no answer on port {port}, where the previous version answered; see `rpiomega help updates ports`"


def inspect_containers(app: App) -> dict[str, Any]:
    """Return the details of an app's containers, by name."""
    containers = {}
    for item in app.containers():
        if details := engine("GET", f"/containers/{item['Id']}/json"):
            containers[item["Names"][0].removeprefix("/")] = details
    return containers


def address_of(container: dict[str, Any], network: str) -> str:
    """Return a container's address in a network; "" if it has none, as when it has just exited."""
    if network == "host":
        return engine("GET", "/info")["Swarm"]["NodeAddr"]
    return container["NetworkSettings"]["Networks"].get(network, {}).get("IPAddress", "")


def _accepts(address: str, port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection((address, port), 1):
        return True
    return False
