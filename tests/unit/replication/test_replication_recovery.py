"""Restored Consul snapshots, kept snapshots and the override. At first, a is the primary and b the standby."""

import functools
import shutil

import fake_app
import pytest
from fake_app import APP, LAST_WRITE
from simulated_managers import TIMING, Cluster

from omega.apps.run import lease, starter
from omega.apps.run.replicas import AUTO, MANUAL, ReplicationError
from omega.apps.run.runtime import App
from omega.replication import kept
from omega.system import polling

TICK = TIMING.tick
FAILOVER = TIMING.silence + TIMING.vouch + TIMING.takeover + 4 * TICK
OLD_VERSION = fake_app.version(AUTO, "diary:0")


@pytest.fixture
def cluster(short_folder, monkeypatch):
    cluster = Cluster(short_folder, monkeypatch)
    cluster.starts = []
    monkeypatch.setattr(starter, "start_once", lambda _: cluster.starts.append(cluster.current))
    monkeypatch.setattr(kept, "until", functools.partial(polling.until, clock=lease.now, sleep=cluster.run))
    cluster.managers["a"].create_plain_folder("", "first")
    cluster.managers["a"].call("enable", mode=AUTO)
    cluster.run(2 * TICK)
    return cluster


@pytest.fixture
def a(cluster):
    return cluster.managers["a"]


@pytest.fixture
def b(cluster):
    return cluster.managers["b"]


@pytest.fixture
def c(cluster):
    return cluster.managers["c"]


def reboot(*managers):
    for manager in managers:
        manager.cut_power()
        manager.boot()


def assert_keeps_running(cluster, manager):
    for _ in range(int(FAILOVER / TICK)):
        cluster.run(TICK)
        assert cluster.writer() is manager


def assert_refused(manager, operation, **arguments):
    with pytest.raises(ReplicationError) as raised:
        manager.call(operation, **arguments)
    assert raised.value.kind == "refused"


# -- a restored Consul snapshot ----------------------------------------------------------------------------


@pytest.mark.parametrize("moves", ["b", "c", "ba", "bcb"])
@pytest.mark.parametrize("has_key", [True, False])
def test_a_moved_app_keeps_running(cluster, moves, has_key):
    snapshot = dict(cluster.consul) if has_key else {}
    for target in moves:
        cluster.writer().call("move", target=target)
        cluster.run(TICK)
    primary = cluster.writer()
    primary.write("newest")
    before = cluster.record()
    cluster.consul = snapshot
    assert_keeps_running(cluster, primary)
    assert "newest" in primary.data()
    assert (cluster.record().epoch, cluster.record().standby) == (before.epoch, before.standby)


def test_a_former_primary_that_reads_the_old_record_first_does_not_start(cluster, a, b, c):
    snapshot = dict(cluster.consul)
    a.cut_power()
    cluster.seconds_until(cluster.writer)
    b.write("newest")
    cluster.run(TICK)
    b.cut_power()
    reboot(c)
    cluster.consul = snapshot
    a.boot()
    for _ in range(3):
        a.tick()
        assert cluster.writer() is None
    assert_keeps_running(cluster, None)
    b.boot()
    cluster.seconds_until(cluster.writer)
    assert b.data() == {"first", "newest"}


def test_an_old_claim_causes_no_takeover(cluster, a):
    a.cut_power()
    cluster.seconds_until(lambda: cluster.record().claimed)
    snapshot = dict(cluster.consul)
    a.boot()
    cluster.run(3 * TICK)
    a.unreachable = {"consul"}
    cluster.consul = snapshot
    assert_keeps_running(cluster, a)


def test_the_present_standby_takes_over_from_a_primary_that_is_off(cluster, a, b, c):
    snapshot = dict(cluster.consul)
    a.write("newest")
    b.problem = "broken"
    cluster.site.remove("b")
    assert a.call("copy") == "c"
    cluster.site.append("b")
    b.problem = ""
    cluster.run(TICK)
    a.cut_power()
    cluster.consul = snapshot
    cluster.seconds_until(cluster.writer)
    assert c.data() == {"first", "newest"}


@pytest.mark.parametrize("operation", ["disable", "delete"])
def test_replication_stays_off(cluster, a, b, c, operation):
    snapshot = dict(cluster.consul)
    a.call(operation)
    cluster.run(TICK)
    reboot(a, b, c)
    cluster.consul = snapshot
    cluster.run(2 * TICK)
    assert not cluster.record().primary


def test_replication_stays_on(cluster, a, b):
    a.call("disable")
    snapshot = dict(cluster.consul)
    a.call("enable", mode=MANUAL)
    cluster.run(2 * TICK)
    a.cut_power()
    cluster.consul = snapshot
    cluster.run(2 * TICK)
    assert b.snapshots()


# -- kept snapshots ----------------------------------------------------------------------------------------


@pytest.fixture
def name(cluster, a, b):
    """After a failover, b runs the app, and a has a kept snapshot of this name."""
    a.write("unsent")
    a.cut_power()
    cluster.seconds_until(cluster.writer)
    b.write("later")
    a.boot()
    cluster.seconds_until(lambda: "later" in a.snapshots()[-1])
    return a.state().kept[0]


