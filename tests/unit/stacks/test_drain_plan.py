"""The decisions of drain and rebalance."""

import contextlib
import datetime
from types import SimpleNamespace

import pytest

from omega.cluster.consul.servers import Server
from omega.cluster.services import rebalance
from omega.cluster.services.drain import Drain
from omega.cluster.services.drain_plan import consul_quorum_problem, plan_drain, swarm_quorum_problem
from omega.cluster.services.view import ServiceView, SwarmView
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.nodes import labels
from omega.system.constraints import meets

GB = 2**30


def node(name, availability="active", state="ready", **own):
    return {
        "ID": f"id-{name}",
        "Spec": {"Role": own.pop("role", "manager"), "Availability": availability, "Labels": own},
        "Description": {
            "Hostname": name,
            "Platform": {"OS": "linux", "Architecture": "aarch64"},
            "Resources": {"NanoCPUs": 4 * 10**9, "MemoryBytes": GB},
        },
        "Status": {"State": state, "Addr": f"192.0.2.{ord(name[-1])}"},
        "ManagerStatus": {"Reachability": "reachable"},
    }


def service(name, *on, order="start-first", template=None, mode=None, ports=(), **update):
    """A decoded service and its tasks, one on each of these nodes."""
    template = {"ContainerSpec": {}, "Placement": {}, **(template or {})}
    spec = {
        "Name": name,
        "TaskTemplate": template,
        "Mode": mode or {"Replicated": {"Replicas": len(on)}},
        "UpdateConfig": {"Order": order},
        "EndpointSpec": {"Ports": [{"PublishedPort": port, "PublishMode": "host"} for port in ports]},
    }
    tasks = [
        {
            "ID": f"{name}-{at}",
            "ServiceID": name,
            "NodeID": f"id-{where}",
            "DesiredState": "running",
            "Status": {"State": "running"},
            "Spec": template,
            "Slot": at + 1,
            "CreatedAt": "2026-01-01T00:00:00Z",
        }
        for at, where in enumerate(on)
    ]
    return {"ID": name, "Spec": spec, "UpdateStatus": update}, tasks


def view(nodes, *services):
    known = {one["ID"]: SwarmEntry.of(one) for one in nodes}
    return SwarmView(known, {attrs["ID"]: ServiceView(attrs, tasks, known) for attrs, tasks in services})


def constrained(*constraints):
    return {"Placement": {"Constraints": list(constraints)}}


def volume(**driver):
    mount = {"Type": "volume", "Source": "data", "Target": "/x", "VolumeOptions": {"DriverConfig": driver}}
    return {"ContainerSpec": {"Mounts": [mount]}}


def mount(kind, source, labels=None, **more):
    return {"ContainerSpec": {"Labels": labels, "Mounts": [{"Type": kind, "Source": source, "Target": "/x", **more}]}}


NFS = volume(Name="local", Options={"type": "nfs", "device": ":/x"})


@pytest.mark.parametrize(
    ("one", "what", "why"),
    [
        (service("s", "a"), "moves", ""),
        (service("s", "a", "b"), "moves", ""),
        (service("s", "a", template=NFS), "moves", ""),
        (service("s", "a", template=constrained("node.role==manager")), "moves", ""),
        (service("s", "a", order="stop-first"), "pauses", "start-first"),
        (service("s", "a", "b", "c", mode={"Global": {}}), "pauses", ""),
        (service("s", "a", State="paused", Message="a task failed"), "pauses", "a task failed"),
        (service("s", "a", template=volume()), "waits", "volume data"),
        (service("s", "a", "b", template=volume()), "pauses", "volume data"),
        (service("s", "a", template=mount("bind", "/srv/photos")), "waits", "/srv/photos"),
        (service("s", "a", template=mount("bind", "/srv/photos", ReadOnly=True)), "moves", ""),
        (service("s", "a", template=mount("bind", "/var/run/docker.sock")), "moves", ""),
        (service("s", "a", template=mount("volume", "")), "refused", "anonymous volume /x"),
        (service("s", "a", template=mount("volume", "", {"rpiomega.data": "disposable:/x"})), "moves", ""),
        (service("s", "a", template=constrained("node.hostname==A")), "waits", "node.hostname==A"),
        (service("s", "a", template=constrained("node.id == id-a")), "waits", "id-a"),
        (service("s", "a", template=constrained("node.labels.disk==ssd")), "refused", "node.labels.disk==ssd"),
        (service("s", "a", template={"Resources": {"Reservations": {"MemoryBytes": 2 * GB}}}), "refused", "2048 MB"),
        (service("s", "a", template={"Placement": {"Platforms": [{"Architecture": "amd64"}]}}), "refused", "platform"),
        (service("s", "a", "b", "c", template={"Placement": {"MaxReplicas": 1}}), "pauses", "2 of 3"),
        (service("s", "a", "b", "c", ports=[80]), "pauses", "2 of 3"),
        (service("s", "a", "b", ports=[80]), "moves", ""),
        (service("s", "b", "c"), "none", ""),
    ],
)
def test_drain_outcome_per_service(one, what, why):
    found = plan_drain(view([node("a", disk="ssd"), node("b"), node("c")], one), "id-a")
    kinds = {"moves": found.moves, "waits": found.waits, "pauses": found.pauses, "refused": found.refused}
    assert [kind for kind, names in kinds.items() if names] == ([] if what == "none" else [what])
    if why:
        assert why in kinds[what]["s"]


