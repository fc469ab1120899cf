"""The five replicated apps of a nemesis run, and their clients outside."""

from __future__ import annotations

import contextlib
import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import history
import replicated
from nodes import TROUBLE, Failed

from rpiomega_lab import diary, household
from rpiomega_lab.engine import LabError

# Beside the diary: name -> its only store.
SMALL_APPS = {"recipes": "notes", "photos": "uploads", "budget": "notes", "scans": "uploads"}
APPS = [diary.APP, *SMALL_APPS]
COMMANDS = {"notes": "sqlite /data/notes.db", "uploads": "files /data"}
PROJECT = """\
x-replicate: auto
services:
  api:
    image: python:3-slim
    command: python /app.py web {store}
    volumes: ["./app.py:/app.py:ro"]
    ports: ["{port}:8000"]
    x-ingress: {{name: {name}, port: 8000}}
  {store}:
    image: python:3-slim
    command: python /app.py {command}
    volumes: ["./app.py:/app.py:ro", "{store}:/data"]
volumes: {{{store}: {{}}}}
"""
PORTS = dict(zip(SMALL_APPS, itertools.count(8090)))
HTTPS_INTERVAL = 2  # seconds


@contextlib.contextmanager
def deployed(cluster):
    """Spread the small apps over the managers during the block, and yield the running `Workload`."""
    for (name, store), node in zip(SMALL_APPS.items(), itertools.cycle(cluster.managers)):
        folder = cluster.lab.folder / name
        folder.mkdir(exist_ok=True)
        shutil.copy(household.EXAMPLE / "app.py", folder)
        project = folder / "compose.yaml"
        project.write_text(PROJECT.format(name=name, store=store, command=COMMANDS[store], port=PORTS[name]))
        if not replicated.with_live(cluster, name):  # an interrupted run leaves its apps
            cluster.rpiomega("deploy", str(project), "--node", node, "--yes")
    yield Workload(cluster)
    for name in SMALL_APPS:
        cluster.rpiomega("rm", name, "--volumes", "--yes", check=False)


class Workload:
    """An app counts as up while each of its stores takes writes, and its name answers by HTTPS."""

    def __init__(self, cluster) -> None:
        self.cluster = cluster
        self.clients = {diary.APP: diary.Client(cluster.lab)}
        for name, store in SMALL_APPS.items():
            self.clients[name] = diary.Client(cluster.lab, name, PORTS[name], (store,))
        self._by_name: dict[str, list[float]] = {app: [] for app in APPS}
        self._stop = threading.Event()
        for app in APPS:
            threading.Thread(target=self._browse, args=[app], daemon=True).start()

    def stop(self) -> None:
        """End the requests."""
        self._stop.set()
        for client in self.clients.values():
            client.stop()

    def outages(self, since: float, but=()) -> dict[str, float]:
        """Wait until the apps are up, or overdue; return each one's longest outage since a monotonic time."""
        apps = [app for app in APPS if app not in but]
        asked = time.monotonic()

        def are_up():
            return all(max(answers, default=0) > asked for app in apps for answers in self._answers(app))

        with contextlib.suppress(Failed):  # the result shows it
            self.cluster.wait("the apps", history.MAX_OUTAGE, are_up)
        now = time.monotonic()
        return {app: max(history.longest_gap(answers, since, now) for answers in self._answers(app)) for app in apps}

    def violations(self, timeout: float) -> list[str]:
        """Wait until each app has a current copy again; return what its client should never have seen."""

        def check(app):
            try:
                replicated.await_protection(self.cluster, timeout, app)
                return [f"{app}: {text}" for text in replicated.violations(self.cluster, self.clients[app])]
            except TROUBLE as error:
                return [f"{app}: {error}"]

        with ThreadPoolExecutor(len(APPS)) as pool:
            return list(itertools.chain.from_iterable(pool.map(check, APPS)))

    def totals(self) -> dict[str, int]:
        """Return the numbers of `writes` and `failovers` of all apps."""
        clients = self.clients.values()
        return {
            "writes": sum(len(client.writes) for client in clients),
            "failovers": sum(len(client.changes()) for client in clients),
        }

    def _answers(self, app: str) -> list[list[float]]:
        """Return the times of the answers: by HTTPS, and of each store."""
        client = self.clients[app]
        stores = [[write.time for write in client.writes if write.store == store] for store in client.stores]
        return [self._by_name[app], *stores]

    def _browse(self, app: str) -> None:
        while not self._stop.wait(HTTPS_INTERVAL):
            with contextlib.suppress(LabError):
                diary.answers_by_name(self.cluster.lab, app)
                self._by_name[app].append(time.monotonic())
