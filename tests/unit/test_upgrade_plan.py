"""Which steps an upgrade takes, what hinders it, and what it reads from the states: pure functions."""

import apt_box
import docker
import pytest

from omega.docker import containers
from omega.upgrade import changes, ports, preflight, system
from omega.upgrade.plan import Node, order, steps

NEWER = {"docker-ce": "28.5.1 -> 28.5.2"}


def keys(*nodes, **more):
    return [step.key for step in steps(list(nodes), **more)]


def test_nothing_to_do_is_no_step():
    assert keys(Node("pi1", manager=True), Node("pi2")) == []


def test_only_nodes_with_something_to_do_get_a_turn():
    found = keys(Node("pi1", manager=True), Node("pi2", NEWER, stops=True, manager=True))
    assert found == ["save", "drain pi2", "install pi2", "wait pi2", "undrain pi2", "rebalance"]


def test_a_node_whose_engine_goes_on_is_not_drained():
    assert keys(Node("pi1", {"b2": "5.0.1 -> 5.0.2"})) == ["save", "install pi1", "wait pi1"]


def test_published_ports_are_tried_where_the_engine_stops_or_has_stopped():
    nodes = [
        Node("engine", NEWER, stops=True),
        Node("boots", reboot="an update has asked for it"),
        Node("begun", begun=True),
        Node("b2", {"b2": "5.0.1 -> 5.0.2"}),
    ]
    waits = {step.node: step.why for step in steps(nodes) if step.action == "wait"}
    assert [name for name, why in waits.items() if "published ports" in why] == ["begun", "engine", "boots"]
    assert len(waits) == len(nodes)


def test_a_node_alone_has_nowhere_to_send_its_services():
    assert keys(Node("pi1", NEWER, stops=True, swarm=False)) == ["save", "install pi1", "wait pi1"]


def test_managers_come_first_their_leader_last_then_the_workers():
    more = {"changes": NEWER, "stops": True}
    nodes = [
        Node("master", manager=True, master=True, **more),
        Node("leader", manager=True, leads_swarm=True, **more),
        Node("worker", **more),
        Node("consul", manager=True, leads_consul=True, **more),
        Node("plain", manager=True, **more),
        Node("canary", **more),
    ]
    names = [node.name for node in order(nodes, "canary")]
    assert names == ["canary", "plain", "master", "consul", "leader", "worker"]


def test_what_an_interrupted_run_has_begun_comes_first_and_is_not_saved_again():
    begun = Node("pi3", begun=True, drained=True, manager=True)
    found = keys(Node("pi1", NEWER, stops=True, manager=True), begun, canary="pi1", saved=True)
    assert found[:3] == ["wait pi3", "undrain pi3", "drain pi1"]


WELL = {"free": 9000, "backup": {}}


def test_a_node_without_room_or_fresh_backup_is_refused():
    assert list(preflight.fit("pi1", WELL, 0)) == []
    assert "has 20 MB free" in next(preflight.fit("pi1", {**WELL, "free": 20}, 0))[0]
    old = {**WELL, "backup": {"success": 3600, "max_age": 48}}
    assert list(preflight.fit("pi1", old, 40 * 3600)) == []
    cause, hint = next(preflight.fit("pi1", old, 90 * 3600))
    assert "was backed up 89 h ago" in cause
    assert "--no-backup" in hint
    assert list(preflight.fit("pi1", old, 90 * 3600, backup=False)) == []
    assert "never" in next(preflight.fit("pi1", {**WELL, "backup": {"success": None, "max_age": 48}}, 0))[0]


@pytest.mark.parametrize(
    ("name", "ill", "skipped", "problem"),
    [
        ("a", "", "", ""),
        ("a", "a", "", ""),  # what is ill itself is repaired by its turn
        ("a", "b", "", "b is down, and votes in the swarm"),
        ("a", "b", "b", "would lose its quorum"),
        ("worker", "b", "b", ""),
    ],
)
def test_no_voter_is_taken_while_another_is_missing(name, ill, skipped, problem):
    voters = [preflight.Seen(one, "is down" * (one == ill)) for one in "abc"]
    found = list(preflight.spared(name, "the swarm", voters, tuple(skipped)))
    assert bool(found) == bool(problem)
    assert not found or problem in found[0][0]


