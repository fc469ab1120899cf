"""The section `commands` of `make bench`: the everyday commands, against Compose over SSH and another checkout."""

from __future__ import annotations

import collections
import functools
import itertools
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

from rpiomega.remote import persistent
from tests.bench import compose
from tests.bench.meter import Meter

RUNS = 5
# Without a health check, `deploy` would watch the service for ten seconds. Without `start_interval`, Docker would wait
# five for the first check.
PROJECT = """\
services:
  web:
    image: python:3-slim
    command: python -m http.server 8000
    init: true
    healthcheck: {{test: "wget -q --spider http://127.0.0.1:8000", start_period: 30s, start_interval: 200ms}}
    environment: {{VERSION: "{version}"}}
"""
UNCHANGED, CHANGED = "`deploy`, no change", "`deploy`, one variable"
Actions = dict[str, Callable[[], object]]  # by the label of the command


def measure(meter: Meter, against: str | None = None) -> dict[str, dict[str, float]]:
    """Return command -> side -> median seconds. The sides are `warm`, `cold`, `plain` and, with `against`, `other`.

    :param against: the path of another checkout's `rpiomega`. Give it this `__version__`, or it refuses to deploy
    """
    compose.deploy_servers(meter, meter.lab.nodes)  # so that `ps` has to ask every node
    own = Checkout(meter, str(Path(sys.executable).with_name("rpiomega")), "quick")
    plain = PlainCompose(meter)
    projects = {"cold": own, "warm": own, "plain": plain}
    if against:
        projects["other"] = Checkout(meter, against, "other")
    for project in set(projects.values()):
        project.change()
        for action in project.actions().values():  # compiles the modules, and sends the agent
            action()

    seconds = collections.defaultdict(lambda: collections.defaultdict(list))
    for _, command, side in itertools.product(range(RUNS), own.actions(), projects):
        if action := projects[side].actions().get(command):
            if side == "cold":
                persistent.stop_all()
            started = time.monotonic()
            action()
            seconds[command][side].append(time.monotonic() - started)
    for project in set(projects.values()):
        project.remove()
    return {
        command: {side: round(median(times), 3) for side, times in sides.items()} for command, sides in seconds.items()
    }


class Checkout:
    """One checkout's `rpiomega`, with an app of its own on the lab's last node."""

    def __init__(self, meter: Meter, program: str, app: str) -> None:
        self._meter = meter
        self._program = program
        self._app = app
        self._file = meter.lab.folder / app / "compose.yaml"
        self._versions = itertools.count()

    def actions(self) -> Actions:
        """Return the commands to measure."""
        return {
            "`ps`": functools.partial(self._run, "ps"),
            "`logs`": functools.partial(self._run, "logs", self._app),
            "`exec`": functools.partial(self._run, "exec", self._app, "web", "--", "true"),
            "`status`": functools.partial(self._run, "status"),
            UNCHANGED: self._deploy,
            CHANGED: self.change,
        }

    def change(self) -> None:
        """Deploy the app with a new value of its variable."""
        self._file.parent.mkdir(exist_ok=True)
        self._file.write_text(PROJECT.format(version=next(self._versions)))
        self._deploy()

    def remove(self) -> None:
        """Remove the app."""
        self._run("rm", self._app, "--volumes", "--yes")

    def _deploy(self) -> None:
        self._run("deploy", str(self._file), "--allow=all", "--node", self._meter.lab.node_names()[-1])

    def _run(self, *arguments: str) -> None:
        lab = self._meter.lab
        environment = {"RPIOMEGA_SITE": str(lab.site_file), "RPIOMEGA_LOGS": str(lab.results)}
        # An installed package has its bytecode.
        self._meter.run([self._program, *arguments], PYTHONDONTWRITEBYTECODE="", **environment)


class PlainCompose:
    """The same project under Compose on that node, with the methods of `Checkout`."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._versions = itertools.count()

    def actions(self) -> Actions:
        return {
            "`ps`": functools.partial(self._run, "docker compose ps"),
            "`logs`": functools.partial(self._run, "docker compose logs"),
            "`exec`": functools.partial(self._run, "docker compose exec -T web true"),
            UNCHANGED: functools.partial(self._run, "docker compose up --wait"),
            CHANGED: self.change,
        }

    def change(self) -> None:
        self._run(f"echo '{PROJECT.format(version=next(self._versions))}' > compose.yaml; docker compose up --wait")

    def remove(self) -> None:
        self._run("docker compose down")

    def _run(self, script: str) -> None:
        self._meter.ssh(f"mkdir -p by-hand; cd by-hand; {script}", self._meter.lab.node_names()[-1])