def test_a_service_without_a_place_stops_only_if_that_is_asked_for():
    alone = view([node("a"), node("b", "drain"), node("c", state="down")], service("s", "a"))
    assert list(plan_drain(alone, "id-a").refused) == ["s"]
    assert list(plan_drain(alone, "id-a", stop=True).waits) == ["s"]


@pytest.mark.parametrize(
    ("constraint", "met"),
    [
        ("node.hostname==B", True),
        ("node.hostname != b", False),
        ("node.labels.disk!=ssd", True),
        ("node.labels.disk==hdd", True),
        ("node.platform.arch==aarch64", True),
        ("node.role==worker", False),
        ("node.ip==192.0.2.0/24", True),
        ("node.ip!=192.0.2.98", False),
        ("engine.labels.x==1", False),
        ("nonsense", False),
    ],
)
def test_constraints_are_evaluated_as_by_the_scheduler(constraint, met):
    assert meets(constraint, node("b", disk="hdd")) is met


def test_a_service_with_a_placement_preference_is_not_spread_otherwise():
    """Its owner wants as many tasks in each room, whatever the nodes there."""
    spread = {"Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.room"}}]}}
    found = view([node(name) for name in "abcd"], service("web", "a", "a", "b", "c", template=spread))
    assert rebalance.plan_rebalance(found)[0] == {}


def test_a_consul_server_stays_while_its_quorum_needs_it():
    """Of five managers three are Consul servers, and a master that is a worker is one, too."""
    servers = [Server(name, f"192.0.2.{at}:8300", True, at == 0, True, 7) for at, name in enumerate("abc")]
    assert consul_quorum_problem(servers, "a", []) == ""
    assert consul_quorum_problem(servers, "d", ["b", "e"]) == "", "it is no server"
    refused = consul_quorum_problem(servers, "a", ["b", "e"])
    assert "rpiomega maintenance b --end" in refused
    assert consul_quorum_problem([*servers[:2], servers[2]._replace(healthy=False)], "a", [])
    assert consul_quorum_problem(servers[:1], "a", []) == ""


def test_a_new_maintenance_without_an_end_has_none():
    """The end of the one before may be over: the managers would give the node back at once."""
    known = maintenance.Maintenance("a", "id-a", "active", state=maintenance.DRAINED, until="2026-01-02T18:00:00Z")
    lock = SimpleNamespace(write=lambda key, value, index: index + 1)
    again = Drain(None, None, "a", {"reason": "", "until": "", "by": "me"})
    assert again._write_record(lock, SimpleNamespace(id="id-a", labels={}), known).until == ""


def test_a_service_with_a_running_replica_is_not_reported_as_down(monkeypatch):
    attrs, tasks = service("web", "a", "b", order="stop-first")
    cluster = view([node(name) for name in "abc"], (attrs, tasks))
    plan = plan_drain(cluster, "id-a")
    assert "1 of 2" in plan.pauses["web"]
    tasks[0].update(NodeID="id-c", Status={"State": "preparing"})
    monkeypatch.setattr("omega.cluster.services.drain.read_view", lambda engine: cluster)
    assert "1 of 2" in Drain(None, None, "a", {})._not_restarted(plan)["web"]


def test_a_manager_stays_while_the_quorum_needs_it():
    nodes = [SwarmEntry.of(node(name)) for name in "abc"]
    assert swarm_quorum_problem(nodes, nodes[0], {}) == ""
    refused = swarm_quorum_problem(nodes, nodes[0], {"id-b": "b"})
    assert "rpiomega maintenance b --end" in refused
    down = [nodes[0], nodes[1], SwarmEntry.of(node("c", state="down"))]
    assert swarm_quorum_problem(down, nodes[0], {})
    assert swarm_quorum_problem(nodes[:1], nodes[0], {}) == "", "the only manager could never be updated"


@pytest.mark.parametrize(
    ("on", "moves"),
    [("aaaa", 2), ("aab", 1), ("aa", 1), ("aaab", 1), ("aaabbb", 2), ("abc", 0), ("a", 0), ("aabb", 1)],
)
def test_tasks_move_until_no_node_has_two_more(on, moves):
    cluster = view([node(name) for name in "abc"], service("s", *on))
    assert rebalance.plan_rebalance(cluster) == ({"s": moves} if moves else {}, {})