def test_of_five_managers_one_may_be_skipped():
    voters = [preflight.Seen(one, "is down" * (one == "b")) for one in "abcde"]
    assert list(preflight.spared("a", "Consul", voters, ("b",))) == []


def test_one_or_two_managers_have_a_short_outage():
    for names in ("a", "ab"):
        assert list(preflight.spared("a", "the swarm", [preflight.Seen(one) for one in names])) == []


def test_a_worker_that_is_down_holds_the_others_back():
    members = [preflight.Seen("a"), preflight.Seen("b", "is down")]
    assert "b is down" in next(preflight.present("a", members))[0]
    assert list(preflight.present("a", members, ("b",))) == list(preflight.present("b", members)) == []


def service(name, *published):
    ports = [dict(zip(("Protocol", "PublishMode", "PublishedPort"), port, strict=True)) for port in published]
    return {"ID": f"id of {name}", "Spec": {"Name": name}, "Endpoint": {"Ports": ports}}


def test_ports_are_expected_where_a_task_can_answer():
    services = [
        service("web", ("tcp", "ingress", 80), ("udp", "ingress", 443)),
        service("here", ("tcp", "host", 8001), ("tcp", "host", None)),
        service("there", ("tcp", "host", 8002)),
        service("waits", ("tcp", "ingress", 8003)),
        {"ID": "id of plain", "Spec": {"Name": "plain"}},
    ]
    places = {"web": "n1", "here": "n2", "there": "n1", "waits": "", "plain": "n2"}
    tasks = [{"ServiceID": f"id of {name}", "NodeID": node} for name, node in places.items()]
    assert ports.expected(services, tasks, {"n2"}) == {"80": "web", "8001": "here"}


def state(identity, result, found=None, comment=""):
    return {f"x_|-{identity}": {"__id__": identity, "result": result, "changes": found or {}, "comment": comment}}


def test_what_the_states_would_do_is_read_off_their_return():
    version = {"old": "5:28.5.1-1~debian.13~trixie", "new": "5:28.5.2-1~debian.13~trixie"}
    engine = state("docker.install", None, {"docker-ce": version, "docker-ce hold": {"old": False, "new": True}})
    found = changes.read({**engine, **state("consul.agent", None, {"rpiomega-consul": "replace"})})
    assert found.changes == {"docker-ce": "28.5.1-1 -> 28.5.2-1", "rpiomega-consul": "replace"}
    assert found.stops
    assert found.problems == []


@pytest.mark.parametrize(
    ("identity", "change", "shown"),
    [
        ("b2.cli", {"b2": {"old": "5.0.1", "new": "5.0.2"}}, {"b2": "5.0.1 -> 5.0.2"}),
        ("b2.cli", {"b2": {"old": None, "new": "5.0.2"}}, {"b2": "none -> 5.0.2"}),
        ("b2.cli", {"b2": {"old": "5.0.2", "new": "5.0.2"}}, {"b2": "5.0.2 reinstalled"}),
        ("b2.cli", {"/usr/local/bin/b2": "/opt/b2"}, {"b2.cli": "/opt/b2"}),
        (
            "consul.agent",
            {"rpiomega-consul": {"old": "hashicorp/consul:1.22.6", "new": "hashicorp/consul:1.22.7"}},
            {"rpiomega-consul": "1.22.6 -> 1.22.7"},
        ),
        (
            "consul.agent",
            {"rpiomega-consul": {"old": "hashicorp/consul:1.22.7", "new": "mine/consul:1.22.7"}},
            {"rpiomega-consul": "hashicorp/consul:1.22.7 -> mine/consul:1.22.7"},
        ),
    ],
)
def test_a_program_is_shown_with_its_old_and_its_new_version(identity, change, shown):
    assert changes.read(state(identity, None, change)).changes == shown


