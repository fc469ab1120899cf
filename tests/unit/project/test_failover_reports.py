"""What the managers, `status` and the pages say during and after a failover. At first, a is the primary."""

import dataclasses
import json
import time

import dashboard_data as data
import pytest
from fake_app import APP
from simulated_managers import TIMING, Cluster, DirectoryPool

from omega.apps.model import naming
from omega.apps.run import journal, lease, replicas
from omega.apps.run.docker_api import AppError
from omega.apps.run.replicas import AUTO, MANUAL, Loss, PoolState, ReplicaState
from omega.apps.run.runtime import App
from omega.health.monitoring import collector
from omega.ingress import daemon as names
from omega.system import events, layout
from rpiomega.health.dashboard import page, server
from rpiomega.health.status.evaluate import evaluate

SOON = "back in about a minute"
LOSS = Loss("pi-2", data.NOW - 160, data.NOW - 108)


@pytest.fixture
def replicate(short_folder, monkeypatch):
    """replicate(mode) returns the cluster and its managers. The wall clock is the simulated one."""

    def start(mode=AUTO):
        cluster = Cluster(short_folder, monkeypatch)
        monkeypatch.setattr(time, "time", lambda: cluster.now)
        cluster.managers["a"].create_plain_folder("", "first")
        cluster.managers["a"].call("enable", mode=mode)
        cluster.run(4 * TIMING.tick)
        return cluster, *cluster.managers.values()

    return start


def shut_down(manager):
    with manager.active():
        manager.daemon.replica(APP).primary.shut_down()
    manager.cut_power()


def test_every_manager_has_the_forecast_from_the_first_missed_ping_until_the_app_has_started(replicate):
    cluster, a, b, c = replicate()
    assert c.state().forecast == ""
    a.cut_power()
    cluster.run(TIMING.tick)
    for _ in range(12):
        cluster.run(TIMING.tick)
        assert b.state().forecast == c.state().forecast == SOON
    assert cluster.writer() is b
    cluster.run(120)
    assert b.state().forecast == c.state().forecast == ""


@pytest.mark.parametrize("blocker", ["manual", "unhealthy", "alone", "no Consul", "standby dies"])
def test_there_is_no_forecast_of_a_failover_that_does_not_come(replicate, blocker):
    cluster, a, b, c = replicate(MANUAL if blocker == "manual" else AUTO)
    a.cut_power()
    if blocker == "unhealthy":
        b.problem = "Docker is not running"
    elif blocker == "alone":
        c.cut_power()
        b.unreachable.add("consul")
    elif blocker == "no Consul":
        b.unreachable.add("consul")
        cluster.run(60)
    elif blocker == "standby dies":
        cluster.run(2 * TIMING.tick)
        b.cut_power()
    cluster.run(3 * TIMING.tick)
    assert {manager.state().forecast for manager in (b, c) if manager.daemon} == {""}


def test_the_loss_covers_each_write_of_a_primary_that_is_cut_off(replicate):
    cluster, a, b, _ = replicate()
    a.call("copy")
    copied = cluster.now
    a.unreachable |= {"b", "c", "consul"}
    a.write("unsent")
    cluster.seconds_until(lambda: cluster.writer() is not a)
    fenced = cluster.now
    cluster.seconds_until(lambda: cluster.writer() is b)
    a.unreachable.clear()
    cluster.run(4 * TIMING.tick)
    loss = b.state().loss
    assert loss.node == "a" and copied - 10 < loss.since <= copied and fenced <= loss.until < fenced + 60
    assert any(loss.describe() in event.text for event in events.read(events.PATH))


def test_the_loss_covers_the_writes_that_an_unattended_update_has_held_back(replicate, monkeypatch):
    cluster, a, b, _ = replicate()
    with a.app.locked():
        a.call("flush")
    flushed = cluster.now
    monkeypatch.setattr(DirectoryPool, "created", lambda *_: flushed + 1)
    monkeypatch.setattr(journal, "phase", lambda app: journal.STARTING)
    monkeypatch.setattr(journal, "read", lambda app: journal.ReleaseJournal(journal.STARTING, None, None, 0, True))
    cluster.run(2 * TIMING.copy)
    a.cut_power()
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert b.state().loss.since <= flushed


def test_nothing_is_missing_once_the_former_primary_returns_without_a_change(replicate):
    cluster, a, b, _ = replicate()
    a.cut_power()
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert b.state().loss
    a.boot()
    b.write("later")
    cluster.run(2 * TIMING.copy)
    b.boot()
    cluster.run(TIMING.tick)
    assert b.state().failover_age and not b.state().loss


