"""The section `home` of `make bench`: the commands that copy data, on apps of a real home's size."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shlex
import shutil
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import psutil
import yaml

from omega.apps.model import naming
from omega.system.polling import until
from rpiomega_lab import state, usb_disk
from tests.bench import compose
from tests.bench.meter import Meter, temporary_lab
from tests.lab import ledger

NODE, DISK_NODE = "rpiomega-3", "rpiomega-2"
PORT = 8321
BUCKET = "home-backup"
UPLOAD = 1220  # KiB/s: 10 Mbit/s
WRITE_INTERVAL = 0.05  # seconds
MEMORY_INTERVAL = 0.5
# Small files, because their number is what costs time. A directory has 250, like a month of photos. They are from 2017.
FILES = """python3 -c "import os
for number in range({count}):
    path = f'/photos/{{number // 3000}}/{{number // 250}}/{{number}}'
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, 'wb') as file:
        file.write(os.urandom(200))
    os.utime(path, (1500000000 + number, 1500000000 + number))" """
SQLITE = """python3 -c "import sqlite3
sqlite3.connect('/data/ledger.db', 60).execute('CREATE TABLE photos AS SELECT randomblob(500000000)')" """
POSTGRES = 'psql -U postgres -c "CREATE TABLE photos AS SELECT md5(n::text) FROM generate_series(1, 7500000) n"'
DATABASE = {
    "image": "postgres:17",
    "environment": {"POSTGRES_HOST_AUTH_METHOD": "trust", "POSTGRES_PASSWORD": "unused"},
    "volumes": ["db:/var/lib/postgresql/data"],
    "healthcheck": {"test": "pg_isready -h 127.0.0.1 -U postgres", "interval": "1s", "start_period": "60s"},
}
# The plain tool's repository is on the node's own card, which favours it.
RESTIC = "RESTIC_PASSWORD=bench restic --quiet --repo /var/tmp/plain-repository"


@dataclass(frozen=True)
class Shape:
    """What an app stores. `fill`: the command that creates it, in the container of `service`."""

    name: str
    fill: str
    service: str = "web"
    use: str = "own"  # of /photos


# These also go to the slow bucket, whose upload of a database would only add seven minutes.
WITH_BUCKET = {
    "10,000 files": Shape("usual", FILES.format(count=10_000)),
    "100,000 files": Shape("large", FILES.format(count=100_000)),
    "100,000 in a library": Shape("library", FILES.format(count=100_000), use="library"),
}
DISK_ONLY = {
    "SQLite, 500 MB": Shape("sqlite", SQLITE),
    "PostgreSQL, 500 MB": Shape("postgres", POSTGRES, "db"),
}


def measure() -> dict[str, dict[str, float]]:
    """Return {the title of a shape, or "idle apps": {what was measured: seconds or MB}}."""
    with temporary_lab(state.Lab("home", salt="pip", ingress=True, b2=True)) as meter:
        set_up(meter)
        values = {"idle apps": measure_idle_apps(meter)}
        without_bucket = {title: Home(meter, shape).measure() for title, shape in DISK_ONLY.items()}
        add_bucket(meter)
        return values | {title: Home(meter, shape).measure() for title, shape in WITH_BUCKET.items()} | without_bucket


def set_up(meter: Meter) -> None:
    """Make a cluster with a backup disk of blank nodes."""
    meter.rpiomega("up")
    usb_disk.attach(meter.lab, DISK_NODE)
    meter.rpiomega("backup", "init", "--disk", f"{DISK_NODE}:{usb_disk.MOUNT_POINT}")


def add_bucket(meter: Meter) -> None:
    """Give the cluster a second target."""
    site = yaml.safe_load(meter.lab.site_file.read_text())
    site["rpiomega"]["backup"] |= {"bucket": BUCKET, "upload": UPLOAD}
    meter.lab.site_file.write_text(yaml.safe_dump(site, sort_keys=False))
    meter.rpiomega("backup", "init", "--admin-key-file", str(meter.lab.folder / "b2-admin"))


