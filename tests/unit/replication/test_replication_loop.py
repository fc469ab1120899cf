"""The decisions of the replication daemons, on simulated managers. At first, a is the primary and b the standby."""

import contextlib
import dataclasses
import pathlib
import shutil

import fake_app
import pytest
from fake_app import APP, LAST_WRITE
from simulated_managers import TIMING, Cluster, DirectoryPool

from omega.apps.model import naming
from omega.apps.run import gate, journal, lease
from omega.apps.run.replicas import AUTO, MANUAL, ReplicationError
from omega.replication import host, pool
from omega.system import events, files, mounts, process
from omega.system.errors import Failure

TICK = TIMING.tick
FAILOVER = TIMING.silence + TIMING.takeover
AFTER_FAILOVER = FAILOVER + 4 * TICK  # each step of a failover waits for the next tick


@pytest.fixture
def blank(short_folder, monkeypatch):
    """The app is not replicated yet."""
    cluster = Cluster(short_folder, monkeypatch)
    cluster.managers["a"].create_plain_folder("", "first")
    return cluster


@pytest.fixture
def a(blank):
    return blank.managers["a"]


@pytest.fixture
def b(blank):
    return blank.managers["b"]


@pytest.fixture
def c(blank):
    return blank.managers["c"]


@pytest.fixture
def cluster(blank, a):
    a.call("enable", mode=AUTO)
    blank.run(2 * TICK)
    return blank


@contextlib.contextmanager
def fails(kind):
    with pytest.raises(Failure) as raised:
        yield
    assert raised.value.kind == kind


def lose_response():
    raise ReplicationError("unreachable", "the response was lost")


def send_stream(sender, receiver, name="", stream=(b'["forged"]', b"")):
    version = fake_app.version(AUTO).to_text()
    name = name or f"00000009-abcdef-{naming.digest(version)}"
    sender.call("receive", receiver, stream=stream, name=name, parent="", version=version, age=0)


def stop_daemon(manager, system_state, monkeypatch):
    monkeypatch.setattr(process, "run", lambda *_: process.Result(0, f"{system_state}\n"))
    with manager.active():
        manager.daemon.shut_down()


# -- the lease ---------------------------------------------------------------------------------------------


def test_an_isolated_primary_loses_its_lease_long_before_the_takeover(cluster, a, b):
    a.unreachable = {"consul", "b", "c"}
    assert cluster.seconds_until(lambda: not a.state().leased) == TIMING.lease
    assert cluster.seconds_until(lambda: cluster.writer() is b) >= TIMING.takeover - TIMING.lease


@pytest.mark.parametrize("unreachable", ["consul", "b"])
def test_either_consul_or_the_standby_renews_the_lease(cluster, a, unreachable):
    a.unreachable = {unreachable}
    end = cluster.now + AFTER_FAILOVER
    while cluster.now < end:
        cluster.run(TICK)
        assert cluster.writer() is a


@pytest.mark.parametrize(("renew", "slow_request"), [("ping", "ping"), ("refresh", "GET")])
def test_a_late_response_grants_no_lease(cluster, a, renew, slow_request):
    def delay():
        cluster.now += TIMING.lease
        a.unreachable = {"consul", "b", "c"}

    member = a.daemon.replica(APP).member
    cluster.after[slow_request] = delay
    with a.active():
        getattr(member, renew)()
    assert not a.state().leased


def test_a_late_answer_of_the_former_standby_renews_no_lease(cluster, a, b):
    def replace_standby():
        b.cut_power()
        cluster.site.remove("b")
        assert a.call("copy") == "c"
        member.revoke()

    member = a.daemon.replica(APP).member
    cluster.after["ping"] = replace_standby
    with a.active():
        member.ping()
    assert not a.state().leased


def test_a_standby_that_has_claimed_renews_no_lease(cluster, a, b):
    a.unreachable = {"consul", "b"}
    cluster.seconds_until(lambda: cluster.record().claimed)
    a.unreachable = {"consul"}
    assert cluster.seconds_until(lambda: not cluster.writer()) <= TIMING.lease
    cluster.seconds_until(cluster.writer)
    assert cluster.writer() is b


