"""`move` of a group, on a simulated cluster, which itself fails a test in which its apps run on two nodes."""

import contextlib
from dataclasses import dataclass, field, replace

import pytest
from simulated_apps import (
    ERROR,
    FAULTS,
    INTERRUPT,
    LOST_ANSWER,
    PHOTOS,
    STAGING,
    TIMEOUT,
    Call,
    Interrupted,
    SimulatedCluster,
    Write,
    bind,
    failing_runs,
    record_of,
    version_of,
)

from omega.apps.data.model import DataPlan
from omega.apps.model import naming
from omega.apps.model.state import AppState
from omega.apps.model.trees import Tree
from omega.apps.run import journal
from omega.apps.run.placement import Placement, SwarmListing
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import AUTO
from omega.apps.run.urls import Answer
from omega.plans import move as move_plan
from omega.system.errors import Failure, Refused

MQTT = {"name": "mqtt"}
APPS = {"mosquitto", "client"}


def app(name, *paths, network=None, **fields):
    version = version_of(mounts=[bind(path) for path in paths], **fields)
    version.compose["name"] = name
    if network:
        version.compose["networks"]["mqtt"] = network
    return version


@dataclass
class Apps:
    """What a node has of all apps."""

    installed: dict = field(default_factory=dict)
    running: set = field(default_factory=set)
    leaving: set = field(default_factory=set)
    has_booted: bool = False


class GroupCluster(SimulatedCluster):
    """These apps run on the node a. Each writes to all its directories before each call."""

    def __init__(self, *versions):
        super().__init__()
        self.records = {version.name: record_of(version, version.name) for version in versions}
        self.on = {name: Apps() for name in self.nodes}
        self.locked = []
        self.started = []
        for version in versions:
            self.labels[naming.label_of(version.name)] = "a"
            self.on["a"].installed[version.name] = version
            self.on["a"].running.add(version.name)
        self._write()

    @property
    def running(self):
        return {name: apps.running for name, apps in self.on.items() if apps.running}

    @property
    def placement(self):
        """As in a real swarm, an app has had tasks on both nodes."""
        supervisors = {name: ["id-a", "id-b"] for name in self.records}
        return Placement(self.site.addresses, SwarmListing(super().placement.swarm.nodes, supervisors))

    def boot(self, name):
        """As `recovery`: a move ends for the apps whose labels are still there."""
        self.on[name].has_booted = True
        for member in self.on[name].installed:
            if self.labels.get(naming.label_of(member)) == name:
                self.on[name].leaving.discard(member)
                self.on[name].running.add(member)
        self._write()

    def _write(self):
        assert len([apps for apps in self.running.values() if apps & APPS]) <= 1, "the group runs on two nodes"
        for name, running in self.running.items():
            for member in sorted(running):
                for path in self.on[name].installed[member].data_roots():
                    self.writes.append((path, Write(len(self.writes), name, member)))
                    self.nodes[name].data.setdefault(path, []).append(self.writes[-1][1])

    @contextlib.contextmanager
    def lock(self, name, timeout):
        self.locked.append(name)
        yield

    def read_records(self):
        return dict(self.records)

    def _store(self, record):
        self.records[record.version.name] = record

    def placement_move_label(self, manager, label, node_id):
        (member,) = [name for name in self.records if naming.label_of(name) == label]
        former = self.labels.pop(label, "")
        node = node_id.removeprefix("id-")
        if former not in ("", node) and self.nodes[former].is_reachable:
            self.on[former].running.discard(member)
        if node:
            self.labels[label] = node
            if member in self.on[node].installed.keys() - self.on[node].leaving and former != node:
                self.on[node].running.add(member)

    def preflight_inspect(self, node, version):
        installed = self.on[node.name].installed
        dependents = [f"{name}-web-1" for name in installed if name in APPS - {version.name}]
        own = installed.get(version.name)
        return NodeReport(installed=own.id if own else "", dependents=dependents if version.name in APPS else [])

    def url_probe_request_all(self, node, urls, ingress, timeout):
        return dict.fromkeys(urls, Answer(True))

    def control_read_state(self, node, name):
        apps = self.on[node.name]
        if name not in apps.installed:
            return None
        state = AppState(apps.installed[name].id)
        return replace(state, phase=journal.LEAVING, moving_to="b") if name in apps.leaving else state

    def control_await_ready(self, node, name, timeout):
        apps = self.on[node.name]
        if name not in apps.installed.keys() - apps.leaving:
            raise Failure("it cannot start here")
        assert self.labels[naming.label_of(name)] == node.name
        apps.running.add(name)
        self.started.append(name)

    def departure_begin(self, node, name, target):
        self.on[node.name].has_booted = False
        self.on[node.name].leaving.add(name)
        self.on[node.name].running.discard(name)

    def departure_is_in_progress(self, node, name):
        return name in self.on[node.name].leaving and not self.on[node.name].has_booted

    def departure_cancel(self, node, name):
        self.on[node.name].leaving.discard(name)

    def departure_finish(self, node, name, trees):
        apps = self.on[node.name]
        if apps.installed.pop(name, None):
            apps.running.discard(name)
            apps.leaving.discard(name)
            claimed = [root for version in apps.installed.values() for root in version.data_roots()]
            node.set_aside([tree for tree in trees if tree.path not in claimed])
        return []

    def data_plans_for_departure(self, node, name, group):
        version = self.on[node.name].installed.get(name)
        return DataPlan(trees=[*map(Tree, version.data_roots())] if version else [])

    def copy(self, source, target, copy_pass):
        def effect():
            self.nodes[target].staged[copy_pass.path] = list(self.nodes[source].data[copy_pass.path])
            self.passes.append(copy_pass)
            return 1

        assert copy_pass.staging == STAGING + copy_pass.path
        return self._perform(target, "copy", effect)

    def release_receive(self, node, version, options):
        node.set_aside(options.trees)
        node.data.update({tree.path: node.staged.pop(tree.path) for tree in options.trees})
        self.on[node.name].installed[version.name] = version
        return []


