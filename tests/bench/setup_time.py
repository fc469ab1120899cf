"""The sections `setup` and `card` of `make bench`: from blank nodes to a swarm, with rpiomega and with Ansible."""

from __future__ import annotations

import json
import shlex
import tempfile
from collections.abc import Callable
from importlib import metadata
from pathlib import Path

from omega.system.polling import until
from rpiomega_lab import state
from rpiomega_lab.engine import LabError
from tests import installed
from tests.bench.meter import Meter, temporary_lab
from tests.bench.playbook import Playbook

# Only the playbook needs them, so no earlier section leaves them in the download cache.
CACHE_PLAYBOOK_PACKAGES = "apt-get install -qy --download-only --no-install-recommends python3-apt python3-docker"
CHECK_TIMEOUT = 30  # seconds; on a busy host, a node can miss a heartbeat
FLUSH_MICROSECONDS = 10_000
# Gives dpkg its syncs back, which the lab's images turn off, and slows every flush down.
SLOW_CARD = f"""set -e
rm /etc/dpkg/dpkg.cfg.d/lab-unsafe-io
echo {shlex.quote(Path(__file__).with_name("slow_flush.c").read_text())} |
    gcc -std=c23 -shared -fPIC -DFLUSH_MICROSECONDS={FLUSH_MICROSECONDS} -o /usr/local/lib/slow-flush.so -x c -
echo /usr/local/lib/slow-flush.so > /etc/ld.so.preload
"""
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


def measure(slow_card: bool = False) -> dict:
    """Return a result of `Meter.measure` each for `ansible` and `rpiomega`, and the version of `ansible-core`."""
    values = {"ansible-core": metadata.version("ansible-core")}
    with temporary_lab(state.Lab("benchansible")) as meter:
        values["ansible"] = _measure_setup(meter, Playbook(meter).run, slow_card)
    with tempfile.TemporaryDirectory() as folder, temporary_lab(state.Lab("benchsetup")) as meter:
        meter.program = [str(installed.install(Path(folder)))]  # a checkout would send its whole history
        meter.rpiomega("up", "--help")  # compiles the libraries' bytecode, as for Ansible
        values["rpiomega"] = _measure_setup(meter, lambda: meter.rpiomega("up"), slow_card)
    return values


def _measure_setup(meter: Meter, set_up: Callable[[], object], slow_card: bool) -> dict[str, float]:
    if slow_card:
        for node in meter.lab.node_names():
            meter.on(node, SLOW_CARD)
    measurement = meter.measure(set_up)
    until(lambda: _check_cluster(meter), CHECK_TIMEOUT, "a complete cluster", LabError)
    return {key: round(number, 3) for key, number in measurement.items()}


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
