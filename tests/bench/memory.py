"""The section `memory` of `make bench`: the daemons of the master, with the ingress."""

from __future__ import annotations

import re

from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

# One line for each process: proportional set size in kB (proc_pid_smaps(5)), cgroup, command line.
PROCESSES = r"""cd /proc; for pid in [0-9]*; do
    echo $(sed -n 's/^Pss: *//p' $pid/smaps_rollup) $(grep ^0:: $pid/cgroup) "$(tr '\0\n' '  ' <$pid/cmdline)"
done 2>/dev/null"""
# Row of the report -> text in a line of PROCESSES. The first match counts: dockerd's arguments mention containerd.
DAEMONS = {
    "Salt's master": "salt-master",
    "Salt's minion": "salt-minion",
    "Consul": "consul agent",
    "dockerd": "dockerd",
    "containerd": "containerd",
    "Traefik": " traefik --",
    "HAProxy": "/rpiomega-docker-proxy.service",
    "keepalived": "/rpiomega-keepalived.service",
    "Names": "/rpiomega-names.service",
}


def measure(meter: Meter) -> dict[str, int]:
    """Return the proportional set size in MiB of each of DAEMONS, after a job of Salt. Raise LabError."""
    meter.ssh("sudo salt '*' state.apply")
    kilobytes = dict.fromkeys(DAEMONS, 0)
    for size, process in re.findall(r"^(\d+) kB (.*)", meter.on(meter.master, PROCESSES), re.MULTILINE):
        if daemon := next((name for name, text in DAEMONS.items() if text in process), None):
            kilobytes[daemon] += int(size)
    if absent := [name for name, size in kilobytes.items() if not size]:
        raise LabError(f"{meter.master} has no process of {', '.join(absent)}", f"see {meter.log}")
    return {daemon: round(size / 1024) for daemon, size in kilobytes.items()}