def deployed(*others):
    client = app("client", PHOTOS, network={**MQTT, "external": True})
    return GroupCluster(client, app("mosquitto", PHOTOS, network=MQTT), *others)


def move(cluster, target="b", name="client"):
    with move_plan.lock(cluster, name, TIMEOUT):
        move_plan.prepare(cluster, name, target, TIMEOUT).run(cluster)


def assert_all_on(cluster, node):
    assert cluster.running == {node: APPS}
    assert set(cluster.labels.values()) == {record.node for record in cluster.records.values()} == {node}
    assert len(cluster.labels) == len(APPS)
    assert [name for name, apps in cluster.on.items() if apps.installed] == [node]
    assert [name for name, other in cluster.nodes.items() if other.data] == [node]


def assert_no_write_lost(cluster, node, may_be_kept=False):
    """`may_be_kept`: b keeps the writes of a failed start."""
    for path, write in cluster.writes:
        if write not in cluster.nodes[node].data[path]:
            assert may_be_kept
            assert write in cluster.nodes["b"].retired[path]


def test_a_broker_and_its_client_move_together_and_a_stranger_stays():
    cluster = deployed(app("blog", "/srv/blog"))
    move(cluster)
    assert cluster.running == {"a": {"blog"}, "b": APPS}
    assert cluster.started == ["mosquitto", "client"]
    assert cluster.locked == sorted(APPS)
    assert len([each for each in cluster.passes if each.path == PHOTOS and each.final]) == 1


def test_the_owner_sees_the_whole_group_first():
    plan = move_plan.prepare(deployed(app("viewer", PHOTOS)), "client", "b", TIMEOUT)
    assert all(name in str(plan.notes[:2]) for name in (*APPS, "viewer"))
    assert plan.needs_confirmation
    assert all(naming.folder_of(name) in str(plan.notes) for name in APPS)


def test_a_tied_app_on_another_node_stays_there():
    cluster = deployed()
    cluster.records["films"] = record_of(app("films", PHOTOS), node="m")
    cluster.labels[naming.label_of("films")] = "m"
    move(cluster)
    assert cluster.placement.holder("films") == "m"
    assert cluster.running == {"b": APPS}


def test_an_app_that_joins_before_the_locks_are_taken_is_not_moved_unlocked():
    cluster = deployed()
    records = cluster.read_records()
    answers = [records, records | {"late": record_of(app("late", PHOTOS))}]
    cluster.read_records = lambda: answers.pop(0)
    with pytest.raises(Refused) as refusal:
        move(cluster)
    assert refusal.value.kind == "locked"