def test_the_app_does_not_start_after_its_lease_even_if_the_data_is_still_mounted(cluster, a):
    version = a.app.installed()
    a.gate.rmdir()
    with a.active():
        assert gate.missing_requirement(a.app, version) is None
        cluster.now += TIMING.lease
        with pytest.raises(Failure, match="lease"):
            a.app.start(version)
    assert not a.gate.exists()


def test_the_app_does_not_start_with_a_lease_before_its_data_is_mounted(cluster, a):
    a.cut_power()
    with a.active():
        lease.write(APP, cluster.now + TIMING.lease)
        with pytest.raises(Failure, match="lease"):
            a.app.start(a.app.installed())


def test_a_primary_that_boots_without_consul_mounts_nothing(cluster, a):
    a.cut_power()
    a.unreachable = {"consul"}
    a.boot()
    cluster.run(3 * TICK)
    assert cluster.writer() is None


def test_a_restart_of_the_daemon_does_not_stop_the_app(cluster, a, monkeypatch):
    stop_daemon(a, "running", monkeypatch)
    a.boot()
    cluster.run(TIMING.lease + TICK)
    assert a.data() == {"first"}


# -- failover ----------------------------------------------------------------------------------------------


def test_the_standby_takes_over_with_the_last_copy_and_its_version(cluster, a, b):
    a.write("second")
    a.install(fake_app.version(AUTO, "diary:2"))
    cluster.run(TIMING.copy)
    a.cut_power()
    assert FAILOVER <= cluster.seconds_until(cluster.writer) <= AFTER_FAILOVER
    assert b.data() == {"first", "second"}
    assert b.app.installed() == fake_app.version(AUTO, "diary:2")
    assert cluster.label is b
    assert 0 <= b.state().failover_age < 600
    assert len(events.read(events.PATH)) == 1


def test_a_returning_primary_keeps_its_unsent_writes_and_becomes_the_standby(cluster, a, b):
    a.write("unsent")
    a.cut_power()
    cluster.seconds_until(cluster.writer)
    b.write("later")
    a.boot()
    cluster.run(TIMING.copy)
    assert a.kept() == [{"first", "unsent"}]
    assert len(a.state().kept) == 1
    assert a.snapshots()[-1] == {"first", "later"}
    assert not a.folder.exists()
    assert a.app.installed() is None


def test_a_primary_that_returns_during_the_claim_keeps_the_app(cluster, a):
    a.write("unsent")
    a.cut_power()
    cluster.seconds_until(lambda: cluster.record().claimed)
    a.boot()
    cluster.run(AFTER_FAILOVER)
    assert a.data() == {"first", "unsent"}


def test_a_takeover_loses_against_a_primary_that_writes_first(cluster, a, b):
    a.cut_power()
    cluster.seconds_until(lambda: cluster.record().claimed)
    cluster.now += TIMING.takeover
    a.boot()
    cluster.after["GET"] = lambda: cluster.after.update(GET=a.tick)  # after the last read before the write
    with b.active(), fails("consul"):
        b.daemon.replica(APP).decide()
    cluster.run(TICK)
    assert cluster.writer() is a
    assert events.read(events.PATH) == []


def test_an_unhealthy_primary_gives_the_app_up(cluster, a, b):
    a.problem = "the pool is read-only"
    assert cluster.seconds_until(lambda: not a.state().leased) == TIMING.lease
    cluster.run(AFTER_FAILOVER)
    assert cluster.writer() is b


def test_pings_of_another_manager_do_not_delay_the_failover(cluster, a, b, c):
    a.cut_power()
    assert not c.call("ping", b, token="guessed", is_shutting_down=True)
    assert cluster.seconds_until(cluster.writer) <= AFTER_FAILOVER


