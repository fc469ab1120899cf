"""The sections of `make bench`. Each gets a lab of blank nodes, and stores its results in a `Section`."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from importlib import metadata
from pathlib import Path

import click

from omega.core.polling import until
from rpiomega.node.steps.keys import ReadFingerprint
from rpiomega.provision import salt_builds
from rpiomega.remote.session import Session
from rpiomega_lab import lifecycle, state
from rpiomega_lab.engine import LabError
from tests.bench.apps import apps
from tests.bench.backup_disk import disk
from tests.bench.cloud import cloud
from tests.bench.compose import compose, computing, throughput
from tests.bench.evening import evening
from tests.bench.floor import Floor
from tests.bench.idle import idle
from tests.bench.meter import SLOW_CPUS, Meter, medians, temporary_lab
from tests.bench.minions import minions
from tests.bench.monitoring import monitoring
from tests.bench.playbook import Playbook
from tests.bench.replication import replication
from tests.bench.scale import operate
from tests.bench.update import update

RUNS = 3
CHECK_TIMEOUT = 30  # seconds; on a busy host, a node can miss a heartbeat
SLOWEST_STATES = 6
# The agent of the Ansible playbook has Consul's usual port instead of the socket.
CONSUL_PEERS = """
import http.client, os, socket
path = '/run/rpiomega/consul/http.sock'
link = http.client.HTTPConnection('127.0.0.1', 8500)
if os.path.exists(path):
    link.sock = socket.socket(socket.AF_UNIX)
    link.sock.connect(path)
link.request('GET', '/v1/status/peers')
print(link.getresponse().read().decode())
"""


class Section:
    """The results of one section. `data` has the `times` (see `Meter.measure`) and the names of what `failed`."""

    def __init__(self, **description: object) -> None:
        self.data = {**description, "times": {}, "failed": []}

    @contextlib.contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """Print and record an error of the block instead of raising it, so that later measurements still run."""
        try:
            yield
        except Exception:  # noqa: BLE001
            traceback.print_exc()
            self.data["failed"].append(name)

    def time(self, meter: Meter, name: str, action: Callable[[], object], runs: int = RUNS) -> None:
        """Measure an action, and record its result or its failure."""
        with self.attempt(name):
            self.record(name, meter.measure(action, runs))

    def alternate(self, sides: dict[str, tuple[Meter, Callable[[], object]]], runs: int = RUNS) -> None:
        """Measure the sides of a ratio in turns, because the machine's speed drifts. `sides`: name -> meter, action."""
        samples = {name: [] for name in sides}
        with self.attempt(" and ".join(sides)):
            for _ in range(runs):
                for name, (meter, action) in sides.items():
                    samples[name].append(meter.measure(action))
            for name in sides:
                self.record(name, medians(samples[name]))

    def record(self, name: str, measurement: dict[str, float]) -> None:
        """Store and print a result of `Meter.measure`."""
        self.data["times"][name] = measurement
        click.echo(f"  {name}: {measurement['seconds']:.2f} s, {measurement['master']:.2f} s of the master's CPU")


def cold(meter: Meter, section: Section) -> None:
    """Set up one node without a cached build of Salt. This also fills the caches for the other sections."""
    with tempfile.TemporaryDirectory() as empty_cache:
        _set_up(meter, section, RPIOMEGA_CACHE=empty_cache)
        builds, shared = f"{empty_cache}/salt/{meter.lab.name}", salt_builds.folder(meter.lab.name)
        shutil.copytree(builds, shared, copy_function=_copy_if_missing, dirs_exist_ok=True)
    meter.on(meter.master, "apt-get install -qy --download-only --no-install-recommends python3-apt python3-docker")


def cluster(meter: Meter, section: Section) -> None:
    """Set up a lab each with a script, the playbook and rpiomega; then everyday commands, and Salt by itself."""
    section.data["version"] = metadata.version("ansible-core")
    with section.attempt("floor setup"):
        _time_floor(section, meter.lab.salt)
    with temporary_lab(state.Lab("benchansible", nodes=meter.lab.nodes, salt=meter.lab.salt)) as other:
        playbook = Playbook(other)
        section.record("ansible setup", other.measure(playbook.run))
        until(lambda: _check_cluster(other), CHECK_TIMEOUT, "a complete cluster", LabError)
        _set_up(meter, section)
        section.alternate({"ansible apply": (other, playbook.run_without_changes), **_applies(meter)})
    _time_commands(meter, section, RUNS)
    section.time(meter, "salt ping", lambda: meter.ssh("sudo salt '*' test.ping"))
    section.time(meter, "salt nop", lambda: meter.ssh("sudo salt '*' state.single test.nop name=nop"))
    section.time(meter, "salt-call ping", lambda: meter.ssh("sudo salt-call test.ping"))
    with section.attempt("jobs"), Session(meter.lab.site_file, log_dir=meter.lab.results) as session:
        master = session.master()
        section.time(meter, "ssh job", lambda: master.step(ReadFingerprint()))
        section.time(meter, "salt call", lambda: master.call("test.ping"))
    section.time(meter, "idle", lambda: time.sleep(10), runs=1)
    with section.attempt("memory"):
        section.data["memory"] = {node: meter.memory(node) for node in meter.lab.node_names()[:2]}
    _time_module_sync(meter, section)


def scale(meter: Meter, section: Section) -> None:
    """Set up a large cluster; then `status`, `deploy`, `upgrade --dry-run`, and a power cut of all nodes."""
    _set_up(meter, section)
    operate(meter, section)


