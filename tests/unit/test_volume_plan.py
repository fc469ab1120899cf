"""`rpiomega volume move`: which node has the volume, what hinders its move, how an interrupted one goes on."""

import dataclasses
import json
import threading
import types

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.core import job, schema
from omega.services.view import Service, SwarmView
from omega.services.volume import markers
from omega.services.volume import move as manager_side
from omega.services.volume import plan as volume_plan
from omega.services.volume.markers import READY, STOPPED, MoveMarker
from omega.swarm.api import Node, SwarmError
from rpiomega.actions.volume import run as volumes
from rpiomega.actions.volume.manager_job import ManagerJob
from rpiomega.actions.volume.plan import MoveRequest, check_move, find_source
from rpiomega.commands import cli
from rpiomega.errors import BadInput, CallError, NodeError, Refused
from rpiomega.node.board import Board
from rpiomega.node.steps.call import Signal
from rpiomega.node.steps.services import IsManager
from rpiomega.node.steps.volume import ChangeVolume, InspectVolumes, InstallRsync, PrepareTarget
from rpiomega.node.volume.local import VolumeState
from rpiomega.remote import reach

MB = 1_000_000
PIN = "node.labels.rpiomega.volume.data==here"
NONE = {"exists": False, "has_data": False, "copied_from": "", "free": 900 * MB}
HERE = {
    "exists": True,
    "has_data": True,
    "copied_from": "",
    "modified": False,
    "size": 500 * MB,
    "standalone": [],
    "staged": 0,
}
HERE |= {"driver": "local", "options": {}, "labels": {}, "free": 100 * MB}
PLAN = {"moves": ["db"], "refused": {}, "on_target": False, "bind_mounts": [], "images": [], "labels": {"data": {}}}


def raw(name, **labels):
    """A node as the engine describes it."""
    description = {"Hostname": name, "Platform": {}, "Resources": {}}
    spec = {"Role": "worker", "Availability": "active", "Labels": labels}
    return {"ID": f"id-{name}", "Description": description, "Spec": spec, "Status": {"State": "ready"}}


def view(*services):
    """The swarm of a, b and c; services are (name, node, constraints, mounts, other keys of the spec)."""
    nodes = {
        item["ID"]: item for item in (raw("a", **{"disk": "ssd", "rpiomega.maintenance": "id-a"}), raw("b"), raw("c"))
    }
    known = {one: Node.of(item) for one, item in nodes.items()}
    made = {}
    for name, node, constraints, names, more in services:
        mounts = [{"Type": "volume", "Source": one, "Target": f"/{one}"} for one in names]
        template = {"ContainerSpec": {"Image": "x", "Mounts": mounts}, "Placement": {"Constraints": constraints}}
        spec = {"Name": name, "Mode": {"Replicated": {"Replicas": 1}}, "Labels": {}, "TaskTemplate": template, **more}
        task = {"DesiredState": "running", "NodeID": f"id-{node}", "Status": {"State": "running"}}
        made[name] = Service({"ID": name, "Spec": spec}, [task], known)
    return SwarmView(known, nodes, made)


def planned(*services, names=("data",)):
    now = view(*services)
    return volume_plan.plan_move(now, names, now.nodes["id-a"], now.nodes["id-b"], ["shop"])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["node.hostname == a"], ("node.hostname==b",)),
        (["node.id==id-a", "node.role==worker"], ("node.id==id-b", "node.role==worker")),
        (["node.hostname!=c"], ("node.hostname!=c", PIN)),
        ([], (PIN,)),
        ([PIN], (PIN,)),
    ],
)
def test_a_service_is_bound_to_the_new_node(before, after):
    found = planned(("db", "a", before, ["data"], {}), ("web", "c", [], ["other"], {}))
    assert ([one.target_constraints for one in found.moves], found.refused, found.on_target) == ([after], {}, False)


def test_a_constraint_that_a_maintenance_has_left_is_taken_out():
    """As `docker service rollback` leaves it: nobody could end that maintenance."""
    found = planned(("db", "a", ["node.hostname==a", "node.labels.rpiomega.maintenance==id-c"], ["data"], {}))
    assert ([one.target_constraints for one in found.moves], found.refused) == ([("node.hostname==b",)], {})


