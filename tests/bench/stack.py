"""The section `requests` of `make bench`: requests through the ingress while a stack is redeployed."""

from __future__ import annotations

import collections
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import click

from omega.system.polling import until
from rpiomega_lab import ingress
from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

RATE = 50  # requests per second
CLIENTS = 10  # without a limit, a busy host collapses under the requests that it has not answered yet
SETTLE = 3  # seconds of requests after a command has returned
NAME = "stack.local"  # the route of COMPOSE; bench.local is the dashboard of the lab
COMPOSE = """\
version: "3.8"
services:
  web:
    image: python:3-slim
    command: python -m http.server -d /tmp 8000
    init: true
    environment: {VERSION: "${VERSION}"}
    x-ingress: {name: stack, port: 8000}
    healthcheck:
      test: [CMD, python, -Sc, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      interval: 2s
      start_period: 30s
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      update_config: {order: start-first, parallelism: 3}
"""


def measure(meter: Meter) -> dict[str, float]:
    """Deploy a stack, and return the result of `_count_requests` for its next version."""
    compose = meter.lab.folder / "bench.yml"
    compose.write_text(COMPOSE)

    def deploy(version: str) -> None:
        meter.rpiomega("deploy", str(compose), "--name", "bench", "--allow=env:VERSION", VERSION=version)

    for node in meter.lab.node_names():
        meter.on(node, "docker pull --quiet python:3-slim")
    deploy("1")
    try:
        return _count_requests(meter, lambda: deploy("2"))
    finally:
        meter.rpiomega("rm", "bench", "--yes")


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