@pytest.mark.parametrize("cause", ["manual", "reboot", "old copy", "missing device"])
def test_only_the_owner_fails_over_despite(cluster, a, b, cause):
    assert not b.state().problem
    if cause == "manual":
        a.install(fake_app.version(MANUAL))
        a.call("copy")
    elif cause == "reboot":
        b.cut_power()
        b.boot()
    elif cause == "old copy":
        with a.app.locked():
            cluster.run(TIMING.max_lag)
    else:
        b.missing = "it does not have /dev/ttyUSB0"
        cluster.run(TIMING.copy)
    a.cut_power()
    cluster.run(AFTER_FAILOVER)
    assert cluster.writer() is None
    assert b.state().problem
    assert 0 <= b.state().copy_age < 600

    asked = cluster.now
    b.call("take_over")
    assert cluster.now - asked >= TIMING.takeover
    assert b.data() == {"first"}
    b.call("take_over")  # a repeated command succeeds


def test_the_owners_takeover_outlasts_the_wait_for_a_reboot(cluster, a, b, monkeypatch):
    stop_daemon(a, "stopping", monkeypatch)
    a.cut_power()
    b.call("take_over")
    assert cluster.writer() is b


def test_a_living_primary_is_not_taken_over_and_the_request_does_not_linger(cluster, a, b):
    a.install(fake_app.version(MANUAL))
    with fails("refused"):
        b.call("take_over")
    a.cut_power()
    cluster.run(AFTER_FAILOVER)
    assert cluster.writer() is None


def test_a_manager_that_is_not_the_standby_refuses_to_take_over_at_once(cluster, a, c):
    send_stream(a, c)
    a.cut_power()
    asked = cluster.now
    with fails("refused"):
        c.call("take_over")
    assert cluster.now == asked


def test_a_shutdown_sends_the_last_write_and_leaves_time_for_a_reboot(cluster, a, b, monkeypatch):
    stop_daemon(a, "stopping", monkeypatch)
    a.cut_power()
    assert FAILOVER <= cluster.seconds_until(cluster.writer) - TIMING.reboot <= AFTER_FAILOVER
    assert b.data() == {"first", LAST_WRITE}


def test_a_label_that_was_moved_by_hand_returns(cluster, a, c):
    cluster.label = c
    assert TICK < cluster.seconds_until(lambda: cluster.label is a) <= TIMING.check


# -- copies ------------------------------------------------------------------------------------------------


def test_copies_are_periodic_and_both_nodes_keep_only_the_last(cluster, a, b, c):
    a.write("second")
    cluster.seconds_until(lambda: "second" in b.snapshots()[-1])
    a.write("third")
    assert cluster.seconds_until(lambda: "third" in b.snapshots()[-1]) == TIMING.copy
    assert a.snapshots() == [{"first", "second", "third"}]
    assert b.snapshots() == [{"first", "second", "third"}]
    assert c.snapshots() == []


def test_an_idle_app_writes_nothing_but_its_copy_counts_as_current(cluster, a, b):
    entries = set(b.pool.iterdir())
    record = cluster.record()
    cluster.run(TIMING.copy)
    assert set(b.pool.iterdir()) == entries
    assert cluster.record() == record
    assert a.state().copy_age == b.state().copy_age == TICK


def test_the_age_of_a_copy_counts_from_before_the_snapshot(cluster, a, b, monkeypatch):
    def slow_check(*_):
        cluster.now += 7
        return False

    monkeypatch.setattr(DirectoryPool, "is_current", slow_check)
    a.call("copy")
    assert a.state().copy_age == b.state().copy_age == 7


def test_the_standby_syncs_its_copy_before_the_primary_deletes_the_parent(cluster, a, b, monkeypatch):
    synced = []
    monkeypatch.setattr(files, "sync_folder", lambda _: synced.append((a.snapshots(), b.snapshots()[-1])))
    a.write("second")
    a.call("copy")
    assert any({"first"} in on_primary and "second" in on_standby for on_primary, on_standby in synced)


def test_a_failed_copy_is_reported_and_tried_again_early(cluster, a):
    a.write("second")
    cluster.after["receive"] = lose_response
    cluster.seconds_until(lambda: a.state().problem)
    assert a.snapshots() == [{"first"}]
    assert cluster.seconds_until(lambda: not a.state().problem) == TIMING.check / 4


