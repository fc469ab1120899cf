"""`make test-vm`: a cluster of two containers and an arm64 machine, which has a kernel, a clock and a card of its own.

The tests are steps, in their order. Their durations and figures are written to .lab/vm-results/figures.json. To work on
one step:

    RPIOMEGA_KEEP_LAB=1 make test-vm
    RPIOMEGA_LAB=vm .venv/bin/python -m pytest tests/vm -s -k power_cut
"""

import collections
import contextlib
import json
import os
import threading
import time
import urllib.request
from pathlib import Path

import pytest
import yaml

from omega.system import layout
from rpiomega.setup import salt_builds
from rpiomega_lab import engine, household, lifecycle, machine, pi, state
from tests.lab.lab_cluster import Cluster
from tests.vm import foreign_salt

MASTER, WORKER, MACHINE = "rpiomega-master", "rpiomega-2", "rpiomega-3"
WEB_PORT = 8082
# The README's service, with the settings of docs/how-to/nodes.md for a move without failed requests. Its tasks
# avoid the machine, so every request that enters there crosses the overlay network.
WEB = {
    "image": "python:3-slim",
    "command": "sh -c 'cd /tmp; hostname > index.html; exec python -m http.server 80'",
    "hostname": "{{.Node.Hostname}}",
    "init": True,
    "ports": [f"{WEB_PORT}:80"],
    "healthcheck": {
        "test": ["CMD", "python", "-c", "import socket; socket.create_connection(('127.0.0.1', 80))"],
        "interval": "5s",
    },
    "deploy": {
        "replicas": 2,
        "update_config": {"order": "start-first"},
        "placement": {"constraints": [f"node.hostname != {MACHINE}"]},
    },
}


class Figures:
    """The measurements of a run. The file is written after each, so a failed run leaves its figures too."""

    def __init__(self, path):
        self.path, self.values = path, {}
        path.parent.mkdir(parents=True, exist_ok=True)

    def record(self, name, value):
        self.values[name] = value
        self.path.write_text(json.dumps(self.values, indent=1) + "\n")

    @contextlib.contextmanager
    def timed(self, name):
        start = time.monotonic()
        yield
        self.record(f"{name} (s)", round(time.monotonic() - start))


@pytest.fixture(scope="module")
def figures():
    return Figures(state.Lab("vm").results / "figures.json")


@pytest.fixture(scope="module")
def cluster(figures):
    """Blank boards, or the lab that RPIOMEGA_LAB names."""
    if name := os.environ.get("RPIOMEGA_LAB"):
        yield Cluster(state.existing(name))
        return
    client = engine.connect()
    lifecycle.down(client, "vm")
    figures.record("accelerator", machine.accelerator("arm64"))
    try:
        with figures.timed("lab up"):
            lab = lifecycle.up(client, state.Lab("vm", salt="pip", machines={MACHINE: "arm64"}), print)
        yield Cluster(lab)
    finally:
        if not os.environ.get("RPIOMEGA_KEEP_LAB"):
            lifecycle.down(client, "vm")


def test_set_up_the_containers(cluster, figures):
    workers = {node: {"roles": ["worker"]} for node in (WORKER, MACHINE)}
    cluster.edit_site(nodes=workers, salt={"source": "pip"}, b2={"enabled": False})
    with figures.timed("up, two containers"):
        cluster.must("up", MASTER, WORKER)


def test_the_bootstrap_grows_the_root_and_enables_the_memory_cgroup(cluster, figures, tmp_path, monkeypatch):
    build = Path(cluster.on(MASTER, f"readlink {layout.SALT_VENV}")).name
    if "-amd64-" in build:
        native = salt_builds.SaltBuildCache(salt_builds.folder(cluster.lab.name))
        monkeypatch.setenv("RPIOMEGA_CACHE", str(tmp_path))  # real boards must never get the converted build
        with figures.timed("convert Salt's build"):
            foreign_salt.convert(
                MASTER, build, native, salt_builds.SaltBuildCache(salt_builds.folder(cluster.lab.name)), tmp_path
            )

    def facts():
        script = "df --block-size=MB --output=size / | tail -n 1; cat /sys/fs/cgroup/cgroup.controllers"
        size, *controllers = cluster.on(MACHINE, script).split()
        return int(size.removesuffix("MB")), "memory" in controllers

    size_before, memory_before = facts()
    with figures.timed("bootstrap --reboot"):
        cluster.must("bootstrap", "--reboot", MACHINE)
    size_after, memory_after = facts()
    figures.record("root before and after (MB)", [size_before, size_after])
    assert size_before < 2500 < 7500 < size_after
    assert (memory_before, memory_after) == (False, True)


def test_the_arm64_worker_joins(cluster, figures):
    with figures.timed("accept"):
        cluster.must("accept", MACHINE)
    with figures.timed("first apply"):
        cluster.must("apply")
    columns = "{{.Description.Platform.Architecture}} {{.Status.State}} {{.Spec.Role}}"
    assert cluster.on(MASTER, f"docker node inspect -f '{columns}' {MACHINE}") == "aarch64 ready worker"


def test_the_arm64_worker_runs_a_task(cluster, figures):
    with figures.timed("deploy the household"):
        deploy_household(cluster)
    assert cluster.on(MACHINE, "docker exec household-notes-1 uname -m") == "aarch64"