class Docker:
    """An engine with one container of the image `now`, and no other image."""

    def __init__(self, now):
        self.containers = self.images = self
        self.labels, self.attrs, self.status = {containers.LABEL: "x"}, {"Config": {"Image": now}}, "running"

    def get(self, name):
        if ":" in name:
            raise docker.errors.NotFound(name)
        return self


def test_a_container_of_another_image_is_predicted_with_both():
    spec = containers.spec_of("hashicorp/consul:1.22.7", [], [], "host", "0", [], [], "always")
    found = containers.running(Docker("hashicorp/consul:1.22.6"), "agent", spec, test=True)["changes"]
    assert found == {"agent": {"old": "hashicorp/consul:1.22.6", "new": "hashicorp/consul:1.22.7"}}
    assert containers.running(Docker(spec["image"]), "agent", spec, test=True)["changes"] == {"agent": "replace"}


def test_a_hold_stops_no_engine_and_a_setting_may():
    held = changes.read(state("docker.install", None, {"docker-ce hold": {"old": False, "new": True}}))
    assert (held.stops, held.changes) == (False, {})
    assert changes.read(state("docker.config", None, {"engine": "restart"})).stops
    assert not changes.read(state("docker.config", None, {"engine": "reload"})).stops


def test_what_the_states_refuse_is_a_problem_once():
    refused = state("docker.install", False, comment="docker-ce 27 is older than the engine that is there")
    after = state("docker.config", False, comment="One or more requisite failed: docker.install")
    assert changes.read({**refused, **after}).problems == ["docker-ce 27 is older than the engine that is there"]
    assert changes.read(["Rendering SLS 'base:docker' failed"]).problems == ["Rendering SLS 'base:docker' failed"]


def test_packages_and_reboots_of_the_system():
    output = "Inst libc6 [2.41-12] (2.41-13 Debian:13/stable [arm64])\nInst new (1.0 Debian)\nConf libc6 (2.41-13)\n"
    found = system.planned(output)
    assert found == {"libc6": "2.41-12 -> 2.41-13", "new": "none -> 1.0"}
    assert system.reboot(found) == "libc6 will be new"
    assert system.pins(["docker", "runc$"], "Package: mine\n").count("Pin-Priority: -1") == 2


def package(name, version):
    arch = apt_box.architecture()
    return f"Package: {name}\nStatus: install ok installed\nArchitecture: {arch}\nVersion: {version}\nDescription: x\n"


def test_apt_leaves_alone_what_the_states_upgrade(tmp_path):
    """A real apt: Docker, runc and Salt stay, a package whose name only begins like runc does not."""
    names = ["docker-ce", "runc", "runc-tools", "salt-minion", "tool"]
    box, www, status = apt_box.Box(tmp_path / "board"), tmp_path / "www", tmp_path / "status"
    www.mkdir()
    file = f"Filename: ./x\nSize: 1\nSHA256: {'0' * 64}\n"
    offered = [package(name, "2").replace("Status: install ok installed\n", file) for name in names]
    (www / "Packages").write_text("\n".join(offered))
    status.write_text("\n".join(package(name, "1") for name in names))
    (box.apt / "sources.list").write_text(f"deb [trusted=yes] file:{www} ./\n")
    pins = tmp_path / "pins"
    pins.write_text(system.pins(["docker", "runc$", "salt-"]))
    own = ["-o", f"Dir::State::status={status}"]
    assert box.get(*own, "update").returncode == 0
    assert set(system.planned(box.get(*own, "--simulate", "upgrade").stdout)) == set(names)
    done = box.get(*own, "-o", f"Dir::Etc::Preferences={pins}", "--simulate", "upgrade", "--with-new-pkgs")
    assert system.planned(done.stdout) == {"runc-tools": "1 -> 2", "tool": "1 -> 2"}, done.stderr
