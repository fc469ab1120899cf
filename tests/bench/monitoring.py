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
from rpiomega_lab import sitefile
from rpiomega_lab.engine import LabError
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.bench.sections import Section

RUNS = 5
WINDOW = 120  # seconds in which writes are counted: four scrapes of each node
SETTLE = 15  # seconds until a restarted health unit has reported twice
DAY = 86400
NODES = 5
SAVE_INTERVAL = 900
# The samples of the write-ahead log are written four times: in its copy, as chunks, and in blocks of 2 and 6 hours.
REWRITES = 4
PROMETHEUS, HISTORY = "rpiomega-prometheus", "/var/lib/rpiomega/prometheus"
DROP_IN = f"/run/systemd/system/{PROMETHEUS}.service.d"
ADD_CARD = f"""set -e; apt-get install -qqy --no-install-recommends e2fsprogs
systemctl stop {PROMETHEUS}; truncate -s 1G /srv/card
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 /srv/card; mount -o loop,noatime /srv/card {HISTORY}
systemctl start {PROMETHEUS}"""
WITHOUT_MEMORY = f"""set -e; systemctl stop {PROMETHEUS}; mkdir -p {DROP_IN}
printf '[Service]\\nBindPaths=\\nExecStopPost=\\n' > {DROP_IN}/bench.conf
systemctl daemon-reload; systemctl start {PROMETHEUS}"""
REMOVE_CARD = f"""systemctl stop {PROMETHEUS}; umount -l {HISTORY}; rm -rf /srv/card {DROP_IN}
systemctl daemon-reload; systemctl start {PROMETHEUS}"""
# Prints the sectors that the device has written (the kernel's Documentation/block/stat.rst), and the size of the log.
COUNTERS = f"""sync -f {HISTORY} && awk '{{print $7}}' /sys/dev/block/$(mountpoint -d {HISTORY})/stat &&
du -sb /proc/$(systemctl show -P MainPID {PROMETHEUS})/root{HISTORY}/wal | cut -f1"""
COLLECTOR = "/etc/rpiomega/metrics.json"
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

    with section.attempt("writes"), _history_on_a_card(meter, monitor):
        section.data["written"] = _daily_writes(meter, monitor, f"systemctl start {PROMETHEUS}-save")
        meter.on(monitor, WITHOUT_MEMORY)
        section.data["written_directly"] = _daily_writes(meter, monitor, "true")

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
    """Set the cluster up with monitoring and alerts on the second node; return that node's name."""
    monitor = meter.lab.node_names()[1]
    content = yaml.safe_load(meter.lab.site_file.read_text())
    content["rpiomega"]["monitoring"] = {"node": monitor, "alerts": {"webhook": "url"}}
    meter.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))
    meter.rpiomega("bootstrap")
    meter.on(meter.master, sitefile.alert_url_script("url", "http://127.0.0.1:9/"))
    meter.rpiomega("up")
    return monitor


@contextlib.contextmanager
def _history_on_a_card(meter: Meter, node: str) -> Iterator[None]:
    """Give Prometheus an ext4 file system of its own, whose device also counts the writes of the journal."""
    meter.on(node, ADD_CARD)
    try:
        yield
    finally:
        meter.on(node, REMOVE_CARD)


def _daily_writes(meter: Meter, node: str, save: str) -> float:
    """Return the MB that the card receives in a day from NODES nodes. `save` runs every SAVE_INTERVAL seconds."""

    def counters(before: str = "true") -> list[int]:
        return list(map(int, meter.on(node, f"{before} && {COUNTERS}").split()))

    time.sleep(SETTLE + 30)  # until each node was scraped
    sectors, log_size = counters(save)
    started = time.monotonic()
    time.sleep(WINDOW)
    later_sectors, later_size = counters()
    per_second = (512 * (later_sectors - sectors) + REWRITES * (later_size - log_size)) / (time.monotonic() - started)
    per_save = 512 * (counters(save)[0] - later_sectors)
    return round((per_second * NODES / meter.lab.nodes + per_save / SAVE_INTERVAL) * DAY / 1e6, 1)


def _memory(meter: Meter, node: str, unit: str) -> float:
    """Return the proportional set size of a unit's processes in MB."""
    sizes = re.findall(rf"^(\d+) kB .*/{unit}\.service", meter.on(node, PROCESSES), re.MULTILINE)
    if not sizes:
        raise LabError(f"{unit} does not run on {node}", "use a lab with monitoring and a receiver of alerts")
    return round(sum(map(int, sizes)) * 1024 / 1e6, 1)


def _health_unit_alone(meter: Meter, node: str) -> float:
    """Restart the health unit without the collector for a moment; return its memory in MB."""
    meter.on(node, f"mv {COLLECTOR} {COLLECTOR}.off && systemctl restart {HEALTH}")
    try:
        time.sleep(SETTLE)
        return _memory(meter, node, HEALTH)
    finally:
        meter.on(node, f"mv {COLLECTOR}.off {COLLECTOR} && systemctl restart {HEALTH}")
