"""`rpiomega volume move`: which node has the volume, what hinders its move, how an interrupted one goes on."""

import dataclasses
import json
import subprocess

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.core.polling import until
from omega.services.view import Service, View
from omega.services.volume import marks as volume_marks
from omega.services.volume import plan as volume_plan
from omega.services.volume.marks import READY, STOPPED, Mark
from omega.swarm.api import Node, SwarmError
from omega.swarm.stack.declared import Declared
from rpiomega.actions.volume import run as volumes
from rpiomega.actions.volume.plan import Wanted, problems, source_of
from rpiomega.commands import cli
from rpiomega.errors import BadInput, NodeError
from rpiomega.node import schema
from rpiomega.node.steps.volume import VolumeLook
from rpiomega.node.volume.place import Volume
from rpiomega.remote import reach
from rpiomega.remote.session import Session

MB = 1_000_000
PIN = "node.labels.rpiomega.volume.data==here"
NONE = {"exists": False, "data": False, "copy": "", "free": 900 * MB}
HERE = {"exists": True, "data": True, "copy": "", "used": False, "bytes": 500 * MB, "plain": [], "staged": 0}
HERE |= {"driver": "local", "options": {}, "labels": {}, "free": 100 * MB}
PLAN = {"moves": ["db"], "refused": {}, "arrived": False, "folders": [], "images": []}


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
    return View(known, nodes, made)


def planned(*services, names=("data",), declared=None):
    now = view(*services)
    return volume_plan.plan(now, names, now.nodes["id-a"], now.nodes["id-b"], declared or {})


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
    assert ([one.after for one in found.moves], found.refused, found.arrived) == ([after], {}, False)


def test_a_constraint_that_a_maintenance_has_left_is_taken_out():
    """As `docker service rollback` leaves it: nobody could end that maintenance."""
    found = planned(("db", "a", ["node.hostname==a", "node.labels.rpiomega.maintenance==id-c"], ["data"], {}))
    assert ([one.after for one in found.moves], found.refused) == ([("node.hostname==b",)], {})


@pytest.mark.parametrize(
    ("node", "constraints", "names", "more", "why"),
    [
        ("a", ["node.labels.disk==ssd"], ["data"], {}, "does not meet its constraint"),
        ("c", [], ["data"], {}, "runs on c"),
        ("a", [], ["data", "more"], {}, "volume more would stay behind"),
        ("a", [], ["data"], {"Mode": {"Global": {}}}, "global"),
        ("a", ["node.labels.rpiomega.maintenance==id-a"], ["data"], {}, "in maintenance"),
        ("a", [], ["data"], {"Labels": {"rpiomega.backup.stopped": "{}"}}, "stopped for a backup"),
    ],
)
def test_what_cannot_move_is_named(node, constraints, names, more, why):
    assert why in planned(("db", node, constraints, names, more)).refused["db"]


def test_a_service_of_the_sites_stacks_moves_as_its_file_says():
    service = ("db", "a", ["node.hostname==a"], ["data"], {})

    def refused(*constraints, lines=()):
        return planned(service, declared={"db": Declared("web.yml", constraints, lines)}).refused.get("db", "")

    assert refused() == ""
    said = refused("node.hostname==a", lines=[("web.yml:7", "- node.hostname==a")])
    assert "for service db in web.yml:7, change `node.hostname==a` to `node.hostname == b`" in said
    said = refused("node.hostname==a", lines=[("web.yml:5", "- node.hostname==a"), ("web.yml:7", "- ${DB_NODE}")])
    assert "in web.yml, change" in said, "line 5 may be another service's, whose volume stays"
    assert refused("node.hostname == b") == ""


def test_a_service_that_runs_on_the_new_node_has_arrived():
    assert planned(("db", "b", ["node.hostname==b"], ["data"], {})).arrived


MARK = Mark(("data",), 7, 2, 0.0, ("node.hostname==a",), ("node.hostname==b",))
SPEC = {
    "Name": "db",
    "Labels": {"own": "x"},
    "Mode": {"Replicated": {"Replicas": 2}},
    "TaskTemplate": {"Placement": {}},
}


