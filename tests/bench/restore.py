"""The section `restore` of `make bench`: how long `restore app` takes to write its first file, beside plain restic."""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from omega.apps.model import naming
from omega.backup.groups import STAGING
from tests.bench import home, update
from tests.bench.home import NODE, RESTIC
from tests.bench.meter import Meter

APP = "restored"
COUNTS = (10_000, 100_000)
PLAIN_TARGET = "/var/tmp/plain-restored"
TIMEOUT = 300  # seconds for the first file


def measure(meter: Meter) -> dict[str, dict[str, float]]:
    """Return {the title of a size: {who restores: the seconds until the first file}}."""
    update.enable_backups(meter)
    web = {"image": "python:3-slim", "init": True, "command": "sleep infinity", "volumes": ["photos:/photos"]}
    web["labels"] = {"rpiomega.data": "own:/photos"}
    file = meter.lab.folder / f"{APP}.yaml"
    file.write_text(json.dumps({"name": APP, "services": {"web": web}, "volumes": {"photos": {}}}))
    meter.rpiomega("deploy", str(file), "--node", NODE)
    try:
        meter.on(NODE, f"{RESTIC} init")
        return {f"{count:,} files": _measure_size(meter, count) for count in COUNTS}
    finally:
        meter.rpiomega("rm", APP, "--volumes", "--yes")
        meter.on(NODE, "rm -rf /var/tmp/plain-repository")


def _measure_size(meter: Meter, count: int) -> dict[str, float]:
    meter.on(NODE, f"docker exec {APP}-web-1 sh -c {shlex.quote(home.FILES.format(count=count))}")
    home.await_backups(meter)
    meter.on(NODE, f"{RESTIC} backup {naming.folder_of(APP)}/")
    # The data that a restore has replaced is in other directories, which the search leaves out.
    staged = f"{naming.kept_of(APP)}/*{naming.folder_of(APP)}{STAGING}"
    salt = f"salt --timeout=600 {meter.master} app.restore {APP} force=True"
    plain = f"{RESTIC} restore latest --target {PLAIN_TARGET}"
    values = {
        "command": _first_file(meter, staged, lambda: meter.rpiomega("restore", "app", APP, "--yes")),
        "salt": _first_file(meter, staged, lambda: meter.on(meter.master, salt)),
        "plain": _first_file(meter, PLAIN_TARGET, lambda: meter.on(NODE, plain)),
    }
    meter.on(NODE, f"rm -r {PLAIN_TARGET}")
    return values


def _first_file(meter: Meter, pattern: str, restore: Callable[[], object]) -> float:
    """Return the seconds until a restore has written one of `home.FILES` below a shell pattern."""
    search = f"find {pattern} -type f -name '[0-9]*' -size +0 -print -quit 2>/dev/null | grep -q ."
    home.drop_caches()
    with ThreadPoolExecutor() as pool:
        started = time.monotonic()
        restoring = pool.submit(restore)
        meter.on(NODE, f"timeout {TIMEOUT} sh -c {shlex.quote(f'until {search}; do sleep 0.2; done')}")
        seconds = time.monotonic() - started
    restoring.result()
    return round(seconds, 2)
