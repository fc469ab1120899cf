"""The sections `compose`, `throughput` and `computing`: an app against plain Compose and a stack, and Dask."""

from __future__ import annotations

import collections
import contextlib
import http.client
import itertools
import re
import shlex
import socket
import ssl
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from omega.core.polling import until
from rpiomega_lab import cache, ingress, lifecycle
from rpiomega_lab.engine import LabError
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

RUNS = 3
SMALL_RUNS = 9  # their rates scatter by a fifth
APPS = 20
CLIENTS = 4
LOAD_TIME = 2  # seconds
DASK, DASK_CPUS = Path(__file__).parents[2] / "examples/dask/compose.yaml", 0.5
DOCKERFILE = "FROM python:3-slim\nCOPY code /www/\n"
BUILT = """\
services:
  web:
    build: .
    command: python -m http.server -d /www 8000
    init: true
    ports: ["{port}:8000"]
    healthcheck: {{test: "wget -q --spider http://127.0.0.1:8000", interval: 1s, start_period: 30s}}
"""
SERVER = """\
services:
  web:
    image: python:3-slim
    command: sh -c "cd /data && echo small > small && truncate -s 20M large && exec httpd -f -p 8000"
    init: true
    restart: unless-stopped
    volumes: [/data]
    x-ingress: {{name: {name}, port: 8000}}
    deploy: {{endpoint_mode: dnsrr, placement: {placement}}}
"""
# The floor of an app's throughput: in its supervisor, a proxy that only copies bytes to a fixed address. On SIGTTOU
# HAProxy stops listening, and on SIGTTIN it resumes (its management guide, "Stopping and restarting").
START_BARE_PROXY = """\
printf 'listen bare\\nbind :10000\\nserver app app-web-1.app_default:8000\\n' > /bare.cfg
pkill -TTOU haproxy
haproxy -q -D -p /bare.pid -f /bare.cfg
"""
# The supervisor's HAProxy can resume only when nothing listens on its port, which is 2710 in hexadecimal.
STOP_BARE_PROXY = """\
kill $(cat /bare.pid)
while grep -q ":2710 00000000:0000 0A" /proc/net/tcp; do sleep 0.1; done
pkill -TTIN haproxy
"""


def compose(meter: Meter, section: Section) -> None:
    """Measure an app's redeployment, and twenty apps after a power cut."""
    _set_up(meter)
    meter.rpiomega("ca", "--out", str(meter.lab.ca_file))
    section.data["values"] = values = {}
    with section.attempt("redeploy"):
        values |= _redeploy(meter)
    with section.attempt("power cut"):
        values |= _power_cut(meter)


def throughput(meter: Meter, section: Section) -> None:
    """Measure an app's responses against those of a stack, and the memory of its supervisor."""
    _set_up(meter)
    meter.rpiomega("ca", "--out", str(meter.lab.ca_file))
    section.data["values"] = _throughput(meter)


def computing(meter: Meter, section: Section) -> None:
    """Run the job of docs/computing.md on one node and on all, with a CPU quota."""
    lab = meter.lab
    _set_up(meter)
    meter.rpiomega(
        "deploy",
        str(DASK),
        "--allow=all",
        PIP_INDEX_URL=cache.sources(lab)["pip_index"],
        PIP_TRUSTED_HOST=lab.address(3),
    )
    lifecycle.bring_up(lambda line: None, lab.name, None, None, cpus=DASK_CPUS)
    try:
        job = ["exec", "dask", "scheduler", "--site", str(lab.site_file), "--", "python", "primes.py"]
        output = "\n".join(line for _, line in meter.run([*meter.program, *job]))
    finally:
        lifecycle.bring_up(lambda line: None, lab.name, None, None, cpus=0)
    (primes, alone), (again, together) = re.findall(r"(\d+) primes in ([\d.]+) s", output)
    if primes != again or f"{lab.nodes} nodes" not in output:
        raise LabError(f"the job has not run correctly on all nodes: {output}")
    section.data["values"] = {"one node": float(alone), "all nodes": float(together)}
    meter.rpiomega("rm", "dask", "--yes")


def _set_up(meter: Meter) -> None:
    if not meter.on(meter.master, "command -v salt || true"):
        meter.rpiomega("up")


def deploy(meter: Meter, name: str, files: dict[str, str], *options: str) -> None:
    """Write a project to the lab's folder, and deploy it. `files`: name -> text."""
    folder = meter.lab.folder / name
    folder.mkdir(exist_ok=True)
    for file, text in files.items():
        (folder / file).write_text(text)
    meter.rpiomega("deploy", str(folder / "compose.yaml"), "--allow=all", *options)


