"""The section `apps` of `make bench`: `deploy`, `ps`, and the ingress during a redeploy, a drain and a power cut."""

from __future__ import annotations

import collections
import itertools
import re
import shlex
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import click

from omega.core.polling import until
from rpiomega.site.ingress import Ingress
from rpiomega_lab import engine, ingress, pi
from rpiomega_lab.engine import LabError
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

RUNS = 3
RATE = 50  # requests per second
CLIENTS = 10  # without a limit, a busy host collapses under the requests that it has not answered yet
SETTLE = 3  # seconds of requests after a command has returned
NAME = "bench.local"
COMPOSE = """\
version: "3.8"
services:
  web:
    image: python:3-slim
    command: python -m http.server -d /tmp 8000
    init: true
    environment: {VERSION: "${VERSION}"}
    x-ingress: {name: bench, port: 8000}
    healthcheck:
      test: [CMD, python, -Sc, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      interval: 2s
      start_period: 30s
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      update_config: {order: start-first, parallelism: 3}
"""
# Component -> pattern for a line of PROCESSES.
COMPONENTS = {
    "Traefik": r" traefik --",
    "HAProxy": r"/rpiomega-docker-proxy\.service",
    "keepalived": r"/rpiomega-keepalived\.service",
    "Names, with one name": r"/rpiomega-names\.service",
}


def apps(meter: Meter, section: Section) -> None:
    """Measure `deploy` and `ps`, and send requests through the ingress during a redeploy, a drain and a power cut."""
    if not meter.on(meter.master, "command -v keepalived || true"):
        meter.rpiomega("up")
    meter.rpiomega("ca", "--out", str(meter.lab.ca_file))
    compose = meter.lab.folder / "bench.yml"
    compose.write_text(COMPOSE)
    versions = map(str, itertools.count())

    def deploy() -> None:
        meter.rpiomega("deploy", str(compose), "--name", "bench", "--allow=env:VERSION", VERSION=next(versions))

    def bare_deploy() -> None:
        command = f"VERSION={next(versions)} docker stack deploy --detach=false --compose-file - bare"
        meter.ssh(f"echo {shlex.quote(COMPOSE)} | {command}")

    for node in meter.lab.node_names():
        meter.on(node, "docker pull --quiet python:3-slim")
    section.alternate({"stack deploy": (meter, bare_deploy), "deploy": (meter, deploy)}, RUNS)
    meter.ssh("docker stack rm bare")
    lists = {"service ls": (meter, lambda: meter.ssh("docker service ls")), "ps": (meter, lambda: meter.rpiomega("ps"))}
    section.alternate(lists, RUNS + 2)

    section.data["requests"] = requests = {}
    with section.attempt("redeploy"):
        requests["redeploy"] = _count_requests(meter, deploy)
    holder = _holder(meter)
    section.data["memory"] = _memory(meter, holder)
    with section.attempt("Traefik's memory"):
        section.data["values"] = _traefik_memory(meter, holder)
    with section.attempt("maintenance"):
        if not meter.on(holder, "docker ps --quiet --filter name=bench_web"):
            raise LabError(f"{holder} has the ingress address, but no replica")
        try:
            requests["maintenance"] = _count_requests(meter, lambda: meter.rpiomega("maintenance", holder))
        finally:
            meter.rpiomega("maintenance", holder, "--end")
    meter.rpiomega("rm", "bench", "--yes")
    with section.attempt("power cut"):
        section.data["failover"] = _failover(meter)


def _count_requests(meter: Meter, action: Callable[[], object]) -> dict[str, float]:
    """Send up to RATE requests per second during an action, each on a new connection and without a retry.

    :return: `sent`, `failed`, and `slowest` in seconds
    """
    address = meter.lab.address(ingress.HOST)
    results: list[tuple[float, str]] = []  # seconds, and the error if any
    done = threading.Event()

    def client(number: int) -> None:
        pause = number / RATE
        while not done.wait(pause):
            started, problem = time.monotonic(), ""
            try:
                ingress.get(address, NAME, meter.lab.ca_file)
            except LabError as error:
                problem = f"{time.strftime('%H:%M:%S')} {error}"
            duration = time.monotonic() - started
            results.append((duration, problem))
            pause = max(0, CLIENTS / RATE - duration)

    until(lambda: ingress.get(address, NAME, meter.lab.ca_file), 60, NAME, LabError)
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = pool.map(client, range(CLIENTS))
        try:
            action()
            time.sleep(SETTLE)
        finally:
            done.set()
        list(clients)
    durations, problems = zip(*results)
    failures = collections.Counter(filter(None, problems))
    for problem, count in failures.items():
        click.echo(f"  {count} times: {problem}")
    return {"sent": len(results), "failed": failures.total(), "slowest": round(max(durations), 2)}


def _failover(meter: Meter) -> float:
    """Cut the power of the address's node; return the seconds until the address accepts a connection again."""
    lab, holder = meter.lab, _holder(meter)
    board = pi.find(engine.connect(), lab, holder)

    def connects() -> bool:
        with socket.create_connection((lab.address(ingress.HOST), 443), timeout=0.1):
            return True

    started = time.monotonic()
    pi.kill(board)
    try:
        until(connects, 60, "the ingress address", OSError, pause=0.02)
        return round(time.monotonic() - started, 2)
    finally:
        board.start()
        pi.wait_booted(lab, holder, board)


def _holder(meter: Meter) -> str:
    """Return the node that has the ingress address."""
    command = f"ip address show to {meter.lab.address(ingress.HOST)}"
    (holder,) = (node for node in meter.lab.node_names() if meter.on(node, command))
    return holder


def _memory(meter: Meter, node: str) -> dict[str, int]:
    """Return the proportional set size in MiB of each of COMPONENTS on a node."""
    processes = meter.on(node, PROCESSES)
    return {
        name: round(sum(map(int, re.findall(rf"^(\d+) kB .*{pattern}", processes, re.MULTILINE))) / 1024)
        for name, pattern in COMPONENTS.items()
    }


def _traefik_memory(meter: Meter, node: str) -> dict[str, int]:
    """Return the resident MiB of the ingress's Traefik, and of one without providers, routes or requests."""
    options = "--entryPoints.web.address=:80 --ping --global.checkNewVersion=false"
    meter.on(node, f"docker run -d --rm --name bare --network none --entrypoint traefik {Ingress().image} {options}")
    try:
        until(lambda: meter.on(node, "docker exec bare traefik healthcheck --ping"), 60, "Traefik", LabError)
        values = {}
        for name, container in (("ours", "rpiomega-ingress_traefik"), ("bare", "^bare$")):
            pid = f"$(docker inspect --format '{{{{.State.Pid}}}}' $(docker ps --quiet --filter 'name={container}'))"
            sizes = dict(re.findall(r"^(\w+):\s+(\d+) kB", meter.on(node, f"cat /proc/{pid}/status"), re.MULTILINE))
            values[name] = round(int(sizes["VmRSS"]) / 1024)
            values[f"{name} anonymous"] = round(int(sizes["RssAnon"]) / 1024)
        return values
    finally:
        meter.on(node, "docker rm --force bare")
