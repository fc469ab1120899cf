"""
Rows R1 and R6 of tests/faults with a real power cut: one of three managers is a machine with its own kernel.

The intervals are the product's. The tests are steps, in their order; RPIOMEGA_LAB=vmfailover uses a lab that was kept.
"""

import json
import os
import time

import pytest

from omega.apps.run import replicas
from omega.replication.protocol import Timing
from omega.system import layout
from rpiomega_lab import diary, engine, lifecycle, pi, state
from rpiomega_lab.consul import binary
from rpiomega_lab.diary import APP
from tests.lab.lab_cluster import Cluster

NAME, OTHER, MACHINE = "vmfailover", "rpiomega-2", "rpiomega-3"
POOL, LARGE = f"{layout.POOL}/{APP}", f"{layout.APP_DATA}/{APP}/large"
TIMEOUT = 900  # seconds; the machine may be emulated
# For 130 s, longer than any grace period: 30 busy cgroups, as of containers, and a busy login session.
OVERLOAD = """
spin='sleep 3; while [ $SECONDS -lt 130 ]; do :; done'
for number in $(seq 30); do
    mkdir -p /sys/fs/cgroup/system.slice/busy-$number
    bash -c "echo 0 > /sys/fs/cgroup/system.slice/busy-$number/cgroup.procs && $spin" &
done
bash -c "$spin"
wait
rmdir /sys/fs/cgroup/system.slice/busy-*
"""


@pytest.fixture(scope="module")
def cluster():
    if name := os.environ.get("RPIOMEGA_LAB"):
        yield Cluster(state.existing(name))
        return
    client = engine.connect()
    lifecycle.down(client, NAME)
    try:
        yield Cluster(lifecycle.up(client, state.Lab(NAME, machines={MACHINE: binary.architecture()}), print))
    finally:
        if not os.environ.get("RPIOMEGA_KEEP_LAB"):
            lifecycle.down(client, NAME)


@pytest.fixture
def client(cluster):
    writer = diary.Client(cluster.lab)
    yield writer
    writer.stop()
    assert [after for before, after in writer.changes() if after.time - before.time < 1] == [], "two writers"


def status(cluster, node):
    return json.loads(cluster.on(node, f"cat {replicas.STATUS}"))[1]["apps"].get(APP, {})


def arrange(cluster, primary, standby):
    """Give the app these roles, and wait for a copy from now on. A former primary becomes the standby."""
    for node in (standby, primary):
        cluster.wait(
            "the move", lambda node=node: not cluster.rpiomega("move", APP, "--to", node, "--yes").returncode, TIMEOUT
        )
    await_copy(cluster, standby)


def await_copy(cluster, standby):
    began = time.monotonic()

    def is_copied():
        seen, limit = status(cluster, standby), time.monotonic() - began - 2 * Timing().tick
        return seen.get("copy_age") is not None and seen["copy_age"] < limit and not seen["problem"]

    cluster.wait("a copy", is_copied, TIMEOUT)


def send_half(cluster, primary, standby):
    """Give the app a file of 200 MB, and return its digest when the standby has received a part of it."""
    cluster.on(standby, diary.STALL_STREAMS)
    digest = cluster.on(primary, f"head -c 200M /dev/urandom | tee {POOL}/large | sha256sum", TIMEOUT)
    cluster.on(primary, f"sync && cp --reflink {POOL}/large {LARGE} && rm {POOL}/large")
    cluster.wait("half of the stream", lambda: cluster.on(standby, f"find {POOL}/*.new/large -size +40M"), TIMEOUT)
    return digest


def test_set_up(cluster):
    cluster.edit_site(salt={"source": "pip"}, b2={"enabled": False}, replication={"size": "1G"})
    cluster.must("up", "--reboot", timeout=6000)
    cluster.must("deploy", diary.prepare(cluster.lab), "--node", OTHER)


def test_r1_power_of_the_primary(cluster, client):
    arrange(cluster, MACHINE, OTHER)
    client.await_write(TIMEOUT)
    with cluster.powered_off(MACHINE):
        cut = time.monotonic()
        assert client.await_write(TIMEOUT).node == OTHER
        seconds, missing = time.monotonic() - cut, client.missing()
    lost = cut - missing[0].time if missing else 0
    print(f"R1: back after {seconds:.0f} s, without {len(missing)} writes of {lost:.0f} s")
    assert lost <= 75
    await_copy(cluster, MACHINE)
    kept = cluster.on(MACHINE, f"grep -rahoE 'w[0-9a-f]{{16}}' {POOL}/kept-*/volumes | sort -u", TIMEOUT).split()
    assert {write.key for write in missing} <= {*kept}


def test_r6_power_of_the_standby_during_a_send(cluster, client):
    client.await_write(TIMEOUT)
    digest = send_half(cluster, OTHER, MACHINE)
    pi.kill(board := pi.find(engine.connect(), cluster.lab, MACHINE))
    board.start()
    await_copy(cluster, MACHINE)
    assert cluster.on(MACHINE, f"sha256sum < $(ls {POOL}/[0-9]*[0-9a-f]/large | tail -n 1)", TIMEOUT) == digest
    assert client.missing() == []
    cluster.on(OTHER, f"rm {LARGE}")


def test_an_overloaded_primary_keeps_its_app(cluster, client):
    arrange(cluster, MACHINE, OTHER)
    start_time = f"docker inspect --format '{{{{.State.StartedAt}}}}' {APP}-api-1"
    before = cluster.on(MACHINE, start_time)
    cluster.on(MACHINE, OVERLOAD, TIMEOUT)
    assert client.await_write(TIMEOUT).node == MACHINE
    assert cluster.on(MACHINE, start_time) == before
    assert client.missing() == []


def test_r6_power_of_the_primary_during_a_send(cluster, client):
    await_copy(cluster, OTHER)
    send_half(cluster, MACHINE, OTHER)
    with cluster.powered_off(MACHINE):
        cluster.on(OTHER, "nft delete table inet faults")
        assert client.await_write(TIMEOUT).node == OTHER
        client.missing()
        cluster.on(OTHER, f"test ! -e {LARGE}")