def _redeploy(meter: Meter) -> dict[str, float]:
    """Return the median seconds of a redeployment and of its downtime, with rpiomega and with plain Compose."""
    versions, values = map(str, itertools.count()), {}

    def app() -> None:
        files = {"compose.yaml": BUILT.format(port=8201), "Dockerfile": DOCKERFILE, "code": next(versions)}
        deploy(meter, "built", files, "--node", meter.master)

    def plain() -> None:
        write = f"echo '{BUILT.format(port=8202)}' > compose.yaml; echo '{DOCKERFILE}' > Dockerfile"
        # Not `up --build`: Compose 5 refuses the lab's buildx, which reports no version.
        start = "docker build --tag plain-web . && docker compose up --wait"
        meter.ssh(f"mkdir -p plain; cd plain; {write}; echo {next(versions)} > code; {start}")

    for name, action, port in (("app", app, 8201), ("plain", plain, 8202)):
        action()
        url = f"http://{meter.lab.node_address(meter.master)}:{port}/code"
        seconds, downtimes = zip(*(_watched(action, url) for _ in range(RUNS)))
        values |= {f"{name} redeploy": round(median(seconds), 2), f"{name} downtime": round(median(downtimes), 2)}
    meter.ssh("cd plain; docker compose down")
    meter.rpiomega("rm", "built", "--volumes", "--yes")
    return values


def _watched(action: Callable[[], None], url: str) -> tuple[float, float]:
    """Return the seconds that an action takes, and the longest time in which a URL gave no answer meanwhile."""
    opener, answers = urllib.request.build_opener(urllib.request.ProxyHandler({})), [time.monotonic()]
    with ThreadPoolExecutor() as pool:
        running = pool.submit(action)
        while not running.done():
            with contextlib.suppress(OSError), opener.open(url, timeout=0.2):
                answers.append(time.monotonic())
            time.sleep(0.05)
    running.result()
    answers.append(time.monotonic())
    return answers[-1] - answers[0], max(later - earlier for earlier, later in itertools.pairwise(answers))


def _throughput(meter: Meter) -> dict[str, float]:
    """Return the responses per second of the same server on the same node, as an app and as a stack."""
    node = meter.lab.node_names()[-1]
    deploy(meter, "app", {"compose.yaml": SERVER.format(name="app", placement="{}")}, "--node", node)
    placement = f"{{constraints: [node.hostname == {node}]}}"
    deploy(meter, "stack", {"compose.yaml": SERVER.format(name="stack", placement=placement)})
    container = meter.on(node, "docker ps -q --filter label=rpiomega.supervisor=app")
    rates = collections.defaultdict(list)
    for _ in range(RUNS):
        for name in ("app", "stack"):
            rates[f"{name} large"].append(_rate(meter, f"{name}.local", "/large"))
    sizes = re.findall(rf"^(\d+) kB \S*{container}", meter.on(node, PROCESSES), re.MULTILINE)
    for _ in range(SMALL_RUNS):
        for name in ("app", "stack"):
            rates[f"{name} small"].append(_rate(meter, f"{name}.local", "/small"))
        meter.on(node, f"docker exec {container} sh -c {shlex.quote(START_BARE_PROXY)}")
        rates["bare small"].append(_rate(meter, "app.local", "/small"))
        meter.on(node, f"docker exec {container} sh -c {shlex.quote(STOP_BARE_PROXY)}")
    values = {name: round(median(own), 1) for name, own in rates.items()}
    for name in ("app", "stack"):
        meter.rpiomega("rm", name, "--volumes", "--yes")
    return values | {"supervisor": round(sum(map(int, sizes)) * 1024 / 1e6, 1)}


def _rate(meter: Meter, host: str, path: str) -> float:
    """Return the responses per second that CLIENTS persistent connections get through the ingress."""
    context, started = ssl.create_default_context(cafile=meter.lab.ca_file), time.monotonic()

    def client(_: int) -> int:
        with contextlib.closing(http.client.HTTPConnection(host)) as connection:
            plain, count = socket.create_connection((meter.lab.address(ingress.HOST), 443)), 0
            connection.sock = context.wrap_socket(plain, server_hostname=host)
            while time.monotonic() - started < LOAD_TIME:
                connection.request("GET", path)
                if not (response := connection.getresponse()).read() or response.status != 200:
                    raise LabError(f"{host}{path}: status {response.status}")
                count += 1
            return count

    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(client, range(CLIENTS))) / (time.monotonic() - started)


def _power_cut(meter: Meter) -> dict[str, float]:
    """Cut the power of all nodes; return how many of APPS apps answer again, and after how many seconds."""
    lab, waiting = meter.lab, {f"app{number}" for number in range(APPS)}

    def deploy_server(name: str, node: str) -> None:
        deploy(meter, name, {"compose.yaml": SERVER.format(name=name, placement="{}")}, "--node", node)

    with ThreadPoolExecutor(lab.nodes) as pool:
        list(pool.map(deploy_server, sorted(waiting), itertools.cycle(lab.node_names())))
    started = meter.cut_power()

    def all_answer() -> bool:
        for name in sorted(waiting):
            with contextlib.suppress(LabError):
                ingress.get(lab.address(ingress.HOST), f"{name}.local", lab.ca_file, "/small", timeout=1)
                waiting.remove(name)
        return not waiting

    with contextlib.suppress(LabError):
        until(all_answer, 600, "all apps", pause=2, failure=LabError("timeout"))
    return {"returned": APPS - len(waiting), "return": round(time.monotonic() - started)}
