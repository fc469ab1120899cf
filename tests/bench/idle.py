"""The section `idle` of `make bench`: the CPU time and the card writes of managers that nobody uses."""

from __future__ import annotations

import collections
import json
import re
import shlex
import time
from pathlib import Path

from omega.system import layout
from omega.system.polling import until
from rpiomega_lab import sitefile
from tests.bench.compose import deploy_servers
from tests.bench.meter import Meter

APPS = 10
REPLICATED_APPS = 2  # of these. The household would not do: it never stops writing
FIRST_BACKUPS_TIMEOUT = 900  # seconds
SETTLE = 60  # seconds after the last of the new apps' first backups
WINDOW = 300  # seconds: the interval of the managers' most frequent Salt job
DAY = 86400
COUNTERS = Path(__file__).with_name("unit_counters.py")
TIMERS = "systemd and its timers' jobs"
# Row of the report -> pattern for the name of a unit or container. The first match counts.
COMPONENTS = {
    "dockerd": r"docker\.service",
    "containerd and its shims": r"containerd\.service",
    "Consul": r"rpiomega-consul",
    "Salt": r"salt-(master|minion)\.service",
    "Traefik and its Docker proxy": r"rpiomega-ingress_.*|rpiomega-docker-proxy\.service",
    "keepalived": r"rpiomega-keepalived\.service",
    "Health checks, probes and metrics": r"rpiomega-consul-health\.service",
    "Names": r"(rpiomega-names|rpiomega-resolver|avahi-daemon)\.service",
    "Replication and fence": r"rpiomega-(replication|fence)\.service",
    "Prometheus and node_exporter": r"rpiomega-(prometheus|node-exporter|alertmanager)\.service",
    "The apps' supervisors": r".*_supervisor\..*",
    TIMERS: r"init\.scope|dbus\.service",
    "The journal": r"systemd-journald\.service",
    "Other units": r".*\.(service|socket|slice|mount)",
}


def measure(meter: Meter) -> dict[str, dict[str, float]]:
    """Return the `cpu` in percent and the MB `written` a day by each of COMPONENTS, with ten idle apps."""
    sitefile.update(meter.lab, {"monitoring": {}, "replication": {"size": "1G"}})
    meter.rpiomega("apply")
    deploy_servers(meter, APPS, REPLICATED_APPS)
    nodes = meter.lab.node_names()
    list_requests = f"ls {layout.BACKUP_REQUESTS} 2>/dev/null || true"
    until(lambda: not any(meter.on(node, list_requests) for node in nodes), FIRST_BACKUPS_TIMEOUT, "the first backups")
    time.sleep(SETTLE)
    before = {node: _counters(meter, node) for node in nodes}
    time.sleep(WINDOW)
    after = {node: _counters(meter, node) for node in nodes}
    cpu = collections.Counter()
    written = collections.Counter()
    for node in nodes:
        node_cpu, node_written = usage(before[node], after[node])
        cpu.update(node_cpu)
        written.update(node_written)
    seconds = WINDOW * len(nodes)
    return {
        "cpu": {name: round(100 * cpu[name] / seconds, 2) for name in COMPONENTS},
        "written": {name: round(written[name] / seconds * DAY / 1e6, 1) for name in COMPONENTS},
    }


def usage(before: dict[str, list], after: dict[str, list]) -> tuple[dict[str, float], dict[str, int]]:
    """Return the CPU seconds and the bytes of each of COMPONENTS between two outputs of unit_counters.py.

    The apps' own containers do not count. CPU time that no remaining cgroup has is that of the timers' jobs.
    """
    cpu = dict.fromkeys(COMPONENTS, 0.0)
    written = dict.fromkeys(COMPONENTS, 0)
    cpu[TIMERS] = after["node"][0] - before["node"][0]
    for name in after.keys() - {"node"}:
        earlier_seconds, earlier_bytes = before.get(name, (0, 0))
        seconds = after[name][0] - earlier_seconds
        cpu[TIMERS] -= seconds
        component = next((row for row, pattern in COMPONENTS.items() if re.fullmatch(pattern, name)), None)
        if component:
            cpu[component] += seconds
            written[component] += after[name][1] - earlier_bytes
    return cpu, written


def _counters(meter: Meter, node: str) -> dict[str, list]:
    return json.loads(meter.on(node, f"python3 -c {shlex.quote(COUNTERS.read_text())}"))