@pytest.mark.parametrize("has_written", [False, True])
def test_a_former_primary_tells_whether_it_has_later_writes_although_its_docker_hangs(
    replicate, monkeypatch, has_written
):
    def hang(app, version):
        raise AppError("silent", "Docker does not respond")

    cluster, a, b, _ = replicate()
    a.call("copy")
    a.unreachable |= {"b", "c", "consul"}
    if has_written:
        a.write("unsent")
    cluster.seconds_until(lambda: cluster.writer() is b)
    monkeypatch.setattr(App, "remove", hang)
    a.unreachable.clear()
    cluster.run(4 * TIMING.tick)
    assert bool(b.state().loss) == has_written


@pytest.mark.parametrize("has_run_again", [False, True])
def test_a_clean_shutdown_loses_nothing_unless_the_app_has_run_again(replicate, has_run_again):
    cluster, a, b, c = replicate()
    shut_down(a)
    cluster.run(TIMING.tick)
    assert c.state().forecast not in ("", SOON)
    if has_run_again:
        a.unreachable.add("b")
        a.boot()
        cluster.seconds_until(lambda: cluster.writer() is a)
        a.cut_power()
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert bool(b.state().loss) == has_run_again


def test_the_times_are_rounded_outwards_and_have_their_zone():
    start = time.mktime((2026, 1, 2, 9, 6, 0, 0, 0, -1))
    text = Loss("a", start + 0.9, start + 51.1).describe()
    assert f"from 09:06:00 to 09:06:52 {time.localtime(start).tm_zone} " in text
    assert text in collector.series("replication_loss_info", {"description": text})
    assert "2026-01-03" in Loss("a", start, start + data.DAY).describe()


def shown(state, down=("pi-2",), **facts):
    """Return the tile of notes, and the hints of `status` by check. `facts` replace those of pi-1 and pi-3."""
    reported = data.facts(down)
    for node in reported.keys() & data.MANAGERS:
        reported[node] |= {"pool": {"apps": {"notes": dataclasses.asdict(state)}}, **facts}
    snapshot = data.snapshot(down, reported)
    hints = {finding.check: finding.hint for finding in evaluate(snapshot.cluster)}
    return data.tiles(page.render(snapshot, live=False))["notes"], hints


@pytest.mark.parametrize(
    ("fields", "facts", "expected"),
    [
        ({"takeover_in": 30}, {}, "by itself"),
        ({"takeover_in": 30}, {"deployed": {}, "nodes": []}, "by itself"),  # the swarm elects a leader
        ({"takeover_in": 30}, {"down": ["pi-1", "pi-2"]}, "pi-1"),
        ({}, {"down": ["pi-1", "pi-2"]}, "rpiomega start notes --without-quorum"),
        ({"takeover_in": 30}, {"consul": {}}, "rpiomega doctor pi-3"),
        ({"problem": "its failover is manual"}, {}, "rpiomega move notes --to pi-3"),
        ({}, {}, "rpiomega doctor pi-2 pi-3"),
    ],
)
def test_status_and_the_tile_promise_only_a_failover_that_is_under_way(fields, facts, expected):
    tile, hints = shown(ReplicaState(1, "pi-2", "pi-3", copy_age=20, **fields), **facts)
    assert expected in hints["replica-down"]
    assert (SOON in tile) == ("by itself" in hints["replica-down"]) == (expected == "by itself")


@pytest.mark.parametrize("loss", [LOSS, None])
def test_status_and_the_tile_name_the_missing_changes_and_the_command(loss):
    tile, hints = shown(ReplicaState(2, "pi-3", "pi-2", leased=True, failover_age=108, loss=loss))
    assert (LOSS.describe() in tile) == ("rpiomega kept ls notes" in hints["replica-failover"]) == bool(loss)


def test_only_the_names_of_an_app_that_fails_over_get_the_forecast(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "APPS_BY_HOST", str(tmp_path / "apps"))
    monkeypatch.setattr(replicas, "STATUS", str(tmp_path / "status"))
    labels = {naming.SUPERVISOR_LABEL: "notes", "traefik.http.routers.web.rule": "Host(`wiki.local`)"}
    (tmp_path / "apps").write_text(json.dumps(names.routes_of([{"Spec": {"Labels": labels}}]).apps_by_host))
    pool = PoolState(apps={"notes": ReplicaState(takeover_in=30)})
    (tmp_path / "status").write_text(json.dumps([lease.now(), dataclasses.asdict(pool)]))
    client = server.create_app(data.live_page()).test_client()
    assert SOON in client.get("/unavailable", base_url="https://wiki.local").text
    assert SOON not in client.get("/unavailable", base_url="https://notes.local").text
