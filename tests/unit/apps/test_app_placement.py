"""Which node gets an app, and how the node labels record that."""

from dataclasses import replace

import pytest
from simulated_apps import APP, record_of, version_of

from omega.apps.model import memory, naming
from omega.apps.model.memory import MemoryDemand
from omega.apps.run import placement
from omega.apps.run.docker_api import AppError
from omega.apps.run.placement import NodeDetails, Placement, SwarmListing
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import AUTO
from omega.plans.cluster import SiteFacts
from omega.plans.deploy import best_node, candidate_nodes
from omega.system import dockerd
from omega.system.errors import Refused
from omega.system.service_data import HERE, MISSING

ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "worker": "192.0.2.3", "cloud": "192.0.2.4"}
SITE = SiteFacts(ADDRESSES, managers=["a", "b"], remote=["cloud"])
LABEL = naming.label_of(APP)


def swarm(**changes):
    """Return a swarm in which a runs the app blog. `changes`: {node: fields of its NodeDetails}."""
    nodes = {}
    for name, address in ADDRESSES.items():
        nodes[f"id-{name}"] = replace(NodeDetails(address, down=False, data={}), **changes.get(name, {}))
    return Placement(ADDRESSES, SwarmListing(nodes, {"blog": ["id-a", "a-former-node"]}))


def candidates(requested="", replicate="", **changes):
    return candidate_nodes(SITE, swarm(**changes), version_of(replicate=replicate), requested)


@pytest.mark.parametrize(
    ("facts", "nodes"),
    [
        ({}, ["a", "b", "worker"]),
        ({"a": {"down": True}, "b": {"drained": True}}, ["worker"]),
        ({"replicate": AUTO}, ["a", "b"]),
        ({"requested": "cloud"}, ["cloud"]),
        ({"requested": "b", "b": {"data": {LABEL: HERE}}}, ["b"]),
        ({"a": {"data": {LABEL: MISSING}, "down": True}, "b": {"data": {LABEL: HERE}}}, ["b"]),
    ],
)
def test_the_candidates_of_an_app(facts, nodes):
    assert candidates(**facts) == nodes


@pytest.mark.parametrize(
    "facts",
    [
        {"b": {"data": {LABEL: MISSING}}},
        {"b": {"data": {LABEL: HERE}, "down": True}},
        {"b": {"data": {LABEL: HERE}}, "requested": "a"},
    ],
)
def test_an_app_is_not_deployed_away_from_its_data(facts):
    with pytest.raises(Refused):
        candidates(**facts)


def choose(reports):
    return best_node(
        SITE, swarm(), {name: NodeReport(**reports.get(name, {})) for name in ("worker", "b", "a")}, MemoryDemand(0)
    )


@pytest.mark.parametrize(
    ("reports", "node"),
    [
        ({}, "b"),
        ({"worker": {"free": 2**32}}, "worker"),
        ({"worker": {"free": 2**20}}, "b"),
        ({"b": {"problems": ["port in use"]}}, "worker"),
        ({"a": {"found": ["/dev/ttyUSB0"]}}, "a"),
        ({"a": {"has_data": True, "problems": ["port in use"]}, "b": {"found": ["/mnt"]}}, "a"),
    ],
)
def test_an_app_goes_to_its_data_then_to_its_devices_then_where_there_is_room(reports, node):
    assert choose(reports) == node


@pytest.mark.parametrize(
    "reports",
    [
        {"a": {"has_data": True}, "b": {"has_data": True}},
        {"a": {"has_data": True}, "b": {"has_data": True, "found": ["/mnt"]}},
        {"worker": {"has_data": True}},
        {"worker": {"found": ["/mnt"]}},
    ],
)
def test_the_owner_chooses_between_two_copies_and_confirms_the_claim_of_a_worker(reports):
    with pytest.raises(Refused):
        choose(reports)


def test_a_worker_that_is_the_only_candidate_gets_the_app():
    assert best_node(SITE, swarm(), {"worker": NodeReport(has_data=True)}, MemoryDemand(0)) == "worker"


MIB = 2**20
ZERO, PI_3, PI_4, PI_5 = 416, 906, 3790, 8050  # MiB


def place(sizes, needs):
    """Deploy apps that need so many MiB, one after the other, on {node: its MiB}. Return their nodes."""
    current = Placement(ADDRESSES, SwarmListing(swarm().swarm.nodes, {}))
    reports = {name: NodeReport(memory=size * MIB) for name, size in sizes.items()}
    records = {}
    for number, need in enumerate(needs):
        version = version_of()
        version.services["web"]["mem_limit"] = str(need * MIB)
        node = best_node(SITE, current, reports, MemoryDemand.of(version, current, records))
        records[f"app{number}"] = record_of(version, node=node)
        current.swarm.supervisors[f"app{number}"] = [f"id-{node}"]
    return [record.node for record in records.values()]