def test_nothing_is_copied_during_a_deployment(cluster, a, b):
    a.write("half migrated")
    with a.app.locked(), fails("busy"):
        a.call("copy")
    pathlib.Path(a.app.version_file).unlink()
    with fails("busy"):
        a.call("copy")
    assert b.snapshots() == [{"first"}]
    assert not a.state().problem


def test_only_the_primary_may_send(cluster, a, b, c):
    for sender, receiver in ((c, b), (b, c), (b, a), (a, a)):
        with fails("refused"):
            sender.call("offer", receiver)
        with fails("refused"):
            send_stream(sender, receiver)
        assert {"forged"} not in receiver.snapshots()
    send_stream(a, b)
    assert b.snapshots() == [{"forged"}]


def test_a_former_primary_may_not_send(cluster, a, b, c):
    a.call("move", target="c")
    cluster.run(TICK)
    with fails("refused"):
        send_stream(a, b)


def test_a_stream_that_ends_after_the_claim_is_not_promoted(cluster, a, b, monkeypatch):
    receive = DirectoryPool.receive

    def slow_receive(*arguments):
        receive(*arguments)
        a.cut_power()
        cluster.seconds_until(lambda: cluster.record().claimed)

    monkeypatch.setattr(DirectoryPool, "receive", slow_receive)
    with fails("refused"):
        send_stream(a, b)
    cluster.seconds_until(cluster.writer)
    assert b.data() == {"first"}


def test_a_bad_stream_leaves_the_last_copy(cluster, a, b):
    with fails("refused"):
        send_stream(a, b, name="../other")
    with fails("unreachable"):
        send_stream(a, b, stream=[b'["without the end mark"]'])
    assert b.snapshots() == [{"first"}]


@pytest.mark.parametrize("fault", ["problem", "missing"])
def test_a_standby_that_fails_for_long_is_replaced(cluster, a, b, c, fault):
    setattr(b, fault, "broken")
    cluster.seconds_until(lambda: "broken" in a.state().problem)
    waited = cluster.seconds_until(lambda: cluster.record().standby == "c")
    assert TIMING.replace_standby < waited < TIMING.replace_standby + TIMING.copy
    assert c.snapshots() == [{"first"}]


def test_separate_failures_of_the_standby_do_not_add_up(cluster, a):
    for _ in range(2):
        cluster.after["offer"] = lose_response
        with fails("refused"):
            a.call("copy")
        assert a.call("copy") == "b"
        cluster.now += TIMING.replace_standby + TICK


def test_a_standby_that_has_left_the_site_is_replaced_at_once(cluster, a, b):
    b.cut_power()
    cluster.site.remove("b")
    assert a.call("copy") == "c"


def test_a_node_without_a_role_deletes_its_copy_late_and_its_kept_writes_never(cluster, a, c):
    cluster.run(2 * TIMING.copy)
    send_stream(a, c)
    (c.pool / "kept-1").mkdir()
    assert cluster.seconds_until(lambda: not c.snapshots()) > TIMING.replace_standby
    assert c.kept()


# -- planned moves -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("arguments", "target"), [({}, "b"), ({"target": "c"}, "c"), ({"avoid": ["b"]}, "c")])
def test_a_move_loses_no_write(cluster, a, arguments, target):
    assert a.call("move", **arguments) == target
    assert cluster.writer() is cluster.label is cluster.managers[target]
    assert cluster.writer().data() == {"first", LAST_WRITE}
    assert cluster.writer().state().failover_age is None
    with a.active():
        assert not lease.is_held(APP)
    cluster.run(TICK)
    assert cluster.record().standby == "a"
    assert a.kept() == a.subvolumes("live-*") == []


def test_an_app_can_move_back_at_once(cluster, a, b):
    a.call("move")
    b.write("on b")
    b.call("move", target="a")
    assert a.data() == {"first", LAST_WRITE, "on b"}
    assert a.kept() == []


def test_a_primary_without_a_lease_is_not_ready(cluster, a):
    a.problem = "the pool is read-only"
    cluster.run(TIMING.lease)
    cluster.managers["b"].cut_power()
    with pytest.raises(Failure):
        a.call("await_primary")


