"""The plans of `move`, on a simulated cluster, which itself fails a test in which two copies of the app run."""

import itertools
from dataclasses import replace
from types import SimpleNamespace

import pytest
from simulated_apps import (
    APP,
    CTRL_C,
    ERROR,
    FAULTS,
    FOLDER,
    INTERRUPT,
    LOST_ANSWER,
    NEW,
    OLD,
    PARTITION,
    PHOTOS,
    TIMEOUT,
    Call,
    Node,
    SimulatedCluster,
    bind,
    failing_runs,
    record_of,
    version_of,
)

from omega.apps.data import passes as copy_passes
from omega.apps.migrate.directory import DirectoryState
from omega.apps.migrate.rsync import RESERVE
from omega.apps.migrate.tree import Checksum
from omega.apps.model.trees import Tree
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import AUTO, PoolState, Replicas, ReplicaState
from omega.plans import copier
from omega.plans.move import prepare
from omega.plans.move_data import MoveFacts, NodeFacts, plan_move
from omega.system.errors import BadInput, Failure, Refused

EMPTY = DirectoryState(FOLDER, free=2**40)


def deployed():
    return SimulatedCluster(record_of(version_of()))


def move(cluster, target="b"):
    plan = prepare(cluster, APP, target, TIMEOUT)
    if not plan.is_empty:
        plan.run(cluster)


def assert_moved(cluster):
    source = cluster.nodes["a"]
    assert cluster.running == {"b": OLD}
    assert cluster.placement.holder(APP) == cluster.record.node == "b"
    assert not source.installed
    assert not source.data
    assert source.retired.keys() == {FOLDER, PHOTOS}
    assert not cluster.nodes["b"].incoming


def assert_no_write_lost(cluster):
    """The app's node has all writes, except those of a failed start on the target, which keeps them."""
    holder = cluster.nodes[cluster.placement.holder(APP)]
    for path in (FOLDER, PHOTOS):
        for write in set(cluster.writes) - set(holder.data[path]):
            assert write.node == "b"
            assert write in cluster.nodes["b"].retired[path]


def test_an_app_moves_with_all_its_writes():
    cluster = deployed()
    move(cluster)
    assert_moved(cluster)
    assert cluster.nodes["b"].data == {FOLDER: cluster.writes, PHOTOS: cluster.writes}
    assert cluster.record.version == cluster.nodes["b"].installed
    assert cluster.record.version.disks == {PHOTOS: "/b"}
    assert prepare(cluster, APP, "b", TIMEOUT).is_empty


def test_the_images_and_the_data_are_on_the_target_before_the_app_stops():
    cluster = deployed()
    cluster.faults[Call("a", "departure_begin")] = ERROR
    with pytest.raises(Failure):
        move(cluster)
    assert cluster.nodes["b"].images == {OLD}
    assert cluster.nodes["b"].staged.keys() == {FOLDER, PHOTOS}


@pytest.mark.parametrize("files", [0, 1000])
def test_a_copy_that_differs_is_not_started(files):
    cluster = deployed()
    cluster.directory_checksum_copy = lambda node, path, changes: Checksum(str(files))
    with pytest.raises(Failure, match="differs"):
        move(cluster)
    assert cluster.running == {"a": OLD}
    assert not cluster.nodes["b"].data


def with_slow_copies(monkeypatch, seconds):
    """Return a cluster in which the passes of PHOTOS take these seconds, and all else no time."""
    clock = SimpleNamespace(now=1000.0)
    for module in (copier, copy_passes):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    cluster = deployed()
    copy = cluster.copy
    durations = itertools.chain(seconds, itertools.repeat(0))

    def slow_copy(source, target, copy_pass):
        if copy_pass.path == PHOTOS:
            clock.now += next(durations)
        return copy(source, target, copy_pass)

    cluster.copy = slow_copy
    return cluster


@pytest.mark.parametrize(
    ("seconds", "extra_passes"),
    [
        ([1, 1], 0),
        ([7200, 1], 1),  # the first directory has changed for two hours
        ([7200, 600, 60, 1], 2),
        ([60, 60, 60, 60, 60], 2),  # another pass would leave as much
        ([10**power for power in range(9, 0, -1)], copy_passes.MAX_LIVE_PASSES),
    ],
)
def test_a_copy_is_verified_once_and_all_directories_catch_up_together(monkeypatch, seconds, extra_passes):
    cluster = with_slow_copies(monkeypatch, seconds)
    move(cluster)
    assert [each.path for each in cluster.passes[4:]] == [FOLDER, PHOTOS] * (extra_passes + 1)
    passes = [each for each in cluster.passes if each.path == FOLDER]
    assert [each for each in passes if each.changed is None] == [passes[0]]
    assert [each for each in passes if each.verify] == [passes[1]]
    assert [each for each in passes if each.final] == [passes[-1]]