def test_the_mesh_answers_during_maintenance_and_rebalance(cluster, figures):
    """Requests enter at the machine, because the containers' kernel may lack IPVS."""
    url = f"http://{cluster.lab.node_address(MACHINE)}:{WEB_PORT}/"

    def wait_served_by(*nodes):
        cluster.wait(f"answers from {nodes}", lambda: {fetch(url) for _ in range(4)} == set(nodes))

    stack = cluster.lab.folder / "web.yml"
    stack.write_text(yaml.safe_dump({"name": "web", "services": {"web": WEB}}))
    done = cluster.rpiomega("deploy", str(stack))
    if "ipvs" not in cluster.lab.limits:  # otherwise the port does not answer on the master, where `deploy` checks it
        assert done.returncode == 0, done.stderr
    wait_served_by(MASTER, WORKER)
    for name, arguments, nodes in [
        ("maintenance", ("maintenance", WORKER), [MASTER]),
        ("maintenance --end", ("maintenance", WORKER, "--end"), [MASTER]),
        ("rebalance", ("rebalance",), [MASTER, WORKER]),
    ]:
        with requests_to(url) as answers, figures.timed(name):
            cluster.must(*arguments)
        figures.record(f"requests during {name}", answers)
        assert answers
        assert set(answers) <= {MASTER, WORKER}
        wait_served_by(*nodes)
    household.check(cluster.lab)


def test_docker_waits_for_the_clock_after_a_reboot_with_a_wrong_time(cluster, figures, container):
    # Without timesyncd's saved time, the clock starts at the build date of systemd: before the swarm's certificates.
    forget_time = "systemctl stop systemd-timesyncd && rm /var/lib/systemd/timesync/clock"
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    before = cluster.on(MACHINE, f"{forget_time} && {boot_id}")
    rebooted = time.time()
    with figures.timed("reboot"):
        cluster.on(MACHINE, "systemctl reboot", check=False)
        cluster.wait("the machine to reboot", lambda: cluster.on(MACHINE, boot_id, check=False) not in ("", before))
        assert pi.wait_booted(cluster.lab, MACHINE, container) == "running"

    def started(unit):
        """Return when a unit left the inactive state: (seconds since the boot, seconds since the epoch)."""
        show = f"systemctl show {unit} --timestamp=unix --value"
        times = cluster.on(MACHINE, f"{show} -p InactiveExitTimestampMonotonic; {show} -p InactiveExitTimestamp")
        monotonic, realtime = times.split()
        return int(monotonic) / 1e6, int(realtime.removeprefix("@"))

    _, clock_at_boot = started("systemd-journald")
    uptime_at_docker, clock_at_docker = started("docker")
    figures.record("clock behind at boot (days)", round((rebooted - clock_at_boot) / 86400))
    figures.record("Docker starts after (s)", round(uptime_at_docker))
    assert rebooted - clock_at_boot > 86400
    assert rebooted < clock_at_docker < time.time()
    with figures.timed("services back after the reboot"):
        household.check(cluster.lab)


def test_the_watchdog_is_armed_after_the_reboot(cluster):
    assert "/dev/watchdog" in cluster.on(MACHINE, "find /proc/1/fd -lname '/dev/watchdog*' -printf %l")
    assert cluster.on(MACHINE, "systemctl show --value --property RuntimeWatchdogUSec") == "1min"


def test_a_power_cut_loses_no_acknowledged_write(cluster, figures, container):
    household.check(cluster.lab)  # ends with a write to each store
    pi.kill(container)
    with figures.timed("boot after the power cut"):
        container.start()
        assert pi.wait_booted(cluster.lab, MACHINE, container) == "running"
    with figures.timed("services back after the power cut"):
        household.check(cluster.lab)
    assert cluster.on(MACHINE, "dpkg --audit") == ""
    with figures.timed("status healthy after the power cut"):
        cluster.wait("`rpiomega status` to end with 0", lambda: cluster.rpiomega("status").returncode == 0)
    with figures.timed("apply with nothing to do"):
        cluster.assert_converged()


@pytest.fixture
def container(cluster):
    """The container in which the machine runs."""
    return pi.find(engine.connect(), cluster.lab, MACHINE)


def deploy_household(cluster):
    """Run the household on the machine, with SQLite in place of PostgreSQL, of which the lab has no arm64 image."""
    (app,), front = household.prepare(cluster.lab)
    project = yaml.safe_load(Path(app).read_text())
    services = project["services"]
    del services["db"]
    del project["secrets"]
    services["orders"] = services["notes"] | {"volumes": ["db:/data"]}
    Path(app).write_text(yaml.safe_dump(project))
    cluster.must("deploy", app, "--node", MACHINE)
    cluster.must("deploy", *front)
    household.check(cluster.lab)


def fetch(url):
    """Return the body of a response, or the error."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(url, timeout=10) as response:
            return response.read().decode().strip()
    except OSError as error:
        return repr(error)


@contextlib.contextmanager
def requests_to(url):
    """Send up to five requests a second during the block. Yields a Counter of the results of `fetch`."""
    answers, stop = collections.Counter(), threading.Event()

    def client():
        while not stop.wait(0.2):
            answers[fetch(url)] += 1

    thread = threading.Thread(target=client)
    thread.start()
    try:
        yield answers
    finally:
        stop.set()
        thread.join()