def test_a_restore_keeps_the_present_data_and_installs_the_version(cluster, a, b, name):
    assert_refused(a, "restore_kept", name=name, version=OLD_VERSION.to_text())
    assert b.state().leased
    b.call("move", target="a")
    a.call("restore_kept", name=name, version=OLD_VERSION.to_text())
    a.call("await_primary")
    cluster.run(2 * TICK)
    assert a.data() == b.snapshots()[-1] == {"first", "unsent"}
    assert a.app.installed() == OLD_VERSION
    assert a.kept() == [{"first", "unsent"}, {"first", "later", LAST_WRITE}]
    assert b.kept() == []


def test_a_renewal_during_a_restore_does_not_delay_the_start(cluster, a, b, name, monkeypatch):
    def remove_and_renew(app, version):
        fake_app.remove(app, version)
        a.call("read_token")

    b.call("move", target="a")
    monkeypatch.setattr(App, "remove", remove_and_renew)
    started = cluster.now
    a.call("restore_kept", name=name, version=OLD_VERSION.to_text())
    a.call("await_primary")
    assert cluster.now == started


def test_a_restore_outwaits_a_cut_off_primary_and_keeps_the_copy(cluster, a, b, name):
    b.install(fake_app.version(MANUAL))
    b.call("copy")
    b.unreachable = {"consul", "a", "c"}
    a.call("restore_kept", name=name, version=OLD_VERSION.to_text())
    a.call("await_primary")
    assert a.data() == {"first", "unsent"}
    assert {"first", "later"} in a.kept()


def test_a_restore_loses_against_a_primary_that_reaches_consul(cluster, a, b, name):
    b.unreachable = {"a"}
    assert_refused(a, "restore_kept", name=name, version=OLD_VERSION.to_text())
    assert cluster.writer() is b


def test_an_app_without_other_data_is_restored(cluster, a, b, name):
    b.cut_power()
    for path in [*b.pool.glob("[0l]*"), *a.pool.glob("0*")]:
        shutil.rmtree(path)
    b.boot()
    a.call("restore_kept", name=name, version=OLD_VERSION.to_text())
    a.call("await_primary")
    assert a.data() == {"first", "unsent"}


def test_only_a_kept_snapshot_is_deleted(cluster, a, b, name):
    assert_refused(b, "delete_kept", name="live-2")
    assert_refused(a, "delete_kept", name=f"{name}/../{a.call('snapshots')[-1]}")
    a.call("delete_kept", name=name)
    assert a.kept() == []


# -- the override ------------------------------------------------------------------------------------------


def leave_alone(cluster, survivor):
    for manager in cluster.managers.values():
        if manager is not survivor:
            manager.cut_power()
    survivor.unreachable = {"consul"}
    cluster.run(TIMING.lease + TICK)
    assert cluster.writer() is None


def bring_back(cluster, survivor):
    """The others have a quorum before the survivor reaches it."""
    for manager in cluster.managers.values():
        if not manager.daemon:
            manager.boot()
    assert_keeps_running(cluster, survivor)
    survivor.unreachable = set()
    assert_keeps_running(cluster, survivor)


@pytest.mark.parametrize("node", ["a", "b"])
@pytest.mark.parametrize("reboots", [False, True])
def test_the_survivors_writes_become_the_apps_data(cluster, a, node, reboots):
    survivor = cluster.managers[node]
    a.write("unsent")
    leave_alone(cluster, survivor)
    if reboots:
        reboot(survivor)
    survivor.call("override")
    survivor.write("alone")
    if reboots:
        reboot(survivor)
    cluster.run(2 * TICK)
    assert survivor.state().override
    assert set(cluster.starts) == {survivor}

    bring_back(cluster, survivor)
    expected = {"first", "unsent", "alone"} if survivor is a else {"first", "alone"}
    assert survivor.data() == cluster.managers[cluster.record().standby].snapshots()[-1] == expected
    assert a.kept() == ([] if survivor is a else [{"first", "unsent"}])
    assert cluster.label is survivor
    assert not survivor.state().override
    reboot(survivor)
    leave_alone(cluster, survivor)


def test_a_survivor_that_has_missed_failovers_wins_and_no_data_is_deleted(cluster, a, b, c):
    a.cut_power()
    cluster.seconds_until(cluster.writer)
    b.write("later")
    b.call("move", target="c")
    cluster.run(TICK)
    a.boot()
    leave_alone(cluster, a)
    a.call("override")
    bring_back(cluster, a)
    assert a.data() == {"first"}
    assert b.kept() == c.kept() == [{"first", "later", LAST_WRITE}]


def test_a_survivor_that_returns_last_does_not_start_beside_the_primary(cluster, a, b, c):
    leave_alone(cluster, b)
    b.call("override")
    b.write("alone")
    b.cut_power()
    a.boot()
    c.boot()
    cluster.seconds_until(cluster.writer)
    a.write("meanwhile")
    b.boot()
    assert_keeps_running(cluster, a)
    b.unreachable = set()
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert b.data() == {"first", "alone"}
    assert a.kept() == [{"first", "meanwhile"}]


@pytest.mark.parametrize("unreachable", [{"consul", "a"}, {"a", "c"}])
def test_no_override_while_consul_or_a_manager_responds(cluster, b, unreachable):
    b.unreachable = unreachable
    assert_refused(b, "override")


def test_no_override_without_data(cluster, c):
    leave_alone(cluster, c)
    assert_refused(c, "override")
    assert not (c.root / "data" / APP).exists()