def test_a_move_waits_for_the_label(cluster, a, b, monkeypatch):
    take_label = host.take_label
    elected_at = cluster.now + 2 * TICK

    def take_label_after_election(app):
        if cluster.now < elected_at:
            raise Failure("the swarm has no leader")
        take_label(app)

    monkeypatch.setattr(host, "take_label", take_label_after_election)
    a.call("move")
    assert cluster.label is b


def test_a_move_without_a_suitable_target_does_not_stop_the_app(cluster, a, b):
    b.missing = "it is in maintenance"
    for arguments in ({"target": "b"}, {"avoid": ["b", "c"]}):
        with fails("refused"):
            a.call("move", **arguments)
    assert a.gate.exists()
    assert a.call("move") == "c"


@pytest.mark.parametrize("lost", ["b", "consul"])
def test_the_app_continues_after_a_move_that_fails_halfway(cluster, a, lost):
    cluster.after["read_token"] = lambda: cluster.after.update(offer=lambda: a.unreachable.add(lost))
    with pytest.raises(ReplicationError):
        a.call("move")
    assert cluster.writer() is None, "only the fence makes the supervisor start the app again"
    cluster.run(2 * TICK)
    assert a.data() == {"first", LAST_WRITE}


def test_a_handover_whose_response_is_lost_ends_the_lease_for_good(cluster, a, b):
    cluster.after["PUT"] = lambda: a.unreachable.add("consul")
    with fails("consul"):
        a.call("move")
    cluster.run(2 * TICK)
    assert cluster.writer() is b


def test_the_data_of_an_earlier_epoch_is_neither_sent_nor_mounted(cluster, a):
    a.write("outdated")
    member = a.daemon.replica(APP).member
    with a.active():
        member.write(dataclasses.replace(member.record, epoch=3, base=a.call("snapshots")[-1]))
    with fails("refused"):
        a.call("copy")
    cluster.run(2 * TICK)
    assert a.data() == {"first"}
    assert a.kept() == [{"first", "outdated"}]


def test_a_nested_subvolume_is_reported_and_kept(cluster, a):
    a.write("subvolume-1")
    a.call("copy")
    assert "subvolume-1" in a.state().problem
    a.call("move")
    cluster.run(TICK)
    assert "subvolume-1" in a.kept()[0]
    assert not a.state().problem


@pytest.mark.parametrize(
    ("operation", "arguments"), [("copy", {}), ("move", {}), ("disable", {}), ("enable", {"mode": AUTO})]
)
def test_the_standby_refuses_an_operation_of_the_primary(cluster, b, operation, arguments):
    with fails("refused"):
        b.call(operation, **arguments)


# -- switching on and off, updates and restores ------------------------------------------------------------


def test_enable_moves_all_data_into_the_pool(blank, a):
    a.gate.mkdir(parents=True)
    for _ in range(2):
        a.call("enable", mode=MANUAL)
        assert blank.writer() is a
    assert a.data() == {"first", LAST_WRITE}
    assert a.app.installed().replicate == MANUAL
    assert [folder for folder in a.folder.parent.iterdir() if any(folder.iterdir())] == [a.folder]
    assert a.subvolumes("*.new") == []


def test_enable_does_not_displace_a_primary_that_has_no_standby_yet(blank, a, b):
    a.call("enable", mode=AUTO)
    b.create_plain_folder("", "other")
    with fails("refused"):
        b.call("enable", mode=AUTO)


def test_a_broken_pool_refuses_operations(cluster, a, monkeypatch):
    monkeypatch.setattr(pool, "problem", lambda: "the pool is not mounted")
    with fails("pool"):
        a.call("delete")
    assert cluster.record().primary == "a"


def test_enable_refuses_a_folder_with_a_disk_in_it(blank, a, monkeypatch):
    monkeypatch.setattr(mounts, "known", lambda: [f"{a.folder}/photos"])
    with fails("refused"):
        a.call("enable", mode=AUTO)
    assert a.data() == {"first"}


def test_disable_leaves_a_plain_folder_and_no_copy(cluster, a, b):
    a.call("disable")
    a.gate.mkdir()
    cluster.run(TIMING.lease + TICK)
    assert a.gate.exists(), "the fence leaves a plain app alone"
    assert a.data() == {"first", LAST_WRITE}
    assert a.subvolumes("*") == b.subvolumes("*") == []
    a.call("enable", mode=AUTO)
    assert cluster.record().epoch == 3


