"""The sections `redeploy` and `power` of `make bench`: an app against plain Compose, and apps after a power cut."""

from __future__ import annotations

import contextlib
import itertools
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from omega.system.polling import until
from rpiomega_lab import ingress
from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

RUNS = 3
APPS = 20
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
    command: sh -c "cd /data && echo small > small && exec httpd -f -p 8000"
    init: true
    restart: unless-stopped
    volumes: [/data]
    x-ingress: {{name: {name}, port: 8000}}
    deploy: {{endpoint_mode: dnsrr, placement: {{}}}}
"""


def deploy(meter: Meter, name: str, files: dict[str, str], *options: str) -> None:
    """Write a project to the lab's folder, and deploy it. `files`: name -> text."""
    folder = meter.lab.folder / name
    folder.mkdir(exist_ok=True)
    for file, text in files.items():
        (folder / file).write_text(text)
    meter.rpiomega("deploy", str(folder / "compose.yaml"), "--allow=all", *options)


def deploy_servers(meter: Meter, count: int, replicated: int = 0) -> None:
    """Deploy those of `count` idle apps that the cluster lacks, evenly on its nodes. The last ones are `replicated`."""
    deployed = meter.on(meter.master, "docker stack ls --format '{{.Name}}'").split()
    nodes = meter.lab.node_names()

    def deploy_server(number: int) -> None:
        name = f"app{number}"
        options = ["--node", nodes[number % len(nodes)]]
        if number >= count - replicated:
            options.append("--replicate=auto")
        if name not in deployed:
            deploy(meter, name, {"compose.yaml": SERVER.format(name=name)}, *options)

    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(deploy_server, range(count)))


def measure_redeploy(meter: Meter) -> dict[str, float]:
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


def measure_power_cut(meter: Meter) -> dict[str, float]:
    """Cut the power of all nodes; return how many of APPS apps answer again, and after how many seconds."""
    lab = meter.lab
    waiting = {f"app{number}" for number in range(APPS)}
    deploy_servers(meter, APPS)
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