def test_a_service_gets_back_what_it_had():
    at_rest = volume_marks.stopped(MARK)(SPEC)
    assert at_rest["Mode"] == {"Replicated": {"Replicas": 0}}
    assert volume_marks.mark_of(at_rest) == MARK
    back = volume_marks.started(MARK, MARK.before)(at_rest)
    assert back == {**SPEC, "TaskTemplate": {"Placement": {"Constraints": ["node.hostname==a"]}}}


def test_who_is_second_changes_nothing():
    at_rest = volume_marks.stopped(MARK)(SPEC)
    other = dataclasses.replace(MARK, run=8)
    by_owner = {**at_rest, "Mode": {"Replicated": {"Replicas": 1}}}
    for change, spec in (
        (volume_marks.started(other, ()), at_rest),
        (volume_marks.turned(other, READY), at_rest),
        (volume_marks.turned(MARK, READY), by_owner),
        (volume_marks.started(MARK, ()), SPEC),
    ):
        with pytest.raises(SwarmError, match="somebody else"):
            change(spec)


def test_services_go_on_only_if_all_were_ready():
    ready = dataclasses.replace(MARK, state=READY)
    assert volume_marks.forward([ready, ready])
    assert not volume_marks.forward([ready, dataclasses.replace(MARK, state=STOPPED)])


def looks(**nodes):
    return {node: {"data": Volume(**look)} for node, look in nodes.items()}


@pytest.mark.parametrize(
    ("nodes", "given", "found"),
    [
        ({"a": HERE, "b": NONE}, "", "a"),
        ({"a": {**HERE, "data": False}, "b": NONE}, "", "a"),
        ({"a": {**HERE, "data": False}, "b": {**HERE, "data": False, "mounted": True}}, "", "b"),
        ({"a": HERE, "b": {**HERE, "copy": "a"}}, "", "a"),
        ({"a": {**HERE, "data": False}, "b": {**HERE, "copy": "a"}}, "", "b"),
        ({"a": HERE, "c": HERE, "b": NONE}, "c", "c"),
    ],
)
def test_the_node_of_the_volume_is_found(nodes, given, found):
    assert source_of("data", Wanted(("data",), "b", given), looks(**nodes)) == found


@pytest.mark.parametrize(
    ("nodes", "given", "why"),
    [
        ({"a": NONE, "b": NONE}, "", "no node has"),
        ({"a": HERE, "b": HERE}, "", "--from a"),
        ({"a": HERE, "b": NONE}, "b", "b has no data"),
        ({"a": HERE, "c": {**HERE, "copy": "a"}, "b": NONE}, "", "on its way to c"),
        ({"b": {**HERE, "copy": "silent"}}, "", "silent does not answer"),
    ],
)
def test_a_node_is_not_guessed(nodes, given, why):
    with pytest.raises(BadInput) as error:
        source_of("data", Wanted(("data",), "b", given), looks(**nodes), {"silent"})
    assert why in str(error.value)


@pytest.mark.parametrize(
    ("here", "there", "plan", "why"),
    [
        ({}, {}, {}, ""),
        ({}, {"free": 599 * MB}, {}, "free"),
        ({}, {"free": 100 * MB, **HERE, "data": False, "staged": 500 * MB}, {}, ""),
        ({}, HERE, {}, "data of its own"),
        ({}, {**HERE, "copy": "a"}, {}, ""),
        ({}, {**HERE, "copy": "a", "used": True}, {}, "data of its own"),
        ({}, {**HERE, "copy": "a", "used": True}, {"arrived": True}, ""),
        ({"options": {"type": "nfs"}}, {}, {}, "not in Docker's own folder"),
        ({"plain": ["shell"]}, {}, {}, "no service started shell"),
        ({}, {}, {"refused": {"db": "it is global"}}, "db: it is global"),
    ],
)
def test_what_hinders_a_move_is_said_before_anything_changes(here, there, plan, why):
    found = looks(a={**HERE, **here}, b={**NONE, **there})
    said = "; ".join(problems(Wanted(("data",), "b"), "a", found, {**PLAN, **plan}))
    assert why in said and bool(said) == bool(why), said


def test_consuls_own_volume_stays_where_it_is():
    look = {node: {"rpiomega-consul": Volume(**HERE)} for node in "ab"}
    with pytest.raises(BadInput, match="own Consul agent"):
        source_of("rpiomega-consul", Wanted(("rpiomega-consul",), "b", "a"), look)