def slow(meter: Meter, section: Section) -> None:
    """Set up the cluster with a CPU quota, and run each everyday command once."""
    lifecycle.bring_up(lambda line: None, meter.lab.name, None, None, cpus=SLOW_CPUS)  # the boot is not measured
    _set_up(meter, section)
    section.alternate(_applies(meter), runs=1)
    _time_commands(meter, section, runs=1)
    _time_module_sync(meter, section)


# name -> function, number of nodes (0: it brings its own lab); in the order in which they run
SECTIONS = {
    "cold": (cold, 1),
    "cluster": (cluster, 3),
    "scale": (scale, 24),
    "minions": (minions, 1),
    "slow": (slow, 3),
    "evening": (evening, 0),
    "cloud": (cloud, 3),
    "apps": (apps, 3),
    "computing": (computing, 3),
    "compose": (compose, 3),
    "throughput": (throughput, 3),
    "disk": (disk, 3),
    "update": (update, 3),
    "monitoring": (monitoring, 3),
    "replication": (replication, 3),
    "idle": (idle, 3),
}


def _set_up(meter: Meter, section: Section, **environment: str) -> None:
    """Measure `rpiomega up`, with its phases, and with the installation of Salt and the states on the master."""
    lines = []
    measurement = meter.measure(lambda: lines.extend(meter.rpiomega("up", **environment)))
    until(lambda: _check_cluster(meter), CHECK_TIMEOUT, "a complete cluster", LabError)
    section.record("setup", measurement)
    with section.attempt("setup details"):
        starts = [(seconds, match[1]) for seconds, line in lines if (match := re.match(r"\[\d+/\d+\] ([^:]+)", line))]
        ends = [seconds for seconds, _ in starts[1:]] + [measurement["seconds"]]
        section.data["phases"] = {title: round(end - start, 1) for (start, title), end in zip(starts, ends)}
        log = (meter.lab.results / f"{meter.master}.log").read_text()
        section.data["salt install"] = max(map(float, re.findall(r" salt: changed \(([\d.]+) s\)", log)))
        # The log has the result of state.apply as indented JSON, with durations in milliseconds.
        states = json.loads(re.findall(r"^\S+ \S+ (\{$.*?^  \})", log, re.MULTILINE | re.DOTALL)[-1]).values()
        slowest = sorted(states, key=lambda state: state.get("duration", 0), reverse=True)[:SLOWEST_STATES]
        section.data["states"] = {state["__id__"]: round(state["duration"] / 1000, 1) for state in slowest}


def _time_floor(section: Section, salt: str) -> None:
    with temporary_lab(state.Lab("benchfloor", nodes=3, salt=salt)) as meter:
        measurement = meter.measure(Floor(meter).run)
        until(lambda: _check_cluster(meter), CHECK_TIMEOUT, "a complete cluster", LabError)
    section.record("floor setup", measurement)


def _applies(meter: Meter) -> dict[str, tuple[Meter, Callable[[], object]]]:
    """Return the ways to apply without changes. `salt-call` on all nodes at once is the floor of `rpiomega apply`."""
    return {
        "apply": (meter, lambda: meter.rpiomega("apply")),
        "salt apply": (meter, lambda: meter.ssh("sudo salt '*' state.apply")),
        "salt-call apply": (meter, lambda: meter.ssh_all("sudo salt-call state.apply >/dev/null")),
    }


def _time_commands(meter: Meter, section: Section, runs: int) -> None:
    node = meter.lab.node_names()[-1]
    views = {
        "status": (meter, lambda: meter.rpiomega("status")),
        "node ls": (meter, lambda: meter.ssh("docker node ls")),
        "all node ls": (meter, lambda: meter.ssh_all("docker node ls")),
    }
    section.alternate(views, runs + 2)
    section.time(meter, "maintenance", lambda: meter.rpiomega("maintenance", node), runs=1)
    section.time(meter, "maintenance end", lambda: meter.rpiomega("maintenance", node, "--end"), runs=1)


def _time_module_sync(meter: Meter, section: Section) -> None:
    """Measure the first state of a highstate on a minion that has none of the formula's modules."""
    meter.on(meter.master, "rm -rf /var/cache/salt/minion/extmods /var/cache/salt/minion/files")
    section.time(meter, "module sync", lambda: meter.ssh("sudo salt-call state.apply rpiomega.modules"), runs=1)


def _check_cluster(meter: Meter) -> bool:
    """Return True if all nodes are in the swarm, have b2, and see Consul's servers. Otherwise raise LabError."""
    names = meter.lab.node_names()
    managers = meter.managers
    expected = {f"{name} Ready {'Reachable' if name in managers else ''}".strip() for name in names}
    listed = meter.on(meter.master, "docker node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'")
    if {line.replace("Leader", "Reachable").strip() for line in listed.splitlines()} != expected:
        raise LabError(f"the swarm is incomplete: {listed}", f"see {meter.log}")
    for name in names:
        peers = json.loads(meter.on(name, f'test -x /usr/local/bin/b2 && python3 -c "{CONSUL_PEERS}"'))
        if len(peers) != len(managers):
            raise LabError(f"{name} sees {len(peers)} of {len(managers)} Consul servers", f"see {meter.log}")
    return True


def _copy_if_missing(source: str, target: str) -> None:
    if not Path(target).exists():
        shutil.copy2(source, target)
