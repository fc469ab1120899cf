"""Full and busy pools on simulated managers. A file is 1.5% of a pool; a is the primary, and b the standby."""

import dataclasses
import errno
import os

import pytest
import simulated_managers
from simulated_managers import FILE_SIZE, TIMING, Cluster, DirectoryPool

from omega.apps.run.replicas import AUTO, ReplicationError
from omega.replication import host, pool
from omega.replication.space import Budget, Change

RESERVE = 100e6
INTERVAL = 10


@pytest.fixture
def cluster(short_folder, monkeypatch):
    monkeypatch.setattr(simulated_managers, "TIMING", dataclasses.replace(TIMING, copy=INTERVAL))
    cluster = Cluster(short_folder, monkeypatch)
    cluster.managers["a"].create_plain_folder("", "first")
    cluster.managers["a"].call("enable", mode=AUTO)
    cluster.run(2 * TIMING.tick)
    return cluster


@pytest.fixture
def a(cluster):
    return cluster.managers["a"]


@pytest.fixture
def b(cluster):
    return cluster.managers["b"]


def test_small_steps_do_not_use_the_reserve_up_and_a_deletion_heals(a, b):
    b.free_bytes = RESERVE
    a.write("second")
    a.call("copy")
    b.free_bytes -= FILE_SIZE
    a.write("third")
    with pytest.raises(ReplicationError):
        a.call("copy")
    assert b.snapshots() == [{"first", "second"}]

    (a.folder / "first").unlink()
    a.call("copy")
    assert a.snapshots() == b.snapshots() == [{"second", "third"}]


def test_a_pool_without_any_space_takes_a_deletion(a, b):
    b.free_bytes = 0
    (a.folder / "first").unlink()
    a.call("copy")
    assert b.snapshots() == [set()]


def test_two_streams_are_not_promised_the_same_space(a):
    large = Change(added=500_000_000)
    with a.active(), Budget().admit(large, []):
        with pytest.raises(ReplicationError), Budget().admit(large, []):
            pass
        with Budget().admit(Change(added=FILE_SIZE), []):
            pass


def test_a_stream_ends_when_the_nodes_own_apps_take_the_space(a):
    with a.active(), Budget().admit(Change(added=FILE_SIZE), [b"1", b"2"]) as stream:
        next(stream)
        a.free_bytes = RESERVE / 3
        with pytest.raises(ReplicationError):
            next(stream)


def test_after_a_lost_response_both_nodes_still_have_the_parent(cluster, a, b):
    def lose_response():
        raise ReplicationError("unreachable", "the response was lost")

    a.write("second")
    cluster.after["receive"] = lose_response
    with pytest.raises(ReplicationError):
        a.call("copy")
    assert a.snapshots() == [{"first"}]
    assert b.snapshots() == [{"first"}, {"first", "second"}]


@pytest.mark.parametrize(("free", "deletes", "is_freed"), [(0, True, True), (0, False, False), (RESERVE, True, False)])
def test_without_a_standby_only_a_full_primary_gives_up_deleted_files(cluster, a, b, free, deletes, is_freed):
    b.cut_power()
    a.free_bytes = free
    a.write("second")
    if deletes:
        (a.folder / "first").unlink()
    cluster.run(TIMING.reboot)
    assert a.snapshots() == [{"first"}]
    cluster.run(TIMING.check)
    assert a.snapshots() == [{"second"} if is_freed else {"first"}]
    b.boot()
    cluster.seconds_until(lambda: b.snapshots() == [a.data()])


def test_a_primary_without_room_for_a_snapshot_deletes_its_last_one(cluster, a, b, monkeypatch):
    clone = DirectoryPool.clone

    def clone_if_there_is_room(*arguments):
        if {"first"} in a.snapshots():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        clone(*arguments)

    monkeypatch.setattr(DirectoryPool, "clone", clone_if_there_is_room)
    a.free_bytes = 0
    (a.folder / "first").rename(a.folder / "second")
    assert cluster.seconds_until(lambda: b.snapshots() == [{"second"}]) > TIMING.reboot


def test_a_busy_pool_is_not_synced(a, b, monkeypatch):
    monkeypatch.setattr(pool, "is_busy", lambda: True)
    for method in ("sync", "is_current"):
        monkeypatch.setattr(DirectoryPool, method, lambda *_: pytest.fail("waits for the whole pool"))
    a.write("second")
    a.call("copy")
    assert b.snapshots() == [{"first", "second"}]


def test_a_short_interval_speeds_up_only_the_copies(cluster, a, b, monkeypatch):
    checks = []
    monkeypatch.setattr(host, "prepare", lambda *_: checks.append("images") or "")
    monkeypatch.setattr(host, "take_label", lambda _: checks.append("label"))
    for number in range(int(TIMING.check / INTERVAL)):
        a.write(str(number))
        cluster.run(INTERVAL)
        assert b.snapshots() == [a.data()]
    assert sorted(checks) == ["images", "label"]