def test_delete_leaves_nothing(cluster, a, b):
    a.call("delete")
    assert cluster.writer() is None
    assert not a.pool.exists()
    cluster.run(TICK)
    assert b.subvolumes("*") == []


def migrate(cluster, primary, monkeypatch, seconds, unattended):
    with primary.app.locked():
        primary.call("flush")
    monkeypatch.setattr(journal, "phase", lambda app: journal.STARTING)
    monkeypatch.setattr(
        journal, "read", lambda app: journal.ReleaseJournal(journal.STARTING, None, None, 0, unattended)
    )
    primary.write("migrated")
    cluster.run(seconds)


def test_the_owner_decides_about_a_failover_after_a_long_update_of_their_own(cluster, a, monkeypatch):
    migrate(cluster, a, monkeypatch, 600, unattended=False)
    a.unreachable = {"consul", "b", "c"}
    cluster.run(2 * FAILOVER)
    assert cluster.writer() is None


@pytest.mark.parametrize(("seconds", "unattended"), [(2 * TIMING.copy, False), (600, True)])
def test_a_failover_during_an_update_has_the_old_versions_last_write(cluster, a, b, monkeypatch, seconds, unattended):
    migrate(cluster, a, monkeypatch, seconds, unattended)
    a.unreachable = {"consul", "b", "c"}
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert b.data() == {"first", LAST_WRITE}


def test_the_standby_gets_no_copy_of_half_restored_data(cluster, a, b, monkeypatch):
    monkeypatch.setattr(journal, "phase", lambda app: journal.RETURNING)
    monkeypatch.setattr(journal, "read", lambda app: journal.ReleaseJournal(journal.RETURNING, None, None, 0))
    a.write("half restored")
    cluster.run(2 * TIMING.copy)
    a.unreachable = {"consul", "b", "c"}
    cluster.seconds_until(lambda: cluster.writer() is b)
    assert b.data() == {"first"}


@pytest.mark.parametrize(("label", "is_adopted"), [("a", True), (None, True), ("c", False)])
def test_a_reset_of_all_managers_costs_no_data(cluster, a, b, c, label, is_adopted):
    a.write("unsent")
    for manager in (a, b, c):
        manager.cut_power()
        shutil.rmtree(manager.root / "records")
    b.boot()
    c.boot()
    cluster.consul.clear()
    cluster.label = cluster.managers.get(label)
    cluster.run(TICK)
    assert b.snapshots() == [{"first"}]
    a.boot()
    cluster.run(3 * TICK)
    assert a.subvolumes("live-*") == [{"first", "unsent"}]
    assert a.state().leased == is_adopted


def kept_entries(manager):
    (folder,) = manager.folder.with_suffix(".kept").glob(f"*{manager.folder}")
    return fake_app.entries(folder)


def restore_on_new_card(manager):
    manager.cut_power()
    shutil.rmtree(manager.root)
    manager.create_plain_folder(AUTO, "from the backup")
    manager.boot()


def test_a_restored_backup_does_not_replace_the_newer_copy_of_the_standby(cluster, a, b):
    restore_on_new_card(a)
    cluster.run(AFTER_FAILOVER)
    assert b.data() == {"first"}
    assert kept_entries(a) == {"from the backup"}


def test_a_restored_cluster_replicates_the_backup_of_the_pinned_node(cluster, a, b, c):
    cluster.consul.clear()
    cluster.label = b
    restore_on_new_card(a)
    restore_on_new_card(b)
    restore_on_new_card(c)
    cluster.run(3 * TICK)
    assert cluster.writer() is b
    assert b.data() == {"from the backup"}
    assert cluster.record().standby == "c"


def test_a_mount_hides_no_files(cluster, a, b):
    b.create_plain_folder("", "older")
    b.gate.mkdir(parents=True)
    a.call("move")
    assert not b.gate.exists()
    assert kept_entries(b) == {"older"}
