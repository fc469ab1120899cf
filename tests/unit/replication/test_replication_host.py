"""What the replication daemon reads of its node and tells it: Docker, the node label, the lease and the status."""

import json
import os
import time

import fake_app
import pytest
from fake_app import APP

from omega.apps.model import naming
from omega.apps.run import docker_api, lease, placement, preflight, replicas
from omega.apps.run.docker_api import AppError
from omega.apps.run.replicas import AUTO, PoolState, ReplicaState
from omega.apps.run.runtime import App
from omega.replication import fence, host, pool
from omega.system import dockerd, layout
from omega.system.service_data import HERE

LABEL = naming.label_of(APP)


@pytest.fixture
def specs(monkeypatch):
    """The specs of the swarm's nodes, as the engine of the arm64 node b serves them."""
    specs = {name: {"Availability": "active", "Labels": {"room": "attic"}} for name in "abc"}

    def engine(method, path, body=None):
        if method == "POST":
            specs[path.split("/")[2]] = body
            assert sum(LABEL in spec["Labels"] for spec in specs.values()) <= 1
            return None
        nodes = [{"ID": name, "Spec": spec, "Version": {"Index": 1}} for name, spec in specs.items()]
        responses = {
            "/info": {"Swarm": {"NodeID": "b"}},
            "/version": {"Arch": "arm64"},
            "/nodes": nodes,
            "/nodes/b": nodes[1],
        }
        return responses[path]

    def pull(_app, _version, service):
        if service["image"] == "missing":
            raise AppError("pull", "cannot pull it")

    monkeypatch.setattr(host, "engine", engine)
    monkeypatch.setattr(placement, "engine", engine)
    monkeypatch.setattr(docker_api, "engine", engine)
    monkeypatch.setattr(lease, "is_held", lambda _: True)
    monkeypatch.setattr(App, "pull", pull)
    monkeypatch.setattr(docker_api, "image", lambda name: {"Architecture": name})
    monkeypatch.setattr(preflight, "port_conflicts", lambda _: [])
    monkeypatch.setattr(docker_api, "restore_supervisor_image", lambda: None)
    return specs


@pytest.mark.parametrize("former", "ac")
def test_the_label_leaves_the_former_node_first(specs, former):
    assert host.is_pinned_here(APP) is None
    specs[former]["Labels"][LABEL] = HERE
    assert host.is_pinned_here(APP) is False
    host.take_label(APP)
    assert host.is_pinned_here(APP) is True
    assert specs[former] == {"Availability": "active", "Labels": {"room": "attic"}}


def test_a_docker_that_answers_after_the_failover_does_not_take_the_label_back(specs, monkeypatch):
    engine = host.engine

    def hang_until_the_failover(method, path, body=None):
        if path == "/nodes":
            monkeypatch.setattr(lease, "is_held", lambda _: False)
            specs["c"]["Labels"][LABEL] = HERE
        return engine(method, path, body)

    monkeypatch.setattr(host, "engine", hang_until_the_failover)
    with pytest.raises(AppError):
        host.take_label(APP)
    assert [name for name, spec in specs.items() if LABEL in spec["Labels"]] == ["c"]


@pytest.mark.parametrize(("image", "can_run"), [("arm64", True), ("arm", True), ("amd64", False), ("missing", False)])
def test_a_standby_needs_an_image_for_its_architecture(specs, image, can_run):
    assert (host.prepare(App(APP), fake_app.version(AUTO, image)) == "") == can_run


@pytest.mark.parametrize(("path", "can_run"), [(f"{naming.folder_of(APP)}/db", True), ("/srv/no-such-media", False)])
def test_a_standby_needs_the_paths_outside_the_apps_folder(specs, path, can_run):
    version = fake_app.version(AUTO, "arm64")
    version.services["web"]["volumes"].append({"type": "bind", "source": path, "target": "/data"})
    assert (host.prepare(App(APP), version) == "") == can_run


def test_a_node_in_maintenance_is_no_standby(specs):
    specs["b"]["Availability"] = "drain"
    assert host.prepare(App(APP), fake_app.version(AUTO, "arm64"))


@pytest.mark.parametrize("fault", ["pool", "stopped dockerd", "killed dockerd", "fence"])
def test_a_node_needs_its_pool_dockerd_and_a_working_fence(tmp_path, monkeypatch, fault):
    pid_file = tmp_path / "docker.pid"
    pid_file.write_text(str(os.getpid()))
    monkeypatch.setattr(dockerd, "PID_FILE", str(pid_file))
    monkeypatch.setattr(fence, "BUNDLES", [tmp_path])
    monkeypatch.setattr(fence, "is_running", lambda: True)
    monkeypatch.setattr(pool, "problem", lambda: "")
    assert not host.problem()
    if fault == "pool":
        monkeypatch.setattr(pool, "problem", lambda: "read-only")
    elif fault == "stopped dockerd":
        pid_file.unlink()
    elif fault == "killed dockerd":
        pid_file.write_text("99999999")
    else:
        monkeypatch.setattr(fence, "BUNDLES", [tmp_path / "missing"])
    assert host.problem()


def test_a_lease_ends_by_the_clock_that_includes_a_suspend(tmp_path, monkeypatch):
    clocks = {time.CLOCK_BOOTTIME: 100.0}
    monkeypatch.setattr(time, "clock_gettime", clocks.get)
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    assert not lease.is_held(APP)
    lease.write(APP, 130)
    for now, is_held in ((129.9, True), (130, False), (131, False)):
        clocks[time.CLOCK_BOOTTIME] = now
        assert lease.is_held(APP) == is_held
    (tmp_path / APP / "lease").write_text("")
    assert not lease.is_held(APP)


def test_an_old_or_missing_status_is_a_problem(tmp_path, monkeypatch):
    monkeypatch.setattr(replicas, "SETTINGS", str(tmp_path / "settings"))
    monkeypatch.setattr(replicas, "STATUS", str(tmp_path / "status"))
    monkeypatch.setattr(lease, "now", lambda: 1000.0)
    assert replicas.read_status() is None
    (tmp_path / "settings").touch()
    assert replicas.read_status().problem
    status = {"apps": {"copied": {"copy_age": 5.0}, "new": {"copy_age": None}}}
    (tmp_path / "status").write_text(json.dumps([990, status]))
    assert replicas.read_status().apps == {"copied": ReplicaState(copy_age=15), "new": ReplicaState()}
    (tmp_path / "status").write_text(json.dumps([900, status]))
    assert replicas.read_status().problem


@pytest.mark.parametrize("nodes", ["abcd", "dcba", "cadb"])
def test_the_latest_epoch_counts_and_then_the_primary_and_then_the_standby(nodes):
    former, other, standby, primary = nodes
    pools = {former: PoolState(apps={APP: ReplicaState(1, former, primary)})}
    for node in (other, standby, primary):
        pools[node] = PoolState(apps={APP: ReplicaState(2, primary, standby, problem=node)})
        assert replicas.newest(pools)[APP].problem == node
    assert replicas.on_standby(pools, APP).problem == standby
    pools[other] = PoolState(apps={APP: ReplicaState(3)})
    assert replicas.newest(pools) == {}
