"""The pure functions of an upgrade: the plan, the preflight checks, and the summary of state results."""

import apt_box
import docker
import pytest

from omega.board.docker import containers
from omega.master.upgrade import changes, ports, preflight, system
from omega.master.upgrade.plan import NodeState, order, steps

NEWER = {"docker-ce": "28.5.1 -> 28.5.2"}


def labels(*nodes, **options):
    return [step.label for step in steps(list(nodes), **options)]


def test_up_to_date_nodes_get_no_steps():
    assert labels(NodeState("pi1", manager=True), NodeState("pi2")) == []


def test_only_outdated_nodes_are_upgraded():
    result = labels(NodeState("pi1", manager=True), NodeState("pi2", NEWER, stops_engine=True, manager=True))
    assert result == ["drain pi2", "install pi2", "wait pi2", "undrain pi2", "rebalance"]


def test_a_node_whose_engine_keeps_running_is_not_drained():
    assert labels(NodeState("pi1", {"b2": "5.0.1 -> 5.0.2"})) == ["install pi1", "wait pi1"]


def test_published_ports_are_checked_after_an_engine_restart():
    nodes = [
        NodeState("engine", NEWER, stops_engine=True),
        NodeState("boots", reboot_reason="a new kernel"),
        NodeState("resumed", resumed=True),
        NodeState("b2", {"b2": "5.0.1 -> 5.0.2"}),
    ]
    waits = {step.node: step.reason for step in steps(nodes) if step.action == "wait"}
    assert [name for name, checks in waits.items() if "published ports" in checks] == ["resumed", "engine", "boots"]
    assert len(waits) == len(nodes)


def test_a_single_node_is_not_drained():
    assert labels(NodeState("pi1", NEWER, stops_engine=True, drainable=False)) == ["install pi1", "wait pi1"]


def test_the_order_is_managers_leaders_workers():
    options = {"changes": NEWER, "stops_engine": True}
    nodes = [
        NodeState("master", manager=True, master=True, **options),
        NodeState("leader", manager=True, swarm_leader=True, **options),
        NodeState("worker", **options),
        NodeState("consul", manager=True, consul_leader=True, **options),
        NodeState("plain", manager=True, **options),
    ]
    names = [node.name for node in order(nodes)]
    assert names == ["plain", "master", "consul", "leader", "worker"]


def test_a_resumed_upgrade_finishes_its_node_first():
    resumed = NodeState("pi3", resumed=True, drained=True, manager=True)
    result = labels(NodeState("pi1", NEWER, stops_engine=True, manager=True), resumed)
    assert result[:3] == ["wait pi3", "undrain pi3", "drain pi1"]


def kinds(problems):
    return [problem.kind for problem in problems]


def members(names, down=""):
    return [preflight.UpgradeMember(name, "is down" if name == down else "") for name in names]


@pytest.mark.parametrize(
    ("free_mb", "backup", "hours", "require_backup", "expected"),
    [
        (9000, {}, 0, True, []),
        (20, {}, 0, True, ["disk_space"]),
        (9000, {"success": 3600, "max_age": 48}, 40, True, []),
        (9000, {"success": 3600, "max_age": 48}, 90, True, ["backup_outdated"]),
        (9000, {"success": 3600, "max_age": 48}, 90, False, []),
        (9000, {"success": None, "max_age": 48}, 0, True, ["backup_outdated"]),
    ],
)
def test_a_node_needs_disk_space_and_a_recent_backup(free_mb, backup, hours, require_backup, expected):
    facts = {"free_mb": free_mb, "backup": backup}
    assert kinds(preflight.check_node("pi1", facts, hours * 3600, require_backup)) == expected


@pytest.mark.parametrize(
    ("name", "down", "skipped", "expected"),
    [
        ("a", "", (), []),
        ("a", "a", (), []),  # the upgrade may repair the node
        ("a", "b", (), ["node_unavailable"]),
        ("a", "b", ("b",), ["quorum"]),
        ("worker", "b", ("b",), []),
    ],
)
def test_a_voter_is_not_upgraded_while_another_is_unhealthy(name, down, skipped, expected):
    assert kinds(preflight.check_quorum(name, "the swarm", members("abc", down), skipped)) == expected


def test_one_of_five_managers_may_be_skipped():
    assert kinds(preflight.check_quorum("a", "Consul", members("abcde", down="b"), ("b",))) == []


@pytest.mark.parametrize("names", ["a", "ab"])
def test_one_or_two_managers_may_lose_the_quorum_briefly(names):
    assert kinds(preflight.check_quorum("a", "the swarm", members(names))) == []


def test_a_worker_that_is_down_blocks_the_other_nodes():
    nodes = members("ab", down="b")
    (problem,) = preflight.check_members("a", nodes)
    assert problem.kind == "node_unavailable"
    assert "--skip b" in problem.hint
    assert kinds(preflight.check_members("a", nodes, ("b",))) == kinds(preflight.check_members("b", nodes)) == []


