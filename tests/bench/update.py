"""The section `update` of `make bench`: the downtime of `rpiomega update` with 500 MB of data, and of plain Compose."""

from __future__ import annotations

import itertools
import json
import shlex
from collections.abc import Callable
from statistics import median

import yaml

from omega.system.polling import until
from rpiomega_lab import usb_disk
from tests.bench.meter import Meter
from tests.lab import ledger

APP = "updated"
NODE, DISK_NODE = "rpiomega-3", "rpiomega-2"
PORT = 8320
RUNS = 3
PLAIN_FILE = "/tmp/plain-update.json"
# The worst case: each write changes the one large file, so all of it is read again after the stop.
DATABASE = """python3 -c "import sqlite3
sqlite3.connect('/data/ledger.db', 60).execute('CREATE TABLE photos AS SELECT randomblob(500000000)')" """


def measure(meter: Meter) -> dict[str, float]:
    """Return for how many seconds an update keeps an app from taking writes. The backup disk is on another node."""
    enable_backups(meter)
    values = {}
    repository = ledger.Repository(meter.lab, APP)
    web = {"image": repository.image, "init": True, "ports": [f"{PORT}:8000"], "volumes": ["data:/data"]}
    project = json.dumps({"name": APP, "services": {"web": web}, "volumes": {"data": {}}})

    repository.publish()
    compose = f"docker compose --project-name plain-update --file {PLAIN_FILE}"
    meter.on(NODE, f"echo {shlex.quote(project)} > {PLAIN_FILE} && {compose} up --detach --pull always")
    try:
        values["plain"] = _downtime(repository, lambda: meter.on(NODE, f"{compose} up --detach --pull always"))
    finally:
        meter.on(NODE, f"{compose} down --volumes --rmi all")

    file = meter.lab.folder / f"{APP}.yaml"
    file.write_text(project)
    meter.rpiomega("deploy", str(file), "--node", NODE)
    try:
        meter.on(NODE, f"docker exec {APP}-web-1 sh -c {shlex.quote(DATABASE)} && sync")
        values["database"] = _downtime(repository, lambda: meter.rpiomega("update", APP))
    finally:
        meter.rpiomega("rm", APP, "--volumes", "--yes")
    return values


def enable_backups(meter: Meter) -> None:
    """Give the cluster a backup disk, unless it has one."""
    if "disk" not in yaml.safe_load(meter.lab.site_file.read_text())["rpiomega"].get("backup", {}):
        usb_disk.attach(meter.lab, DISK_NODE)
        meter.rpiomega("backup", "init", "--disk", f"{DISK_NODE}:{usb_disk.MOUNT_POINT}")


def _downtime(repository: ledger.Repository, install: Callable[[], object]) -> float:
    """Return the median of the longest time between two writes while a new release is installed, in seconds."""
    return round(median(_longest_gap(repository, install) for _ in range(RUNS)), 2)


def _longest_gap(repository: ledger.Repository, install: Callable[[], object]) -> float:
    writer = ledger.Writer(repository.lab, [NODE], PORT)
    try:
        until(lambda: writer.writes, 60, "a write")
        repository.publish()
        install()
        until(lambda: writer.writes[-1].release == repository.latest, 60, "a write to the new release")
    finally:
        writer.stop()
    return max(later.time - earlier.time for earlier, later in itertools.pairwise(writer.writes))
