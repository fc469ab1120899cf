"""The probes of a manager, and when their failures count."""

import os
import socket
from types import SimpleNamespace

import pytest

from omega.apps.model import naming
from omega.apps.run import lease, node_health, start_failure
from omega.apps.run.docker_api import AppError
from omega.apps.run.node_health import ENGINE, STORAGE, NodeHealth, Verdict
from omega.health.monitoring import prober, probes
from omega.system import dockerd, layout, timer


@pytest.fixture
def board(monkeypatch):
    """A clock, and the share of the time in which the board is busy."""
    board = SimpleNamespace(now=1000.0, load=0.0)
    monkeypatch.setattr(lease, "now", lambda: board.now)
    monkeypatch.setattr(timer, "load_counters", lambda: {"running": board.now * board.load})
    return board


@pytest.mark.parametrize(("load", "grace"), [(0, prober.GRACE), (1, prober.BUSY_GRACE)])
def test_a_hung_probe_counts_after_its_grace_period(board, load, grace):
    board.load = load
    verdicts = []

    def hang():
        for seconds in (grace - 1, 1):
            board.now += seconds
            verdicts.append(check.verdict())
        return ""

    check = prober.UrlCheck(ENGINE, hang)
    check.probe_once()
    assert verdicts[0] == Verdict()
    assert verdicts[1].problem
    board.now += grace - 1
    assert check.verdict() == Verdict()
    board.now += 1
    assert check.verdict() == Verdict(is_steady=True)


def test_only_uninterrupted_failures_count(board):
    results = iter(["down", "", "down", "down"])
    check = prober.UrlCheck(ENGINE, lambda: next(results))
    problems = []
    for _ in range(4):
        check.probe_once()
        board.now += prober.GRACE - 1
        problems.append(check.verdict().problem)
    assert problems == ["", "", "", "down"]


def test_the_verdicts_of_a_prober_that_has_stopped_expire(board, tmp_path, monkeypatch):
    monkeypatch.setattr(node_health, "PATH", str(tmp_path / "health"))
    assert node_health.read() == NodeHealth()
    node_health.write(NodeHealth({ENGINE: Verdict("down")}))
    assert node_health.read().problem() == "down"
    board.now += node_health.LIFETIME + 1
    assert node_health.read() == NodeHealth()


def test_the_ingress_address_leaves_its_holder_only_for_a_healthier_manager():
    hung = NodeHealth({ENGINE: Verdict("down")})
    routing = NodeHealth({STORAGE: Verdict("full")})
    ranks = [prober.ingress_rank(health, has_address) for health in (hung, routing) for has_address in (False, True)]
    assert ranks == sorted(set(ranks))


def test_a_daemon_that_listens_but_never_answers_fails_its_probe(board, short_folder, monkeypatch):
    path = str(short_folder / "socket")
    monkeypatch.setattr(probes, "TIMEOUT", 0.01)
    monkeypatch.setattr(dockerd, "is_running", lambda: True)
    monkeypatch.setattr(dockerd, "SOCKET", path)
    monkeypatch.setattr(probes, "PROXY_SOCKET", path)
    monkeypatch.setattr(probes, "CONTAINERD_SOCKETS", [path])
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()
        assert probes.proxy()
        assert "Docker" in probes.DockerProbes().engine()
        assert not probes.DockerProbes().supervisor("shop")
        monkeypatch.setattr(probes, "_get", lambda _: None)
        assert "containerd" in probes.DockerProbes().engine()


@pytest.mark.parametrize(
    ("node_id", "availability", "state", "passes"),
    [
        ("a", "active", "ready", True),
        ("a", "pause", "ready", True),
        ("a", "drain", "ready", False),
        ("a", "active", "down", False),
        ("removed", "active", "ready", False),
        ("", "active", "ready", False),
    ],
)
def test_the_swarm_must_let_the_node_run_its_tasks(monkeypatch, node_id, availability, state, passes):
    responses = {
        "/info": {"Swarm": {"NodeID": node_id}},
        "/nodes/a": {"Spec": {"Availability": availability}, "Status": {"State": state}},
    }
    monkeypatch.setattr(probes, "_get", responses.get)
    monkeypatch.setattr(probes, "_speaks_http2", lambda _: True)
    assert (probes.DockerProbes().engine() == "") == passes


@pytest.mark.parametrize(("replicas", "passes"), [(None, True), (0, True), (1, False)])
def test_a_supervisor_is_missed_only_if_the_swarm_should_run_one(monkeypatch, replicas, passes):
    responses = {}
    if replicas is not None:
        responses["/services/shop_supervisor"] = {"Spec": {"Mode": {"Replicated": {"Replicas": replicas}}}}
    monkeypatch.setattr(probes, "_get", lambda path, *_: responses.get(path))
    assert (probes.DockerProbes().supervisor("shop") == "") == passes


@pytest.mark.parametrize(
    ("kind", "is_stopped", "passes"),
    [
        ("engine", False, False),
        ("engine", True, True),
        ("pull", False, False),
        ("unhealthy", False, True),
        ("compose", False, True),
    ],
)
def test_a_failed_start_counts_only_if_it_may_be_the_fault_of_the_node(tmp_path, monkeypatch, kind, is_stopped, passes):
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    monkeypatch.setattr(probes, "_get", lambda *_: None)
    start_failure.write("shop", AppError(kind, "a cause", "a hint"))
    if not is_stopped:
        os.mkdir(naming.gate_of("shop"))
    assert (probes.DockerProbes().supervisor("shop") == "") == passes


@pytest.mark.parametrize(("full", "passes"), [("POOL", True), ("DEFAULT_DOCKER_ROOT", False)])
def test_only_a_full_system_disk_is_a_problem(tmp_path, monkeypatch, full, passes):
    for name in ("DOCKER_CONFIG", "DEFAULT_DOCKER_ROOT", "APP_VERSIONS", "APP_DATA", "POOL", "POOL_IMAGE"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    (tmp_path / full).mkdir()

    def statvfs(path):
        return SimpleNamespace(f_bfree=4096 if path.endswith(full) else 10**6, f_frsize=4096, f_files=0)

    monkeypatch.setattr(os, "statvfs", statvfs)
    assert (probes.storage() == "") == passes