def test_single_instance_services_are_rebalanced_only_on_request():
    cluster = view(
        [node("a"), node("b")], service("s", "a", "a", order="stop-first"), service("v", *"aa", template=volume())
    )
    moves, skipped = rebalance.plan_rebalance(cluster)
    assert (moves, sorted(skipped)) == ({}, ["s", "v"])
    assert rebalance.plan_rebalance(cluster, all_services=True)[0] == {"s": 1}


def test_one_replica_more_is_taken_back_unless_the_owner_has_scaled_it():
    spec = {"Labels": {"a": "b"}, "Mode": {"Replicated": {"Replicas": 3}}}
    more = rebalance.scale_up(spec)
    assert more["Mode"] == {"Replicated": {"Replicas": 4}}
    assert rebalance.scale_up(more) == more
    assert rebalance.scale_down(more) == spec
    assert rebalance.scale_down(spec) == spec
    scaled = {**more, "Mode": {"Replicated": {"Replicas": 7}}}
    assert rebalance.scale_down(scaled) == {**spec, "Mode": {"Replicated": {"Replicas": 7}}}


class Removing:
    """A manager's engine with one service, which is removed after a given number of service listings."""

    local = staticmethod(lambda: SimpleNamespace(control=True, leaderless=False))
    nodes = staticmethod(lambda: [SwarmEntry.of(node("a")), SwarmEntry.of(node("b"))])
    close = staticmethod(lambda: None)

    def __init__(self, looks):
        self.looks, self.on = looks, ["a", "a"]
        self.spec = service("web", *self.on)[0]["Spec"]

    def listed(self, _kind):
        return service("web", *self.on)[1]

    def services(self):
        self.looks -= 1
        return [{"ID": "web", "Spec": self.spec}] if self.looks >= 0 else []

    def update_service(self, _service, change):
        if self.looks < 0:
            raise SwarmError("not_found", "no such service")
        self.spec, before = change(self.spec), len(self.on)
        self.on = [*self.on, "b"] if self.spec["Mode"]["Replicated"]["Replicas"] > before else self.on[1:]


@pytest.mark.parametrize(("looks", "moves"), [(1, {}), (2, {}), (3, {}), (4, {"web": 1}), (9, {"web": 1})])
def test_a_service_that_is_removed_meanwhile_does_not_end_the_spreading(looks, moves, monkeypatch):
    lock = SimpleNamespace(check=lambda: None)
    monkeypatch.setattr(maintenance, "tasks_lock", lambda store: contextlib.nullcontext(lock))
    done = rebalance.Rebalance(Removing(looks), None, timeout=5).run()
    assert (done["result"], done["moves"]) == (True, moves)


def test_the_end_of_a_maintenance():
    assert maintenance.parse_end("") == ""
    left = maintenance.parse_time(maintenance.parse_end("1h30m")) - maintenance.now()
    assert datetime.timedelta(minutes=89) < left < datetime.timedelta(minutes=91)
    assert maintenance.parse_end("2126-01-02T18:00:00+02:00") == "2126-01-02T16:00:00Z"
    for wrong in ("tomorrow", "2 h", "2020-01-01", "0s", "2026-13-45"):
        with pytest.raises(SwarmError, match="until"):
            maintenance.parse_end(wrong)


def test_a_node_in_maintenance_keeps_what_holds_it_back():
    site = {"swarm": {"labels": "replace"}, "nodes": {"a": {"availability": "active", "labels": {"disk": "hdd"}}}}
    change = labels.in_maintenance(labels.from_site(site, "a"))
    now = {"Availability": "drain", "Labels": {labels.MAINTENANCE: "id-a", "old": "1"}}
    after = change(now)
    assert after["Availability"] == "drain"
    assert (after["Labels"][labels.MAINTENANCE], after["Labels"]["disk"], "old" in after["Labels"]) == (
        "id-a",
        "hdd",
        False,
    )


def test_only_the_supervisor_of_a_replicated_app_is_handed_over():
    services = {app: service(f"{app}_supervisor", "a", template=volume()) for app in ("shop", "wiki", "stack")}
    for app in ("shop", "wiki"):
        services[app][0]["Spec"]["Labels"] = {"rpiomega.supervisor": app}
    plan = plan_drain(view([node("a"), node("b")], *services.values()), "id-a", replicated={"shop", "stack"})
    assert plan.handovers == {"shop_supervisor": "shop"}
    assert list(plan.pauses) == ["shop_supervisor"]
    assert list(plan.waits) == ["stack_supervisor", "wiki_supervisor"]