def measure_idle_apps(meter: Meter) -> dict[str, float]:
    """Return the seconds of `backup now` and `backup list`, with 3 and with 30 idle apps on the three nodes."""
    values = {}
    for count in (3, 30):
        compose.deploy_servers(meter, count)
        await_backups(meter)
        values[f"backup now, {count} apps"] = _seconds(lambda: meter.rpiomega("backup", "now"))
        values[f"backup list, {count} apps"] = _seconds(lambda: meter.rpiomega("backup", "list"))
    for number in range(30):
        meter.rpiomega("rm", f"app{number}", "--volumes", "--yes")
    return values


class Home:
    """One app, which begins under plain Compose, and is then imported. A client writes to it all the time."""

    def __init__(self, meter: Meter, shape: Shape) -> None:
        self.meter = meter
        self.shape = shape
        self.app = shape.name
        self.values: dict[str, float] = {}
        self._repository = ledger.Repository(meter.lab, self.app)
        self._compose = f"docker compose --project-directory /srv/plain/{self.app}"

    def measure(self) -> dict[str, float]:
        """Run all commands, and remove the app."""
        self.start_plain()
        self.measure_plain()
        self.values["import down"] = self._gap(
            lambda: self._run("import", self._host, self.app, "--allow=all", "--yes")
        )
        self.measure_backups()
        self.measure_restores()
        self.measure_changes()
        self._run("rm", self.app, "--volumes", "--yes")
        self._on(f"{self._compose} down --volumes; rm -r /var/tmp/plain-repository")
        return self.values

    def start_plain(self) -> None:
        """Start the project with Compose, and create its data."""
        web = {"image": self._repository.image, "init": True, "ports": [f"{PORT}:8000"]}
        web["volumes"] = ["data:/data", "photos:/photos"]
        web["labels"] = {"rpiomega.data": f"{self.shape.use}:/photos"}
        project = {"services": {"web": web}, "volumes": {"data": {}, "photos": {}}}
        if self.shape.service == "db":
            web |= {"environment": {"POSTGRES": "db"}, "depends_on": {"db": {"condition": "service_healthy"}}}
            project["services"]["db"] = DATABASE
            project["volumes"]["db"] = {}
        self._repository.publish()
        folder = f"/srv/plain/{self.app}"
        self._on(f"mkdir -p {folder} && echo {shlex.quote(json.dumps(project))} > {folder}/compose.yaml")
        self._on(f"{self._compose} up --detach --wait")
        self._on(f"{self._compose} exec -T web sh -c 'echo first > /photos/album'")
        self._on(f"{self._compose} exec -T {self.shape.service} sh -c {shlex.quote(self.shape.fill)}")

    def measure_plain(self) -> None:
        """Measure Compose and restic."""
        values = self.values
        volumes = f"/var/lib/docker/volumes/{self.app}_*/_data"
        self._on(f"{RESTIC} init && {RESTIC} backup {volumes}")
        script = f"{self._compose} stop && {RESTIC} backup {volumes} && {self._compose} start"
        with PeakMemory() as memory:
            values["plain backup down"] = self._gap(lambda: self._on(script))
        values["plain memory"] = memory.restic
        values["plain restore"] = _seconds(
            lambda: self._on(f"{RESTIC} restore latest --target /var/tmp/plain-restored")
        )
        self._on("rm -r /var/tmp/plain-restored")
        values["plain restart down"] = self._gap(lambda: self._on(f"{self._compose} stop && {self._compose} start"))
        self._repository.publish()
        values["plain update down"] = self._gap(lambda: self._on(f"{self._compose} up --detach --pull always"))

    def measure_backups(self) -> None:
        """Measure a night's backup, in which only the database has changed."""
        values = self.values
        await_backups(self.meter)
        with PeakMemory() as memory:
            values["backup down"] = self._gap(lambda: self._timed("backup", "backup", "now", NODE))
        values["restic memory"] = memory.restic
        values["own memory"] = memory.own
        values["salt backup down"] = self._gap(lambda: self._on("salt-call --retcode-passthrough backup.run"))

    def measure_restores(self) -> None:
        """Measure the way back after one file has changed."""
        self._on(f"echo second > {naming.folder_of(self.app)}/volumes/photos/album")
        self._timed("restore file", "restore", "file", f"{self.app}:/photos/album", "--yes")
        self.values["restore down"] = self._gap(lambda: self._timed("restore", "restore", "app", self.app, "--yes"))

    def measure_changes(self) -> None:
        """Measure updates, the export, and two moves."""
        values = self.values
        self._repository.publish()
        values["update down"] = self._gap(lambda: self._timed("update", "update", self.app))
        self._repository.publish()
        values["salt update down"] = self._gap(lambda: self._salt("app.update", self.app))
        folder = self.meter.lab.folder / "exported"
        values["export down"] = self._gap(lambda: self._run("export", self.app, str(folder)))
        shutil.rmtree(folder)
        values["move down"] = self._gap(lambda: self._timed("move", "move", self.app, "--to", DISK_NODE, "--yes"))
        values["salt move down"] = self._gap(lambda: self._salt("app.move", self.app, NODE, "force=True"))

    @property
    def _host(self) -> str:
        return f"pi@{self.meter.lab.node_address(NODE)}"

    def _on(self, script: str) -> None:
        self.meter.on(NODE, script)

    def _run(self, *arguments: str) -> None:
        self.meter.rpiomega(*arguments)

    def _timed(self, key: str, *arguments: str) -> None:
        started = time.monotonic()
        self._run(*arguments)
        self.values[key] = round(time.monotonic() - started, 2)

    def _salt(self, *arguments: str) -> None:
        self.meter.on(self.meter.master, shlex.join(["salt", "--timeout=600", self.meter.master, *arguments]))

    def _gap(self, action: Callable[[], object]) -> float:
        """Return the longest time between two writes during an action, in seconds."""
        drop_caches()
        writer = ledger.Writer(self.meter.lab, [NODE, DISK_NODE], PORT, WRITE_INTERVAL)
        try:
            until(lambda: writer.writes, 60, "a write")
            action()
            ended = time.monotonic()
            until(lambda: writer.writes[-1].time > ended, 60, "a later write")
        finally:
            writer.stop()
        return round(max(later.time - earlier.time for earlier, later in itertools.pairwise(writer.writes)), 2)