@pytest.mark.parametrize(
    ("sizes", "needs", "nodes"),
    [
        ({"a": PI_5, "worker": ZERO}, [1024, 1024, 0, 64], "a a a worker"),
        ({"a": PI_3, "worker": PI_5}, [1024, 1024, 256], "worker worker a"),
        ({"a": PI_4, "b": PI_5}, [256, 256], "b a"),
        ({"a": PI_4, "b": PI_4}, [3000, 64, 64, 1024], "a b a b"),
        ({"a": PI_4, "b": PI_4}, [3000, 1024, 1024], "a b b"),
        ({"a": ZERO, "b": PI_3}, [1024, 1024], "b b"),
        ({"a": PI_3, "b": PI_3 + 9}, [1024, 1024], "a b"),
    ],
)
def test_apps_spread_over_the_nodes_that_have_the_memory(sizes, needs, nodes):
    assert place(sizes, needs) == nodes.split()


def test_a_worker_that_claims_endless_memory_gets_only_its_share():
    assert place({"a": PI_4, "b": PI_4, "worker": 2**30}, [1024] * 30).count("worker") == 10


@pytest.mark.parametrize(
    ("settings", "need"),
    [
        ({"mem_limit": "-1"}, memory.PER_SERVICE),
        ({"mem_limit": "9", "mem_reservation": "5"}, 5),
        ({"deploy": {"replicas": 2, "resources": {"limits": {"memory": "9"}}}}, 18),
        ({"deploy": {"resources": {"limits": {"memory": "9"}, "reservations": {"memory": "5"}}}}, 5),
    ],
)
def test_a_service_needs_its_reservation_or_else_its_limit(settings, need):
    version = version_of()
    version.services["web"].update(settings)
    assert memory.needed_by(version) == need


def test_the_owner_is_warned_if_the_other_apps_leave_too_little_memory():
    demand = MemoryDemand(1024 * MIB, {"a": 3000 * MIB})
    assert demand.warnings("a", PI_4 * MIB)
    assert not demand.warnings("b", PI_4 * MIB)


def api_node(name, labels, state="ready", **spec):
    status = {"State": state, "Addr": ADDRESSES[name]}
    return {"ID": name, "Version": {"Index": 1}, "Spec": {"Labels": labels, **spec}, "Status": status}


def test_a_manager_lists_the_nodes_apps_and_stacks(monkeypatch):
    manager = api_node("a", {LABEL: HERE, "room": "attic"}) | {"ManagerStatus": {"Addr": "192.0.2.9:2377"}}
    answers = {
        "/nodes": [manager, api_node("b", None, "down", Availability="drain")],
        "/tasks": [{"ServiceID": "1", "NodeID": "a"}, {"ServiceID": "1"}, {"ServiceID": "2", "NodeID": "b"}],
        "/services": [
            {"ID": "1", "Spec": {"Labels": {naming.SUPERVISOR_LABEL: APP, dockerd.STACK_NAME: APP}}},
            {"ID": "2", "Spec": {"Labels": {dockerd.STACK_NAME: "blog"}}},
        ],
    }
    monkeypatch.setattr(placement, "engine", lambda method, path: answers[path])
    nodes = {"a": NodeDetails("192.0.2.9", False, {LABEL: HERE}), "b": NodeDetails(ADDRESSES["b"], True, {}, True)}
    assert placement.read() == SwarmListing(nodes, {APP: ["a"]}, ["blog"])


def test_a_label_moves_despite_a_conflict_and_is_never_on_two_nodes(monkeypatch):
    labels = {"a": {}, "b": {LABEL: HERE, "room": "attic"}}
    conflicts = [AppError("engine", "update out of sequence")]

    def engine(method, path, spec=None):
        if method == "GET":
            return [api_node(name, own) for name, own in labels.items()]
        if conflicts:
            raise conflicts.pop()
        labels[path.split("/")[2]] = spec["Labels"]
        assert LABEL not in labels["a"].keys() & labels["b"].keys()
        return None

    monkeypatch.setattr(placement, "engine", engine)
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    placement.move_label(LABEL, "a")
    assert labels == {"a": {LABEL: HERE}, "b": {"room": "attic"}}


def test_no_command_is_sent_to_a_node_whose_address_the_site_file_has_changed():
    with pytest.raises(Refused):
        swarm(a={"address": "198.51.100.1", "data": {naming.label_of("blog"): HERE}}).app_node("blog")