def with_video_at_stops(count):
    """Return a cluster in which the app gets a large file just before each of its first stops."""
    cluster = deployed()
    list_changes = cluster.directory_list_changes

    def with_size(node, path, since, copied, excluded):
        stops = sum(call.function == "departure_begin" for call in cluster.calls)
        return replace(list_changes(node, path, since, copied, excluded), size=min(stops, count) * 10**10)

    cluster.directory_list_changes = with_size
    return cluster


def test_a_large_new_file_is_copied_while_the_app_runs_again():
    cluster = with_video_at_stops(1)
    move(cluster)
    assert_moved(cluster)
    assert cluster.nodes["b"].data == {FOLDER: cluster.writes, PHOTOS: cluster.writes}
    steps = [call.function for call in cluster.calls if call.function.startswith(("copy", "departure_"))]
    stop = steps.index("departure_begin")
    assert steps[stop : stop + 5] == ["departure_begin", "departure_cancel", "copy", "copy", "departure_begin"]


def test_an_app_that_writes_faster_than_the_copy_stays_and_runs():
    cluster = with_video_at_stops(100)
    with pytest.raises(Refused) as refusal:
        move(cluster)
    assert refusal.value.kind == "busy"
    assert cluster.running == {"a": OLD}
    assert not any(each.final for each in cluster.passes)


@pytest.mark.parametrize("fault", [*FAULTS, CTRL_C])
def test_no_fault_around_a_second_stop_loses_a_write(fault):
    for cluster in failing_runs(lambda: with_video_at_stops(1), move, fault):
        cluster.repair()
        move(cluster)
        assert cluster.running == {"b": OLD}
        assert_no_write_lost(cluster)


def test_an_app_that_is_not_ready_on_the_target_returns_to_the_source():
    cluster = deployed()
    cluster.faults[Call("b", "control_await_ready")] = ERROR
    with pytest.raises(Failure):
        move(cluster)
    assert cluster.running == {"a": OLD}


def test_the_source_stays_stopped_while_the_target_may_run_the_app():
    cluster = deployed()
    cluster.faults[Call("b", "control_await_ready")] = PARTITION
    with pytest.raises(Failure) as failure:
        move(cluster)
    assert cluster.running == {"b": OLD}
    assert f"rpiomega move {APP} --to a" in str(failure.value.__notes__)


def test_d12_an_app_returns_from_a_dead_target_whose_writes_are_kept_after_its_boot():
    cluster = deployed()
    cluster.faults[Call("b", "control_await_ready")] = PARTITION
    with pytest.raises(Failure):
        move(cluster)
    cluster.cut_power("b")
    move(cluster, "a")
    assert cluster.running == {"a": OLD}
    assert cluster.placement.holder(APP) == cluster.record.node == "a"

    cluster.repair()
    cluster.down.clear()
    move(cluster, "a")
    assert not cluster.nodes["b"].installed
    assert_no_write_lost(cluster)


def test_after_ctrl_c_anywhere_in_a_move_the_app_runs_with_all_its_writes():
    nodes = set()
    for cluster in failing_runs(deployed, move, CTRL_C):
        holder = cluster.placement.holder(APP)
        cluster.control_await_ready(cluster.nodes[holder], APP, 1)  # as its supervisor does
        assert cluster.running == {holder: OLD}
        assert cluster.nodes[holder].data[FOLDER] == cluster.writes
        nodes.add(holder)
    assert nodes == {"a", "b"}


def test_a_move_that_is_interrupted_anywhere_can_be_given_up_with_all_writes():
    for cluster in failing_runs(deployed, move, INTERRUPT):
        cluster.repair()
        move(cluster, "a")
        assert cluster.running == {"a": OLD}
        assert cluster.placement.holder(APP) == cluster.record.node == "a"
        assert cluster.nodes["a"].data == {FOLDER: cluster.writes, PHOTOS: cluster.writes}
        assert not cluster.nodes["b"].installed


def test_a_move_that_is_interrupted_anywhere_can_go_to_a_third_node():
    for cluster in failing_runs(deployed, move, INTERRUPT):
        cluster.repair()
        move(cluster, "m")
        assert cluster.running == {"m": OLD}
        assert cluster.nodes["m"].data[FOLDER] == cluster.writes
        move(cluster, "m")  # as `status` advises for a former copy
        assert [name for name, node in cluster.nodes.items() if node.installed] == ["m"]