def service(name, *published):
    ports = [dict(zip(("Protocol", "PublishMode", "PublishedPort"), port, strict=True)) for port in published]
    return {"ID": f"id of {name}", "Spec": {"Name": name}, "Endpoint": {"Ports": ports}}


def test_ports_are_expected_only_for_scheduled_tasks():
    services = [
        service("web", ("tcp", "ingress", 80), ("udp", "ingress", 443)),
        service("here", ("tcp", "host", 8001), ("tcp", "host", None)),
        service("there", ("tcp", "host", 8002)),
        service("waits", ("tcp", "ingress", 8003)),
        {"ID": "id of plain", "Spec": {"Name": "plain"}},
    ]
    nodes = {"web": "n1", "here": "n2", "there": "n1", "waits": "", "plain": "n2"}
    tasks = [{"ServiceID": f"id of {name}", "NodeID": node} for name, node in nodes.items()]
    assert ports.expected(services, tasks, {"n2"}) == {"80": "web", "8001": "here"}


def state(state_id, result, changed=None, comment=""):
    return {f"x_|-{state_id}": {"__id__": state_id, "result": result, "changes": changed or {}, "comment": comment}}


def test_changes_are_read_from_the_state_results():
    version = {"old": "5:28.5.1-1~debian.13~trixie", "new": "5:28.5.2-1~debian.13~trixie"}
    engine = state("docker.install", None, {"docker-ce": version, "docker-ce hold": {"old": False, "new": True}})
    result = changes.summarize({**engine, **state("consul.agent", None, {"rpiomega-consul": "replace"})})
    assert result.changes == {"docker-ce": "28.5.1-1 -> 28.5.2-1", "rpiomega-consul": "replace"}
    assert result.stops_engine
    assert result.failures == []


@pytest.mark.parametrize(
    ("state_id", "change", "shown"),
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
def test_a_change_shows_the_old_and_the_new_version(state_id, change, shown):
    assert changes.summarize(state(state_id, None, change)).changes == shown


class Docker:
    """An engine with one container that runs `image`, and no pulled images."""

    def __init__(self, image):
        self.containers = self.images = self
        self.labels, self.attrs, self.status = {containers.LABEL: "x"}, {"Config": {"Image": image}}, "running"

    def get(self, name):
        if ":" in name:
            raise docker.errors.NotFound(name)
        return self


def test_a_dry_run_reports_the_old_and_the_new_image():
    spec = containers.spec_of("hashicorp/consul:1.22.7", [], [], "host", "0", [], [], "always")
    result = containers.running(Docker("hashicorp/consul:1.22.6"), "agent", spec, test=True)["changes"]
    assert result == {"agent": {"old": "hashicorp/consul:1.22.6", "new": "hashicorp/consul:1.22.7"}}
    assert containers.running(Docker(spec["image"]), "agent", spec, test=True)["changes"] == {"agent": "replace"}


def test_a_hold_does_not_stop_the_engine_but_a_setting_may():
    held = changes.summarize(state("docker.install", None, {"docker-ce hold": {"old": False, "new": True}}))
    assert (held.stops_engine, held.changes) == (False, {})
    assert changes.summarize(state("docker.config", None, {"engine": "restart"})).stops_engine
    assert not changes.summarize(state("docker.config", None, {"engine": "reload"})).stops_engine


def test_failed_requisites_are_not_reported_as_failures():
    refused = state("docker.install", False, comment="docker-ce 27 is older than the engine that is there")
    after = state("docker.config", False, comment="One or more requisite failed: docker.install")
    assert changes.summarize({**refused, **after}).failures == ["docker-ce 27 is older than the engine that is there"]
    assert changes.summarize(["Rendering SLS 'base:docker' failed"]).failures == ["Rendering SLS 'base:docker' failed"]


def test_pending_packages_and_the_reboot_reason():
    output = "Inst libc6 [2.41-12] (2.41-13 Debian:13/stable [arm64])\nInst new (1.0 Debian)\nConf libc6 (2.41-13)\n"
    result = system.parse_simulation(output)
    assert result == {"libc6": "2.41-12 -> 2.41-13", "new": "none -> 1.0"}
    assert "libc6" in system.reboot_reason(result)
    assert system.pins(["docker", "runc$"], "Package: mine\n").count("Pin-Priority: -1") == 2


def package(name, version):
    arch = apt_box.architecture()
    return f"Package: {name}\nStatus: install ok installed\nArchitecture: {arch}\nVersion: {version}\nDescription: x\n"


def test_apt_does_not_upgrade_packages_that_the_states_manage(tmp_path):
    """With a real apt: Docker, runc and Salt are pinned, but runc-tools is not."""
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
    assert set(system.parse_simulation(box.get(*own, "--simulate", "upgrade").stdout)) == set(names)
    done = box.get(*own, "-o", f"Dir::Etc::Preferences={pins}", "--simulate", "upgrade", "--with-new-pkgs")
    assert system.parse_simulation(done.stdout) == {"runc-tools": "1 -> 2", "tool": "1 -> 2"}, done.stderr
