"""The section `monitoring` of `make bench`: memory, writes to the card, and the time to load the dashboard."""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import sys
import time
import urllib.request
from typing import TYPE_CHECKING

import yaml

from rpiomega import site
from rpiomega.health.dashboard import server
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.bench.sections import Section

RUNS = 5
WINDOW = 120  # seconds in which writes are counted: four scrapes of each node
SETTLE = 15  # seconds until a restarted health unit has reported twice
DAY = 86400
NODES = 5
# The samples of the write-ahead log are written three more times, compressed: as chunks, and in blocks of 2 and 6
# hours.
REWRITES = 3
COLLECTOR = "/usr/local/lib/rpiomega/metrics"
HEALTH = "rpiomega-consul-health"
SERVERS = {"Prometheus": "rpiomega-prometheus", "Alertmanager": "rpiomega-alertmanager"}


def monitoring(meter: Meter, section: Section) -> None:
    """Measure the memory and the writes of monitoring, and the dashboard against `status`."""
    monitor = site.load(meter.lab.site_file).monitoring_node or _switch_on(meter)
    other = next(node for node in reversed(meter.lab.node_names()) if node != monitor)
    section.time(meter, "status", lambda: meter.rpiomega("status"), RUNS)
    page = meter.lab.results / "dashboard.html"
    section.time(meter, "dashboard", lambda: meter.rpiomega("dashboard", "--export", str(page)), RUNS)
    with section.attempt("page"), _dashboard_server(meter) as url:
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        section.record("page", meter.measure(lambda: browser.open(url).read(), RUNS, pause=server.MAX_AGE))

    with section.attempt("writes"):
        before, started = _written(meter, monitor), time.monotonic()
        time.sleep(WINDOW)
        written = _written(meter, monitor) - before
        section.data["written"] = round(written / (time.monotonic() - started) * DAY * NODES / meter.lab.nodes / 1e6, 1)

    with section.attempt("memory"):
        with_collector = _memory(meter, other, HEALTH)
        collector = {"Collector": round(with_collector - _health_unit_alone(meter, other), 1)}
        exporter = {
            node: {"node_exporter": _memory(meter, node, "rpiomega-node-exporter")} for node in (other, monitor)
        }
        servers = {name: _memory(meter, monitor, unit) for name, unit in SERVERS.items()}
        section.data["memory"] = {
            "Other node": exporter[other] | collector,
            "Monitoring node": exporter[monitor] | collector | servers,
        }


@contextlib.contextmanager
def _dashboard_server(meter: Meter) -> Iterator[str]:
    """Run `rpiomega dashboard`, and yield its URL."""
    options = ["--no-open", "--port", "0", "--site", str(meter.lab.site_file), "--log-dir", str(meter.lab.results)]
    command = [sys.executable, "-m", "rpiomega", "dashboard", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield re.search(r"http://\S+", process.stdout.readline())[0]
        finally:
            process.send_signal(signal.SIGINT)


def _switch_on(meter: Meter) -> str:
    """Set the cluster up with monitoring on the second node; return that node's name."""
    monitor = meter.lab.node_names()[1]
    content = yaml.safe_load(meter.lab.site_file.read_text())
    content["rpiomega"]["monitoring"] = {"node": monitor}
    meter.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))
    meter.rpiomega("up")
    return monitor


def _written(meter: Meter, node: str) -> int:
    """Return the bytes that SERVERS have written in whole pages (proc_pid_io(5)), and will write again as blocks."""
    pids = meter.on(node, f"systemctl show --property MainPID --value {' '.join(SERVERS.values())}").split()
    counters = meter.on(node, "cat " + " ".join(f"/proc/{pid}/io" for pid in pids if pid != "0"))
    log_size = int(meter.on(node, "du --summarize --bytes /var/lib/rpiomega/prometheus/wal").split()[0])
    return sum(map(int, re.findall(r"^write_bytes: (\d+)", counters, re.MULTILINE))) + REWRITES * log_size


def _memory(meter: Meter, node: str, unit: str) -> float:
    """Return the proportional set size of a unit's processes in MB."""
    sizes = re.findall(rf"^(\d+) kB .*/{unit}\.service", meter.on(node, PROCESSES), re.MULTILINE)
    return round(sum(map(int, sizes)) * 1024 / 1e6, 1)


def _health_unit_alone(meter: Meter, node: str) -> float:
    """Restart the health unit without the collector for a moment; return its memory in MB."""
    meter.on(node, f"mv {COLLECTOR} {COLLECTOR}.off && systemctl restart {HEALTH}")
    try:
        time.sleep(SETTLE)
        return _memory(meter, node, HEALTH)
    finally:
        meter.on(node, f"mv {COLLECTOR}.off {COLLECTOR} && systemctl restart {HEALTH}")