def test_the_copy_is_not_started_after_a_boot_of_the_source():
    cluster = deployed()
    cluster.departure_is_in_progress = lambda *_: False
    with pytest.raises(Refused):
        move(cluster)
    assert cluster.running == {"a": OLD}
    assert cluster.nodes["a"].data[FOLDER] == cluster.writes


def test_the_owner_sees_the_data_and_the_permissions_before_a_move_and_the_old_data_after_it():
    cluster = SimulatedCluster(record_of(version_of(), permissions={"privileged": ""}))
    plan = prepare(cluster, APP, "b", TIMEOUT)
    assert PHOTOS in str(plan.notes)
    assert "privileged" in str(plan.notes)
    assert cluster.nodes["b"] == Node("b")
    plan.run(cluster)
    assert f"a has kept {PHOTOS}" in str(cluster.output)
    assert "rpiomega backup now" in str(cluster.output)


def test_a_stopped_app_stays_stopped():
    cluster = deployed()
    cluster.nodes["a"].stopped = ["web"]
    cluster.nodes["a"].running = None
    move(cluster)
    assert cluster.record.node == "b"
    assert not cluster.running


def test_a_silent_url_is_reported_without_a_return_to_the_older_data():
    cluster = deployed()
    cluster.silent_images.add(OLD)
    with pytest.raises(Refused):
        move(cluster)
    assert_moved(cluster)


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"supervisor": None}, BadInput),
        ({"record": None}, BadInput),
        ({"record": record_of(version_of(NEW)), "history": {}}, Refused),
        ({"record": record_of(version_of(replicate=AUTO))}, Refused),
        ({"site": replace(deployed().site, remote=["a"])}, BadInput),
        ({"site": replace(deployed().site, remote=["b"])}, BadInput),
        ({"down": {"a"}}, Refused),
        ({"down": {"b"}}, BadInput),
    ],
)
def test_a_move_needs_the_recorded_version_and_two_nodes_at_home(change, error):
    cluster = deployed()
    vars(cluster).update(change)
    with pytest.raises(error):
        prepare(cluster, APP, "b", TIMEOUT)


def test_the_target_needs_the_disks_of_the_host_paths_only():
    cluster = SimulatedCluster(record_of(version_of(disks={FOLDER: "/srv", PHOTOS: "/mnt"})))
    cluster.preflight_inspect = lambda node, version: NodeReport(disks=version.disks)
    move(cluster)
    assert cluster.record.version.disks == {PHOTOS: "/mnt"}


def can_move(source=None, target=None, original=EMPTY, copy=EMPTY, volumes=None, shared=None, **on_target):
    mounts = [bind(PHOTOS), bind(f"{PHOTOS}/old", read_only=True), bind("/mnt/music", read_only=True)]
    version = version_of(mounts=mounts)
    version.compose["volumes"] = volumes or {}
    facts = MoveFacts(
        record_of(version),
        NodeFacts("a", source or NodeReport(), {FOLDER: original, PHOTOS: EMPTY}, shared or {}),
        NodeFacts("b", target or NodeReport(), {FOLDER: copy, PHOTOS: EMPTY}, **on_target),
    )
    return has_plan(facts)


def has_plan(facts):
    try:
        return bool(plan_move([facts], TIMEOUT).phrases())
    except Refused:
        return False


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({"target": NodeReport(problems=["port 80 is in use"])}, False),
        ({"target": NodeReport(new_paths=["/mnt/music"])}, False),
        ({"target": NodeReport(new_paths=[PHOTOS, f"{PHOTOS}/old"])}, True),
        ({"source": NodeReport(dependents=["proxy"])}, False),
        ({"source": NodeReport(disks={PHOTOS: PHOTOS})}, False),
        ({"source": NodeReport(disks={PHOTOS: "/mnt"})}, True),
        ({"volumes": {"media": {"name": "media", "external": True}}}, False),
        ({"original": replace(EMPTY, is_file=True)}, False),
        ({"copy": replace(EMPTY, is_file=True)}, False),
        ({"original": replace(EMPTY, obstacle="a device file")}, False),
        ({"original": replace(EMPTY, mount_points=[f"{FOLDER}/disk"])}, False),
        ({"copy": replace(EMPTY, mount_points=[FOLDER])}, False),
        ({"copy": replace(EMPTY, has_data=True)}, False),
        ({"copy": replace(EMPTY, has_data=True), "former": [Tree(FOLDER)]}, True),
        ({"copy": replace(EMPTY, has_data=True), "former": [Tree(PHOTOS)]}, False),
        ({"shared": {PHOTOS: "gallery writes there"}}, False),
    ],
)
def test_a_move_leaves_nothing_behind_and_overwrites_nothing(facts, expected):
    assert can_move(**facts) == expected