@pytest.mark.parametrize(
    ("node", "constraints", "names", "more", "why"),
    [
        ("a", ["node.labels.disk==ssd"], ["data"], {}, "node.labels.disk==ssd"),
        ("c", [], ["data"], {}, "runs on c"),
        ("a", [], ["data", "more"], {}, "volume more would stay behind"),
        ("a", [], ["data"], {"Mode": {"Global": {}}}, "global"),
        ("a", ["node.labels.rpiomega.maintenance==id-a"], ["data"], {}, "in maintenance"),
    ],
)
def test_what_cannot_move_is_named(node, constraints, names, more, why):
    assert why in planned(("db", node, constraints, names, more)).refused["db"]


@pytest.mark.parametrize(
    ("stack", "constraint", "refused"),
    [
        ("shop", "node.hostname == a", True),
        ("shop", "node.id==id-a", True),
        ("shop", PIN, False),
        ("deployed-by-hand", "node.hostname == a", False),
    ],
)
def test_a_service_that_the_next_apply_would_move_back_is_refused(stack, constraint, refused):
    plan = planned(("db", "a", [constraint], ["data"], {"Labels": {"com.docker.stack.namespace": stack}}))
    assert bool(plan.refused) == refused


def test_the_labels_of_the_new_volume_come_from_the_services_and_not_from_the_source_node(monkeypatch):
    swarm = view(("db", "a", [], ["data"], {}))
    swarm.services["db"].template["ContainerSpec"]["Mounts"][0]["VolumeOptions"] = {"Labels": {"tier": "gold"}}
    plan = volume_plan.plan_move(swarm, ["data"], swarm.nodes["id-a"], swarm.nodes["id-b"], []).to_json()
    node = FakeNode({InstallRsync: None, PrepareTarget: []})
    forged = facts(a={**HERE, "labels": {"rpiomega.backup": "no"}}, b=NONE)
    monkeypatch.setattr(volumes, "connect", lambda session, name: node)
    volumes.Transfer(None, MoveRequest(("data",), "b", "a"), forged, {})._prepare(plan)
    assert node.sent[-1].labels == {"data": {"tier": "gold"}}


def test_a_service_that_runs_on_the_new_node_has_arrived():
    assert planned(("db", "b", ["node.hostname==b"], ["data"], {})).on_target


MARK = MoveMarker(("data",), 7, 2, 0.0, ("node.hostname==a",), ("node.hostname==b",))
SPEC = {
    "Name": "db",
    "Labels": {"own": "x"},
    "Mode": {"Replicated": {"Replicas": 2}},
    "TaskTemplate": {"Placement": {}},
}


def test_a_service_gets_back_what_it_had():
    at_rest = markers.stop(MARK)(SPEC)
    assert at_rest["Mode"] == {"Replicated": {"Replicas": 0}}
    assert markers.read(at_rest) == MARK
    back = markers.start(MARK, MARK.source_constraints)(at_rest)
    assert back == {**SPEC, "TaskTemplate": {"Placement": {"Constraints": ["node.hostname==a"]}}}


def test_who_is_second_changes_nothing():
    at_rest = markers.stop(MARK)(SPEC)
    other = dataclasses.replace(MARK, fence=8)
    by_owner = {**at_rest, "Mode": {"Replicated": {"Replicas": 1}}}
    for change, spec in (
        (markers.start(other, ()), at_rest),
        (markers.set_state(other, READY), at_rest),
        (markers.set_state(MARK, READY), by_owner),
        (markers.start(MARK, ()), SPEC),
    ):
        with pytest.raises(SwarmError):
            change(spec)


def test_services_go_on_only_if_all_were_ready():
    ready = dataclasses.replace(MARK, state=READY)
    assert markers.is_committed([ready, ready])
    assert not markers.is_committed([ready, dataclasses.replace(MARK, state=STOPPED)])


def facts(**nodes):
    return {node: {"data": VolumeState(**look)} for node, look in nodes.items()}