def test_who_waited_for_another_run_does_not_copy_what_that_one_has_moved(monkeypatch):
    class Orders:
        def __init__(self, *_, **__):
            pass

        def wait(self, answer, timeout):
            return {**PLAN, "arrived": True}

        def close(self):
            return True

    monkeypatch.setattr(volumes, "Orders", Orders)
    monkeypatch.setattr(volumes.Move, "_remote", lambda self, name: None)
    manager = "b"
    move = volumes.Move(Session(), Wanted(("data",), "b"), "a", looks(a=HERE, b=NONE), {})
    with pytest.raises(NodeError, match="another run has moved"):
        move.run(manager)


GIVES_UP = """
echo '{"event": "plan", "moves": ["db"], "arrived": false, "images": []}'
read order
for event in stopped back failed; do
    echo "{\\"event\\": \\"$event\\", \\"cause\\": \\"not copied within 60 s; give a longer --pause\\"}"
done
"""


def test_the_services_own_changes_after_the_pause_are_blamed_on_no_other_program(monkeypatch):
    """The managers start the services again after --pause: then the sender sees files that change."""

    class Remote:
        def as_root(self, script):
            return script

        def start(self, script):
            pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
            return subprocess.Popen(["sh", "-c", GIVES_UP], **pipes)

        def ended(self, process):
            pass

    class Orders(volumes.Orders):
        def give(self, order, answer):
            event = super().give(order, answer)
            until(lambda: not self._events.empty(), 60)
            return event

    def copied(self, name, reads, writes, quiet):
        if quiet:
            raise NodeError("log changes, although its services are stopped", "end the program that writes to it")
        return 1.0

    monkeypatch.setattr(volumes, "Orders", Orders)
    monkeypatch.setattr(volumes.Move, "_remote", lambda self, name: Remote())
    monkeypatch.setattr(volumes.Move, "_peers", lambda self, *_: (None, None))
    monkeypatch.setattr(volumes.Move, "_pass", copied)
    manager = "b"
    move = volumes.Move(Session(), Wanted(("data",), "b"), "a", looks(a=HERE, b=NONE), {"services": ["db"]})
    with pytest.raises(NodeError, match="give a longer --pause"):
        move.run(manager)


@pytest.mark.parametrize(("late", "kept"), [("", ""), ("service db does not run on b", "data.moved")])
def test_the_old_data_is_deleted_only_once_the_services_run(late, kept, monkeypatch):
    done = []
    monkeypatch.setattr(volumes, "change", lambda *arguments: done.append(arguments[-2:]) or "data.moved")
    result = {"late": late, "volumes": {"data": {}}}
    wanted = Wanted(("data",), "b", delete_old=True)
    volumes.Move(Session(), wanted, "a", {}, result)._retire("data")
    assert result["volumes"]["data"]["kept"] == kept
    assert (("delete", "data.moved") in done) == (not late)


SITE = "rpiomega:\n  cluster: omega\n  nodes:\n    a: {address: 192.168.1.10, roles: [master, manager]}\n"
SITE += "    b: {address: 192.168.1.11}\n"


@pytest.fixture
def command(tmp_path, monkeypatch):
    """command(arguments): its result; a has the volume `data`, and no node is changed."""
    (tmp_path / "site.sls").write_text(SITE)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    class Board:
        def __init__(self, name):
            self.name = name

        def connect(self, wait):
            pass

    def volumes_of(node, step):
        assert fake.dry_runs[-1]
        return dict.fromkeys(step.names, schema.decode(Volume, HERE if node.remote.name == "a" else NONE, "volume"))

    monkeypatch.setattr(reach, "board", lambda pool, site, node, *_: Board(node.name))
    fake = FakeNode({VolumeLook: volumes_of, "swarm.is_manager": True, "swarm.volume_plan": PLAN}).install(monkeypatch)
    return lambda *words: CliRunner().invoke(cli.main, ["volume", "move", *words, "--site", str(tmp_path / "site.sls")])


def test_a_dry_run_says_what_would_be_done(command):
    done = command("data", "--to", "b", "--dry-run", "--json")
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout) == {"to": "b", "from": "a", "services": ["db"], "volumes": {"data": {}}}
    assert "stopped while the last changes are copied: db" in done.stderr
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