@pytest.mark.parametrize(("staged", "needed"), [({}, 100), ({FOLDER: 30}, 70)])
def test_the_target_needs_space_for_what_it_does_not_have_yet(staged, needed):
    original = replace(EMPTY, size=100)
    assert can_move(original=original, copy=DirectoryState(FOLDER, RESERVE + needed), staged=staged)
    assert not can_move(original=original, copy=DirectoryState(FOLDER, RESERVE + needed - 1), staged=staged)


@pytest.mark.parametrize(
    ("disks", "free", "expected"), [({PHOTOS: "/mnt"}, 100, True), ({PHOTOS: "/mnt"}, 99, False), ({}, 100, False)]
)
def test_each_disk_of_the_target_needs_space_for_its_own_directories(disks, free, expected):
    original = replace(EMPTY, size=100)
    source = NodeFacts("a", NodeReport(), {FOLDER: original, PHOTOS: original})
    directories = {FOLDER: DirectoryState(FOLDER, RESERVE + 100), PHOTOS: DirectoryState(PHOTOS, RESERVE + free)}
    target = NodeFacts("b", NodeReport(disks=disks), directories)
    assert has_plan(MoveFacts(record_of(version_of()), source, target)) == expected


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failure_at_any_call_loses_no_write_and_the_same_command_finishes_the_move(fault):
    for cluster in failing_runs(deployed, move, fault):
        assert cluster.error
        assert_no_write_lost(cluster)
        holder = cluster.placement.holder(APP)
        if fault in (ERROR, LOST_ANSWER) or not cluster.nodes["b"].is_reachable:
            assert cluster.running == {holder: OLD}
        if fault in (ERROR, LOST_ANSWER) and holder == "a":
            assert not cluster.nodes["b"].installed
            assert not cluster.nodes["b"].data

        cluster.repair()
        move(cluster)
        assert_moved(cluster)
        assert_no_write_lost(cluster)


# -- a replicated app --------------------------------------------------------------------------------------


def replicated(is_primary_up=True, copy_age=5.0):
    """Return a cluster of three managers: a is the primary, and b has a copy of the first write."""
    cluster = SimulatedCluster(record_of(version_of(replicate=AUTO)))
    cluster.site = replace(cluster.site, managers=["a", "b", "m"])
    cluster.nodes["b"].staged = {FOLDER: list(cluster.writes)}
    state = ReplicaState(1, "a", "b", copy_age=copy_age)
    cluster.replicas = Replicas({"b": PoolState(apps={APP: state}), "m": PoolState()})
    cluster.nodes["a"].is_reachable = is_primary_up
    if is_primary_up:
        cluster.replicas.pools["a"] = PoolState(apps={APP: replace(state, leased=True)})
    return cluster


@pytest.mark.parametrize("target", ["a", "b", "m"])
def test_a_running_primary_hands_over_all_writes(target):
    cluster = replicated()
    plan = prepare(cluster, APP, target, TIMEOUT)
    assert plan.is_empty or not plan.notes  # a note would describe a loss
    assert plan.is_empty == (target == "a")
    plan.run(cluster)
    assert cluster.running == {target: OLD}
    assert cluster.nodes[target].data[FOLDER] == cluster.writes


def test_the_standby_takes_over_without_the_master_and_the_loss_is_announced():
    cluster = replicated(is_primary_up=False)
    cluster.nodes["m"].is_reachable = False
    plan = prepare(cluster, APP, "b", TIMEOUT)
    assert plan.needs_confirmation and plan.notes
    assert plan.notes
    assert "all its data" not in str(plan.phrases())
    plan.run(cluster)
    assert cluster.running == {"b": OLD}


@pytest.mark.parametrize(("target", "copy_age"), [("m", 5.0), ("b", None)])
def test_a_node_without_a_copy_cannot_take_over(target, copy_age):
    with pytest.raises(Refused):
        prepare(replicated(is_primary_up=False, copy_age=copy_age), APP, target, TIMEOUT)


@pytest.mark.parametrize(
    "disqualify",
    [
        lambda cluster: cluster.site.managers.remove("b"),
        lambda cluster: cluster.replicas.pools.pop("b"),
        lambda cluster: cluster.down.add("b"),
    ],
)
def test_a_replicated_app_moves_only_to_a_manager_in_service_with_a_pool(disqualify):
    cluster = replicated()
    disqualify(cluster)
    with pytest.raises(BadInput):
        move(cluster)


def test_the_urls_of_a_replicated_app_must_answer_unless_it_is_stopped():
    cluster = replicated()
    cluster.silent_images.add(OLD)
    with pytest.raises(Refused):
        move(cluster)

    cluster = replicated()
    cluster.nodes["a"].stopped = ["web"]
    move(cluster)
    assert not cluster.running