class PeakMemory(contextlib.AbstractContextManager):
    """Samples the resident memory of the largest `restic` and of the largest backup job, in MB."""

    def __init__(self) -> None:
        self.restic = 0
        self.own = 0
        self._stop = threading.Event()
        threading.Thread(target=self._sample, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()

    def _sample(self) -> None:
        while not self._stop.wait(MEMORY_INTERVAL):
            for process in psutil.process_iter(["name"]):
                with contextlib.suppress(psutil.Error):
                    if process.info["name"] == "restic" and "backup" in process.cmdline():
                        self.restic = max(self.restic, process.memory_info().rss // 10**6)
                        self.own = max(self.own, process.parent().memory_info().rss // 10**6)


def await_backups(meter: Meter) -> None:
    """Wait for the first backups of new apps, and make one of the whole cluster."""
    script = "systemctl list-units --no-legend --state=activating,active --type=service 'rpiomega-*backup*.service'"

    def are_idle() -> bool:
        units = [line for node in meter.lab.node_names() for line in meter.on(node, script).splitlines()]
        return not any("activating" in line for line in units)

    until(are_idle, 1800, "the end of the first backups")
    meter.rpiomega("backup", "now")


def _seconds(action: Callable[[], object]) -> float:
    drop_caches()
    started = time.monotonic()
    action()
    return round(time.monotonic() - started, 2)


def drop_caches() -> None:
    """The virtual Pis share this machine's page cache. Only root can empty it, and not in each container."""
    os.sync()
    with contextlib.suppress(OSError):
        Path("/proc/sys/vm/drop_caches").write_text("3")
