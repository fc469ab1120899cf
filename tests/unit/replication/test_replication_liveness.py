"""Partial faults on simulated managers: the app goes on, or comes back. At first, a is the primary, b the standby."""

import base64
import json
import pathlib

import fake_app
import pytest
from fake_app import APP, LAST_WRITE
from simulated_managers import TIMING, Cluster, DirectoryPool

from omega.apps.model.version import EXTENSION
from omega.apps.run import replicas
from omega.apps.run.replicas import AUTO, ReplicationError
from omega.replication import daemon, records

TICK = TIMING.tick
FAILOVER = TIMING.silence + TIMING.takeover + 2 * TICK


@pytest.fixture
def cluster(short_folder, monkeypatch):
    cluster = Cluster(short_folder, monkeypatch)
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


def assert_uninterrupted(cluster, primary, seconds=FAILOVER):
    (primary.gate / "same containers").touch()
    cluster.run(seconds)
    assert (primary.gate / "same containers").exists()


def fail(*_):
    raise ReplicationError("pool", "broken")


# -- commands that cannot finish ---------------------------------------------------------------------------


@pytest.mark.parametrize(("operation", "without_consul"), [("move", "a"), ("move", "b"), ("disable", "a")])
def test_a_command_that_lacks_consul_does_not_stop_the_app(cluster, a, operation, without_consul):
    cluster.managers[without_consul].unreachable = {"consul"}
    with pytest.raises(ReplicationError):
        a.call(operation)
    assert_uninterrupted(cluster, a)


def test_a_change_of_standby_that_lacks_consul_does_not_stop_the_app(cluster, a):
    a.unreachable = {"consul"}
    cluster.site.remove("b")
    cluster.managers["b"].problem = "the pool is read-only"
    with pytest.raises(ReplicationError):
        a.call("copy")
    assert_uninterrupted(cluster, a)