@pytest.mark.parametrize(
    ("nodes", "given", "found"),
    [
        ({"a": HERE, "b": NONE}, "", "a"),
        ({"a": {**HERE, "has_data": False}, "b": NONE}, "", "a"),
        ({"a": {**HERE, "has_data": False}, "b": {**HERE, "has_data": False, "mounted": True}}, "", "b"),
        ({"a": HERE, "b": {**HERE, "copied_from": "a"}}, "", "a"),
        ({"a": {**HERE, "has_data": False}, "b": {**HERE, "copied_from": "a"}}, "", "b"),
        ({"a": HERE, "c": HERE, "b": NONE}, "c", "c"),
    ],
)
def test_the_node_of_the_volume_is_found(nodes, given, found):
    assert find_source("data", MoveRequest(("data",), "b", given), facts(**nodes)) == found


@pytest.mark.parametrize(
    ("nodes", "given", "why"),
    [
        ({"a": NONE, "b": NONE}, "", "no node has"),
        ({"a": HERE, "b": HERE}, "", "--from a"),
        ({"a": HERE, "b": NONE}, "b", "b has no data"),
        ({"a": HERE, "c": {**HERE, "copied_from": "a"}, "b": NONE}, "", "--to c"),
        ({"b": {**HERE, "copied_from": "silent"}}, "", "rpiomega doctor silent"),
    ],
)
def test_a_node_is_not_guessed(nodes, given, why):
    with pytest.raises(BadInput) as error:
        find_source("data", MoveRequest(("data",), "b", given), facts(**nodes), {"silent"})
    assert why in str(error.value)


@pytest.mark.parametrize(
    ("here", "there", "plan", "why"),
    [
        ({}, {}, {}, ""),
        ({}, {"free": 599 * MB}, {}, "space"),
        ({}, {"free": 100 * MB, **HERE, "has_data": False, "staged": 500 * MB}, {}, ""),
        ({}, HERE, {}, "target_data"),
        ({}, {**HERE, "copied_from": "a"}, {}, ""),
        ({}, {**HERE, "copied_from": "a", "modified": True}, {}, "target_data"),
        ({}, {**HERE, "copied_from": "a", "modified": True}, {"on_target": True}, ""),
        ({"options": {"type": "nfs"}}, {}, {}, "driver"),
        ({}, {**HERE, "has_data": False, "options": {"device": "/etc"}}, {}, "driver"),
        ({"standalone": ["shell"]}, {}, {}, "in_use"),
        ({}, {}, {"refused": {"db": "it is global"}}, "service"),
    ],
)
def test_what_hinders_a_move_is_said_before_anything_changes(here, there, plan, why):
    found = facts(a={**HERE, **here}, b={**NONE, **there})
    try:
        check_move(MoveRequest(("data",), "b", "a"), found, {**PLAN, **plan})
    except Refused as refused:
        assert refused.kind == why
    else:
        assert not why


def test_consuls_own_volume_stays_where_it_is():
    look = {node: {"rpiomega-consul": VolumeState(**HERE)} for node in "ab"}
    with pytest.raises(BadInput):
        find_source("rpiomega-consul", MoveRequest(("rpiomega-consul",), "b", "a"), look)


def transfer(session=None, result=None):
    request = MoveRequest(("data",), "b", "a")
    return volumes.Transfer(session, request, facts(a=HERE, b=NONE), result or {})


def test_a_run_that_waited_for_the_lock_does_not_copy_what_another_run_has_moved():
    manager = types.SimpleNamespace(wait_for=lambda stage: {"plan": {**PLAN, "on_target": True}})
    with pytest.raises(Refused) as refused:
        transfer().run(manager, was_on_target=False)
    assert refused.value.kind == "concurrent"


