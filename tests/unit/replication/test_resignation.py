"""When a primary that cannot serve its app resigns, on simulated managers. At first, a is the primary."""

import pytest
from fake_app import APP
from simulated_managers import TIMING, Cluster

from omega.apps.run.node_health import ENGINE, PROXY, Verdict, supervisor_probe
from omega.apps.run.replicas import AUTO, MANUAL
from omega.apps.run.runtime import App
from omega.replication import host

FAILOVER = TIMING.silence + TIMING.takeover + 5 * TIMING.tick
FAILED = Verdict("it hangs")
SUPERVISOR = supervisor_probe(APP)


@pytest.fixture
def cluster(short_folder, monkeypatch, request):
    cluster = Cluster(short_folder, monkeypatch)
    cluster.managers["a"].create_plain_folder("", "first")
    cluster.managers["a"].call("enable", mode=getattr(request, "param", AUTO))
    cluster.run(2 * TIMING.tick)
    return cluster


@pytest.fixture
def a(cluster):
    return cluster.managers["a"]


@pytest.fixture
def b(cluster):
    return cluster.managers["b"]


def assert_keeps_the_app(cluster, manager):
    end = cluster.now + FAILOVER
    while cluster.now < end:
        cluster.run(TIMING.tick)
        assert cluster.writer() is manager


def test_the_standby_gets_the_app_with_its_last_writes(cluster, a, b):
    a.write("last")
    a.verdicts[ENGINE] = FAILED
    cluster.run(TIMING.tick)
    assert cluster.writer() is None
    cluster.run(FAILOVER)
    assert cluster.writer() is b
    assert b.data() == {"first", "last"}


@pytest.mark.parametrize("blocker", ["same fault", "just recovered", "no Consul", "no image", "off"])
def test_the_app_stays_unless_the_standby_could_serve_it(cluster, a, b, blocker):
    if blocker == "same fault":
        b.verdicts[ENGINE] = FAILED
    elif blocker == "just recovered":
        b.verdicts[ENGINE] = Verdict()
    elif blocker == "no Consul":
        b.unreachable.add("consul")
    elif blocker == "no image":
        b.missing = "cannot pull"
        cluster.run(TIMING.copy)
    else:
        b.cut_power()
    a.verdicts[ENGINE] = FAILED
    assert_keeps_the_app(cluster, a)
    assert FAILED.problem in a.state().problem


@pytest.mark.parametrize("cluster", [MANUAL], indirect=True)
def test_an_app_with_manual_failover_stays(cluster, a):
    a.verdicts[ENGINE] = FAILED
    assert_keeps_the_app(cluster, a)


def test_neither_a_restart_of_docker_nor_a_fault_of_the_ingress_moves_the_app(cluster, a):
    a.problem = host.DOCKER_STOPPED
    a.verdicts = {ENGINE: Verdict(), PROXY: FAILED}
    assert_keeps_the_app(cluster, a)


@pytest.mark.parametrize("event", ["recovery", "the standby's power"])
def test_a_resignation_is_taken_back(cluster, a, b, event):
    a.verdicts[ENGINE] = FAILED
    cluster.seconds_until(lambda: cluster.record().claimed)
    if event == "recovery":
        a.verdicts.clear()
    else:
        b.cut_power()
    assert cluster.seconds_until(cluster.writer) <= TIMING.lease + 2 * TIMING.tick
    assert_keeps_the_app(cluster, a)


def test_a_supervisor_that_fails_everywhere_causes_no_ping_pong(cluster, a, b):
    for primary, standby in ((a, b), (b, a)):
        primary.verdicts[SUPERVISOR] = FAILED
        cluster.seconds_until(lambda: not cluster.writer())
        primary.verdicts.clear()  # it is probed only under a lease
        cluster.run(FAILOVER)
        assert cluster.writer() is standby
    a.verdicts[SUPERVISOR] = FAILED
    assert_keeps_the_app(cluster, a)

    a.verdicts[SUPERVISOR] = Verdict(is_steady=True)
    cluster.run(TIMING.tick)
    a.verdicts[SUPERVISOR] = FAILED
    cluster.seconds_until(lambda: cluster.writer() is b)


def test_a_start_that_takes_long_to_fail_causes_no_ping_pong(cluster, a, b):
    def fail_slowly(manager):
        with manager.active():
            app = App(APP)
        manager.verdicts[SUPERVISOR] = Verdict(is_steady=True)
        with app.locked():
            cluster.run(TIMING.tick)
        manager.verdicts[SUPERVISOR] = FAILED

    for primary, standby in ((a, b), (b, a)):
        fail_slowly(primary)
        cluster.seconds_until(lambda: not cluster.writer())
        primary.verdicts.clear()
        cluster.run(FAILOVER)
        assert cluster.writer() is standby
    fail_slowly(a)
    assert_keeps_the_app(cluster, a)


def test_an_unhealthy_standby_gets_copies_but_not_the_app(cluster, a, b):
    b.verdicts[ENGINE] = FAILED
    a.write("second")
    cluster.run(TIMING.copy)
    assert FAILED.problem in a.state().problem
    assert a.call("prepare", b, version="") == FAILED.problem
    a.cut_power()
    cluster.run(FAILOVER)
    assert cluster.writer() is None
    b.verdicts.clear()
    assert cluster.seconds_until(cluster.writer) <= FAILOVER
    assert b.data() == {"first", "second"}