def test_the_standby_takes_over_if_consul_fails_at_the_write_of_a_handover(cluster, a, b, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(ReplicationError):
        patch.setattr(records, "write", lambda *_: a.unreachable.add("consul"))
        a.call("move")
    assert cluster.seconds_until(cluster.writer) <= FAILOVER
    assert b.data() == {"first", LAST_WRITE}


def test_the_app_returns_from_a_target_that_dies_at_the_handover(cluster, a, b):
    cluster.after["PUT"] = b.cut_power
    with pytest.raises(ReplicationError):
        a.call("move")
    assert cluster.seconds_until(cluster.writer) <= FAILOVER
    assert a.data() == {"first", LAST_WRITE}


def test_the_app_returns_from_a_target_that_cannot_mount_it(cluster, a, b, monkeypatch):
    monkeypatch.setattr(b.daemon.replica(APP).volume, "_mount", fail)
    monkeypatch.setattr(b.daemon.replica(APP), "await_primary", fail)
    with pytest.raises(ReplicationError):
        a.call("move")
    assert cluster.seconds_until(cluster.writer) <= 2 * FAILOVER
    assert a.data() == {"first", LAST_WRITE}


def test_a_stopped_app_waits_for_no_request_without_a_timeout(a, monkeypatch):
    timeouts = []

    def call(*request, timeout=None, send=replicas.call, **arguments):
        if a.folder.is_symlink() and not a.gate.exists():
            timeouts.append(timeout)
        return send(*request, **arguments)

    monkeypatch.setattr(replicas, "call", call)
    a.call("move")
    assert timeouts
    assert all(timeouts)


def test_a_daemon_that_has_died_during_a_move_has_the_app_started_again(cluster, a, monkeypatch):
    monkeypatch.setattr(a.daemon.replica(APP).primary, "end_handover", lambda: None)
    cluster.after["read_token"] = lambda: cluster.after.update(receive=fail)
    with pytest.raises(ReplicationError):
        a.call("move")
    a.boot()
    assert cluster.writer() is None, "only the fence makes the supervisor start the app again"
    cluster.run(TICK)
    a.boot()
    assert_uninterrupted(cluster, a, TICK)


# -- restarts and stalls -----------------------------------------------------------------------------------


def test_daemons_that_restart_without_consul_keep_the_lease(cluster, a):
    for manager in cluster.managers.values():
        manager.unreachable = {"consul"}
        manager.boot()
    assert_uninterrupted(cluster, a)


def test_a_restart_of_the_standbys_daemon_cancels_no_failover(cluster, a, b):
    a.cut_power()
    b.boot()
    assert cluster.seconds_until(cluster.writer) <= FAILOVER


def test_a_standby_without_consul_promises_no_failover(cluster, b):
    b.unreachable = {"consul"}
    assert TIMING.vouch < cluster.seconds_until(lambda: b.state().problem) < 3 * TIMING.vouch


def test_a_primary_that_serves_resets_each_claim_without_reading_its_pool(cluster, a, monkeypatch):
    a.unreachable = {"b"}
    monkeypatch.setattr(a.daemon.replica(APP).pool, "names", fail)
    monkeypatch.setattr(DirectoryPool, "live_epoch", property(fail))
    assert_uninterrupted(cluster, a, 2 * FAILOVER)


# -- witnesses ---------------------------------------------------------------------------------------------


def test_a_witness_bridges_the_election_after_the_standbys_death(cluster, a, b, c):
    b.cut_power()
    a.unreachable = c.unreachable = {"consul"}
    assert_uninterrupted(cluster, a, TIMING.vouch + TICK)
    assert cluster.seconds_until(lambda: not cluster.writer()) <= TIMING.lease


def test_the_takeover_outwaits_a_witness_that_has_not_seen_the_claim(cluster, a, b, c):
    a.unreachable = {"consul", "b"}
    cluster.after["PUT"] = lambda: c.unreachable.add("consul")
    assert FAILOVER < cluster.seconds_until(lambda: cluster.writer() is b) <= FAILOVER + TIMING.vouch


def test_a_manager_that_has_left_the_site_delays_no_takeover(cluster, a, c):
    c.cut_power()
    cluster.site.remove("c")
    assert_uninterrupted(cluster, a, TICK)
    a.cut_power()
    assert cluster.seconds_until(cluster.writer) <= FAILOVER


# -- a newer release on another manager --------------------------------------------------------------------


def test_unknown_fields_and_another_apps_unreadable_record_prevent_no_failover(cluster, a, b):
    entry = cluster.consul[records.PREFIX + APP]
    entry["Value"] = base64.b64encode(base64.b64decode(entry["Value"]).replace(b"{", b'{"newer": [1], ', 1))
    cluster.consul[f"{records.PREFIX}other"] = {"Key": f"{records.PREFIX}other", "Value": None, "ModifyIndex": 1}
    version = json.loads(fake_app.version(AUTO).to_text())
    version[EXTENSION].update(newer=1, forwards=[{"service": "web", "port": 80, "newer": 1}])
    pathlib.Path(a.app.version_file).write_text(json.dumps(version))
    a.call("copy")
    a.cut_power()
    b.boot()
    assert cluster.seconds_until(cluster.writer) <= FAILOVER
    assert b.app.installed().forwards[0].port == 80


@pytest.mark.parametrize("value", [b"{}", b"[]", b"\xff", b'{"epoch": "2", "primary": "", "standby": ""}'])
def test_an_unreadable_record_neither_stops_the_app_nor_deletes_its_copy(cluster, a, b, value):
    cluster.consul[records.PREFIX + APP]["Value"] = base64.b64encode(value)
    assert_uninterrupted(cluster, a, TIMING.lease + TICK)
    assert b.snapshots() == [{"first"}]


def test_an_unknown_argument_is_ignored_in_a_ping_and_refused_in_a_command(cluster, a, b):
    assert a.call("ping", b, token=cluster.record().token, newer=1)
    for operation in ("delete", "newer"):
        with pytest.raises(ReplicationError):
            a.call(operation, dry_run=True)
    assert cluster.writer() is a


def test_an_unreadable_version_is_a_problem_in_the_status(b):
    next(b.pool.glob("version-*")).write_text("{}")
    with b.active():
        state = daemon._state_of(b.daemon.replica(APP))
    assert state.primary == "a"
    assert state.problem


def test_a_status_with_unknown_fields_is_read(tmp_path, monkeypatch):
    status = tmp_path / "status"
    status.write_text(json.dumps([1e12, {"newer": 1, "apps": {APP: {"epoch": 2, "copy_age": None, "newer": 1}}}]))
    monkeypatch.setattr(replicas, "SETTINGS", str(status))
    monkeypatch.setattr(replicas, "STATUS", str(status))
    assert replicas.read_status().apps[APP].epoch == 2
