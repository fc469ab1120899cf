"""Measures commands on a lab: wall time, CPU time, and the load from outside the lab."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rpiomega_lab import engine, lifecycle, pi, sitefile
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

TIMEOUT = 3600  # seconds for one command


class Meter:
    """Runs and measures commands on a lab. Their output goes to `bench.log` in the lab's results folder."""

    def __init__(self, lab: Lab) -> None:
        names = lab.node_names()
        self.lab = lab
        self.program = [sys.executable, "-m", "rpiomega"]
        self.master = names[0]
        self.managers = [name for place, name in enumerate(names) if "manager" in sitefile.roles(place, len(names))]
        client = engine.connect()
        self._containers = {node: pi.find(client, lab, node) for node in lab.node_names()}
        lab.results.mkdir(parents=True, exist_ok=True)
        self.log = lab.results / "bench.log"

    @property
    def consul_archive(self) -> Path:
        """The archive of Consul's image in the lab's folder."""
        return next(self.lab.folder.glob("*consul*.tar.gz"))

    def run(self, argv: list[str], **environment: str) -> list[tuple[float, str]]:
        """Run a command on this machine; return each line of its output with the seconds since the start.

        :raises LabError: if the command fails, or is killed after TIMEOUT seconds
        """
        started = time.monotonic()
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        lines = []
        with (
            self.log.open("a", buffering=1) as log,
            subprocess.Popen(argv, env=os.environ | environment, text=True, **pipes) as process,
        ):
            log.write(f"$ {' '.join(argv)}\n")
            watchdog = threading.Timer(TIMEOUT, process.kill)
            watchdog.daemon = True
            watchdog.start()
            for line in process.stdout:
                lines.append((time.monotonic() - started, line.rstrip()))
                log.write(f"{lines[-1][0]:7.1f} {line}")
            watchdog.cancel()
        if process.returncode:
            raise LabError(f"`{' '.join(argv)}` failed with exit code {process.returncode}", f"see {self.log}")
        return lines

    def rpiomega(self, *arguments: str, **environment: str) -> list[tuple[float, str]]:
        """Run `rpiomega ARGUMENTS` for the lab, like `run`. The nodes' logs go to the lab's results folder."""
        options = ["--site", str(self.lab.site_file), "--log-dir", str(self.lab.results)]
        return self.run([*self.program, *arguments, *options], **environment)

    def ssh(self, command: str, node: str = "") -> None:
        """Run a command on a bootstrapped node, by default the master, without the lab's slower ProxyCommand."""
        address = self.lab.node_address(node or self.master)
        options = ["-F", "none", "-i", str(self.lab.key), "-o", f'UserKnownHostsFile="{self.lab.known_hosts}"']
        self.run(["ssh", *options, "-o", "BatchMode=yes", f"pi@{address}", command])

    def cut_power(self) -> float:
        """Switch all nodes off, and then on; return the monotonic time in between. Do not wait for their boot."""
        for container in self._containers.values():
            pi.kill(container)
        all_off = time.monotonic()
        for container in self._containers.values():
            container.start()
        return all_off

    def on(self, node: str, script: str) -> str:
        """Run a shell script on a node as root, without SSH; return its output."""
        return engine.run(self._containers[node], script, idle_timeout=TIMEOUT)

    def measure(self, action: Callable[[], object]) -> dict[str, float]:
        """Call `action`, and return these values.

        `seconds`: wall time. `master`, `others` (their mean), `workstation`: CPU seconds. `outside`: the mean number
        of cores that were busy with anything else, which includes the lab's stand-ins.
        """
        nodes_before = self._nodes_cpu()
        host_before, own_before, started = _host_cpu(), _own_cpu(), time.monotonic()
        action()
        seconds, own, host = time.monotonic() - started, _own_cpu() - own_before, _host_cpu() - host_before
        master, *others = (after - before for before, after in zip(nodes_before, self._nodes_cpu()))
        return {
            "seconds": seconds,
            "master": master,
            "others": statistics.mean(others),
            "workstation": own,
            "outside": max(0, host - own - master - sum(others)) / seconds,
        }

    def _nodes_cpu(self) -> list[float]:
        """Return the CPU seconds that each node's cgroup has used since its boot."""
        with ThreadPoolExecutor(self.lab.nodes) as pool:
            texts = pool.map(lambda node: self.on(node, "cat /sys/fs/cgroup/cpu.stat"), self.lab.node_names())
            return [int(re.search(r"usage_usec (\d+)", text)[1]) / 1e6 for text in texts]


@contextlib.contextmanager
def temporary_lab(lab: Lab) -> Iterator[Meter]:
    """Start a lab of blank nodes, and remove it after the block. Its results stay."""
    client = engine.connect()
    shutil.rmtree(lab.results, ignore_errors=True)
    lifecycle.down(client, lab.name)
    try:
        yield Meter(lifecycle.up(client, lab, lambda line: None))
    finally:
        lifecycle.down(client, lab.name)


def _host_cpu() -> float:
    """Return the seconds for which this machine's cores were busy or stolen by its hypervisor (proc_stat(5))."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")


def _own_cpu() -> float:
    """Return the CPU seconds of this process and its finished children."""
    return sum(os.times()[:4])