@pytest.mark.parametrize(
    "others",
    [
        [app("copy", network={**MQTT, "external": True}, replicate=AUTO)],
        [app("x", PHOTOS, "/srv/x", "/srv/y/inner"), app("y", "/srv/y", "/srv/x/inner")],
    ],
    ids=["replicated", "nested in each other"],
)
def test_a_group_that_cannot_move_whole_is_refused(others):
    with pytest.raises(Refused) as refusal:
        move_plan.prepare(deployed(*others), "client", "b", TIMEOUT)
    assert refusal.value.kind == "cannot_move"


@pytest.mark.parametrize(("special", "can_move"), [([], True), (["lan"], False)])
def test_a_macvlan_does_not_become_a_bridge_on_the_target(special, can_move):
    cluster = deployed()
    reports = {"a": NodeReport(special_networks=special), "b": NodeReport(new_networks=["lan"])}
    cluster.preflight_inspect = lambda node, version: reports[node.name]
    with contextlib.suppress(Refused):
        move(cluster)
    assert ("b" in cluster.running) == can_move


def test_an_app_that_does_not_start_again_keeps_no_other_down():
    cluster = deployed()
    cluster.faults = {Call("b", "release_receive"): ERROR, Call("a", "control_await_ready"): ERROR}
    with pytest.raises(Failure):
        move(cluster)
    assert cluster.running == {"a": {"client"}}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failure_at_any_call_returns_all_and_the_same_command_finishes_the_move(fault):
    for cluster in failing_runs(deployed, move, fault):
        assert cluster.error
        if fault in (ERROR, LOST_ANSWER):
            assert cluster.running == {cluster.placement.holder("client"): APPS}
        cluster.repair()
        move(cluster)
        assert_all_on(cluster, "b")
        assert_no_write_lost(cluster, "b", may_be_kept=fault != INTERRUPT)


@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("client", "a"),
        pytest.param("mosquitto", "a", marks=pytest.mark.long),
        pytest.param("mosquitto", "b", marks=pytest.mark.long),
        pytest.param("client", "m", marks=pytest.mark.long),
    ],
)
def test_after_an_interruption_and_a_boot_of_the_source_any_member_takes_all_anywhere(name, target):
    for cluster in failing_runs(deployed, move, INTERRUPT):
        cluster.repair()
        cluster.boot("a")
        move(cluster, target, name)
        move(cluster, target, name)  # as `status` advises for a former copy
        assert_all_on(cluster, target)
        assert_no_write_lost(cluster, target)


def test_a_rollback_that_is_interrupted_anywhere_can_be_finished():
    def failing():
        cluster = deployed()
        cluster.faults[Call("b", "control_await_ready", 1)] = ERROR
        return cluster

    def attempt(cluster):
        with contextlib.suppress(Failure):
            move(cluster)

    for cluster in failing_runs(failing, attempt, INTERRUPT):
        cluster.repair()
        cluster.boot("a")
        move(cluster, "a")
        assert_all_on(cluster, "a")
        assert_no_write_lost(cluster, "a", may_be_kept=True)


def test_a_group_returns_from_a_dead_target():
    cluster = deployed()
    cluster.faults[Call("b", "control_await_ready")] = INTERRUPT
    with pytest.raises(Interrupted):
        move(cluster)
    cluster.cut_power("b")
    cluster.on["b"].running.clear()
    move(cluster, "a")
    assert cluster.running == {"a": APPS}


def test_an_app_whose_source_has_set_it_aside_is_not_said_to_return_from_a_dead_target():
    cluster = deployed()
    cluster.faults[Call("a", "departure_finish", 1)] = INTERRUPT
    with pytest.raises(Interrupted):
        move(cluster)
    cluster.cut_power("b")
    [leaving] = cluster.on["a"].leaving
    [gone] = APPS - {leaving}
    with pytest.raises(Refused, match=gone):
        move_plan.prepare(cluster, gone, "a", TIMEOUT)
    notes = move_plan.prepare(cluster, leaving, "a", TIMEOUT).notes
    assert any(note.startswith("warning") and gone in note for note in notes)
