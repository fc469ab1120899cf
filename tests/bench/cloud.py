"""The section `cloud` of `make bench`: a cloud node behind the lab's NAT router, which adds no delay."""

from __future__ import annotations

import re
import statistics
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from omega.core import address_ranges, wireguard
from omega.core.polling import until
from rpiomega_lab import demo, engine, everywhere, lifecycle, sitefile
from rpiomega_lab.cloud import apis, instances, internet
from rpiomega_lab.engine import LabError
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

RUNS = 3
MEGABYTES = 200
OUTAGE = 60  # seconds; long enough for the swarm and Consul to give the node up
BARE_PORT = 8302  # open in the tunnel, and unused on a worker
SERVE = f"truncate -s {MEGABYTES}M /www/large; python3 -m http.server -d /www {BARE_PORT} >/dev/null 2>&1 &"
# Prints the seconds that a download takes.
DOWNLOAD = """
import sys, time, urllib.request
started, response = time.monotonic(), urllib.request.urlopen(sys.argv[1] + "/large")
while response.read(1 << 20):
    pass
print(time.monotonic() - started)
"""


def cloud(meter: Meter, section: Section) -> None:
    """Add a cloud node; measure the tunnel's throughput, its memory, and the recovery after an outage."""
    client = engine.connect()
    meter.lab.cloud = True
    lab = lifecycle.up(client, meter.lab, lambda line: None)
    environment = apis.environment(lab)
    meter.rpiomega("up")
    name, entry = next(iter(demo.cloud_nodes().items()))
    sitefile.update(lab, {"nodes": {name: entry}})
    section.record("cloud up", meter.measure(lambda: meter.rpiomega("cloud", "up", **environment)))
    section.data["tunnel"] = results = {"idle memory": _memory(meter)}
    meter.rpiomega("deploy", str(everywhere.COMPOSE_FILE), **environment)
    everyone = [*lab.node_names(), name]
    everywhere.check(lab, meter.master, everyone)

    remote, remote_task = instances.find(client, lab, name), everywhere.task(lab, name)
    engine.run(remote, f"mkdir /www; {SERVE}")
    address = engine.run(remote, f"docker exec {remote_task} sh -c 'truncate -s {MEGABYTES}M /www/large; hostname -i'")
    bare = [
        "python3",
        "-c",
        DOWNLOAD,
        f"http://{wireguard.tunnel_address(name, address_ranges.USUAL.tunnel)}:{BARE_PORT}",
    ]
    overlay = ["docker", "exec", everywhere.task(lab, meter.master), *bare[:3], f"http://{address}:8000"]
    master = instances.find(client, lab, meter.master)

    def seconds(command: list[str]) -> float:
        return float(until(lambda: engine.run(master, command), 30, "the server", LabError))

    samples = [(seconds(bare), seconds(overlay)) for _ in range(RUNS)]
    results["bare"], results["overlay"] = (MEGABYTES / statistics.median(times) for times in zip(*samples))
    results["busy memory"] = _memory(meter)

    internet.set_link(client, lab, "down")
    time.sleep(OUTAGE)
    internet.set_link(client, lab, "up")
    started = time.monotonic()

    def recovery(is_back: Callable[[], bool]) -> float:
        until(is_back, 300, "the recovery", LabError, pause=1)
        return time.monotonic() - started

    results["ready"] = recovery(lambda: "Down" not in meter.on(meter.master, "docker node ls"))
    results["recovery"] = recovery(lambda: everywhere.responders(lab, meter.master) == set(everyone))


def _memory(meter: Meter) -> float:
    """Return the proportional set size of wireguard-go on the master in MiB; 0 with the kernel's module."""
    sizes = re.findall(
        rf"^(\d+) kB .*wireguard\S* {wireguard.INTERFACE}", meter.on(meter.master, PROCESSES), re.MULTILINE
    )
    return sum(map(int, sizes)) / 1024