def test_a_rollback_is_reported_instead_of_the_file_changes_that_it_causes(monkeypatch):
    """After --pause the manager restarts the services, and the sender sees their writes."""
    stop, rolling_back = threading.Event(), threading.Event()

    def manager(node, arguments):
        node.on_event({"event": "progress", "what": "planned", "job": "1", "plan": PLAN})
        stop.wait(30)
        for stage in ("stopped", "rolling_back"):
            node.on_event({"event": "progress", "what": stage, "job": "1"})
        rolling_back.set()
        return CallError("refused", "too slow", "increase --pause")

    def copy(self, name, verify=False, final=False):
        if final:
            rolling_back.wait(30)
            raise NodeError("log has changed")
        return 1.0

    fake = FakeNode({"swarm.volume_move": manager, Signal: lambda node, step: stop.set()}).install(monkeypatch)
    monkeypatch.setattr(volumes.Transfer, "_prepare", lambda self, plan: None)
    monkeypatch.setattr(volumes.Transfer, "copy", copy)
    with pytest.raises(CallError) as failed:
        transfer(types.SimpleNamespace(say=print)).run(ManagerJob("m", None, {}), was_on_target=False)
    assert failed.value.kind == "refused"
    assert Signal("1", "start") not in fake.sent


def test_the_manager_gives_up_when_the_heartbeat_stops(monkeypatch, tmp_path):
    folder = tmp_path / "run/rpiomega/jobs/1"
    folder.mkdir(parents=True)
    monkeypatch.setenv(job.FOLDER_VARIABLE, str(folder))
    clock = types.SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(manager_side, "time", clock)
    workstation = manager_side.Workstation()

    clock.monotonic = lambda: 1000
    for name in ("heartbeat", "stop"):
        Signal("1", name).on(Board(str(tmp_path))).apply()
    workstation.check()
    assert workstation.wait_for("stop")

    clock.monotonic = lambda: 1001 + manager_side.HEARTBEAT_TIMEOUT
    with pytest.raises(manager_side.Disconnected):
        workstation.wait_for("start")


def test_the_source_volume_is_retired_before_the_copy_becomes_valid(monkeypatch):
    node, result = FakeNode({ChangeVolume: "data.moved"}), {"volumes": {"data": {}}}
    monkeypatch.setattr(volumes, "connect", lambda session, name: node)
    transfer(types.SimpleNamespace(say=print), result)._retire_source("data")
    assert result["volumes"]["data"]["kept"] == "data.moved"
    assert node.sent == [ChangeVolume("retire", "data"), ChangeVolume("finalize", "data")]


SITE = "rpiomega:\n  cluster: omega\n  nodes:\n    a: {address: 192.168.1.10, roles: [master, manager]}\n"
SITE += "    b: {address: 192.168.1.11}\n"


@pytest.fixture
def command(tmp_path, monkeypatch):
    """command(arguments): its result; a has the volume `data`, and no node is changed."""
    (tmp_path / "site.sls").write_text(SITE)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    class Connection:
        def __init__(self, name):
            self.name = name

        def connect(self, wait):
            pass

    def volumes_of(node, step):
        assert fake.dry_runs[-1]
        return dict.fromkeys(
            step.names, schema.decode(VolumeState, HERE if node.remote.name == "a" else NONE, "volume")
        )

    monkeypatch.setattr(reach, "board", lambda pool, site, node, *_: Connection(node.name))
    fake = FakeNode({InspectVolumes: volumes_of, IsManager: True, "swarm.volume_plan": PLAN}).install(monkeypatch)
    return lambda *words: CliRunner().invoke(cli.main, ["volume", "move", *words, "--site", str(tmp_path / "site.sls")])


def test_a_dry_run_says_what_would_be_done(command):
    done = command("data", "--to", "b", "--dry-run", "--json")
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout) == {"to": "b", "from": "a", "services": ["db"], "volumes": {"data": {}}}
    assert "nothing to do" in command("data", "--to", "a", "--yes").output


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("data",),
        ("data", "--to", "x", "--yes"),
        ("data", "--to", "b"),  # nobody can be asked here
        ("../etc", "--to", "b", "--yes"),
        ("data", "--to", "b", "--from", "b", "--yes"),
        ("data", "--to", "b", "--from", "x", "--yes"),
    ],
)
def test_bad_input_is_refused(command, words):
    assert command(*words).exit_code == 2
