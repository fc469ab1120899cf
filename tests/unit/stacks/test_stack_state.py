"""What `swarm.stack` takes for a change, for a task that runs, and for a reason to leave a stack alone."""

import contextlib
from types import SimpleNamespace

import pytest

from omega.cluster.swarm import maintenance, tasks
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.tasks import Convergence
from omega.stacks import diff, routing
from omega.stacks.command import StackCommand
from omega.stacks.run import StackDeployment
from omega.system.dockerd import STACK_NAME

NODE = {
    "ID": "n1",
    "Spec": {"Role": "worker", "Availability": "drain", "Labels": {"rpiomega.maintenance": "n1"}},
    "Description": {"Hostname": "pi3"},
    "Status": {"State": "ready"},
}


def spec(placement=None, mode=None, **template):
    """A service's decoded spec, as the docker command sends it."""
    container = {"Image": "db:1@sha256:0", "Labels": {"a": "b"}}
    return {
        "Name": "web_db",
        "Labels": {STACK_NAME: "web"},
        "TaskTemplate": {"ContainerSpec": container, "Placement": placement or {}, **template},
        "Mode": mode or {"Replicated": {"Replicas": 2}},
    }


waiting = maintenance.add_constraint(maintenance.wait_constraint("n1"))


def test_what_this_project_has_changed_for_a_while_is_no_change_by_hand():
    """Taken for one, it was deployed away: a database started on another node, with an empty volume."""
    now = waiting(spec())
    assert diff.service_differences(now, spec(), {}, {"n1"}) == {}
    changed = spec()
    changed["TaskTemplate"]["ContainerSpec"]["Image"] = "db:2@sha256:0"
    assert list(diff.service_differences(now, changed, {}, {"n1"})) == ["TaskTemplate.ContainerSpec.Image"]


def test_a_constraint_that_was_left_after_a_maintenance_is_taken_away():
    """As `docker service rollback` leaves it: no node has that label any more, and the service would wait for ever."""
    now = waiting(spec())
    assert list(diff.service_differences(now, spec(), {})) == ["TaskTemplate.Placement.Constraints"]


@pytest.mark.parametrize(
    ("has", "sent"),
    [
        (spec({"Platforms": [{"Architecture": "arm64", "OS": "linux"}]}), spec()),
        (spec(RestartPolicy={"Condition": "any", "Delay": 5}), spec(RestartPolicy={"Delay": 5})),
        (spec(mode={"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}}), spec(mode={"ReplicatedJob": {}})),
    ],
)
def test_what_the_engine_completes_is_no_change(has, sent):
    """moby, daemon/cluster/convert/service.go; the platforms are stored with a new image alone (docker/cli#386)."""
    assert diff.service_differences(has, sent, {}) == {}


@pytest.mark.parametrize(
    ("change", "path"),
    [
        ({"Labels": {"caddy.file_server": ""}}, "Labels.caddy.file_server"),
        ({"StopGracePeriod": 0}, "StopGracePeriod"),
    ],
)
def test_an_empty_value_that_is_a_setting_is_a_change(change, path):
    changed = spec()
    container = changed["TaskTemplate"]["ContainerSpec"]
    container |= {**change, "Labels": container["Labels"] | change.get("Labels", {})}
    assert list(diff.service_differences(spec(), changed, {})) == [f"TaskTemplate.ContainerSpec.{path}"]
    assert diff.service_differences(changed, changed, {}) == {}


@pytest.mark.parametrize(
    "part",
    [
        {"Args": ["mysqld", "-ptulip"]},
        {"Command": ["redis-server", "--requirepass", "tulip"]},
        {"Healthcheck": {"Test": ["CMD-SHELL", "mysqladmin ping -ptulip"]}},
        {"Labels": {"homepage.widget.key": "tulip"}},
        {"Mounts": [{"Target": "/x", "VolumeOptions": {"DriverConfig": {"Options": {"o": "credential=tulip"}}}}]},
    ],
)
def test_a_change_names_free_text_without_showing_it(part):
    changed = spec()
    changed["TaskTemplate"]["ContainerSpec"] |= part
    for old, new in ((spec(), changed), (changed, spec())):
        shown = str(diff.service_differences(old, new, {}))
        assert (next(iter(part)) in shown, "tulip" in shown) == (True, False)


def test_a_service_that_was_removed_meanwhile_is_all_new():
    assert "TaskTemplate.ContainerSpec.Image" in diff.service_differences({}, spec(), {})


class Engine:
    """An engine with one service, and its task of another spec."""

    def __init__(self, now, of_task, state="running"):
        self.now = {"ID": "s", "Spec": now, "CreatedAt": "2026-01-01T00:00:00Z"}
        status = {"State": state, "Timestamp": "2026-01-01T00:00:01Z"}
        self.task = {"ID": "t", "ServiceID": "s", "NodeID": "n1", "Slot": 1, "DesiredState": "running"}
        self.task |= {"Status": status, "Spec": of_task["TaskTemplate"], "CreatedAt": "2026-01-01T00:00:00Z"}

    def listed(self, kind, _filters=None, status=False):
        return {"services": [self.now], "tasks": [self.task]}[kind]

    def raw_nodes(self):
        return [NODE]

    def nodes(self):
        return [SwarmEntry.of(NODE)]


def test_a_task_goes_on_where_only_the_placement_has_changed():
    """So the engine has it, and the state waited for another task at every apply."""
    one = {"Replicated": {"Replicas": 1}}
    engine = Engine(spec({"Constraints": ["node.role==manager"]}, one), spec(mode=one))
    assert Convergence(engine, "web", False).unfinished() == []


@pytest.mark.parametrize("state", ["rejected", "failed"])
@pytest.mark.parametrize(("role", "is_awaited"), [("manager", True), ("worker", False)])
def test_a_global_service_does_not_wait_for_a_node_that_no_longer_fits(monkeypatch, state, role, is_awaited):
    """After the demotion of a manager, its last Traefik made each apply fail."""
    monkeypatch.setitem(NODE, "Spec", {"Role": role, "Availability": "active"})
    on_managers = spec({"Constraints": ["node.role == manager"]}, {"Global": {}})
    engine = Engine(on_managers, on_managers, state)
    engine.task["DesiredState"] = "shutdown"
    assert bool(Convergence(engine, "web", False).unfinished()) == is_awaited


@pytest.mark.parametrize("mode", ["ReplicatedJob", "GlobalJob"])
def test_a_job_that_was_just_deployed_counts_only_after_its_task_has_run_for_a_while(monkeypatch, mode):
    """A task that is about to fail is "running" for a moment, and one poll can fall into that moment."""
    job = spec(mode={mode: {}})
    engine = Engine(job, job)
    engine.task["DesiredState"] = "complete"
    convergence = Convergence(engine, "web", deployed=True)
    assert len(convergence.unfinished()) == 1
    monkeypatch.setattr(tasks, "MIN_UPTIME", 0)
    assert convergence.unfinished() == []


@pytest.mark.parametrize(("state", "pulling"), [("preparing", True), ("pending", False), ("rejected", False)])
def test_only_an_image_pull_counts_as_progress(state, pulling):
    one = spec(mode={"Replicated": {"Replicas": 1}})
    convergence = Convergence(Engine(one, one, state), "web", deployed=True)
    assert convergence.unfinished()
    assert convergence.pulling == pulling


def test_a_service_that_waits_for_a_node_in_maintenance_is_reported_and_not_deployed():
    engine = Engine(waiting(spec()), spec(), "shutdown")
    convergence = Convergence(engine, "web", False)
    assert convergence.unfinished() == []
    assert convergence.warnings == ["service web_db waits for pi3, which is in maintenance"]
    stack = StackDeployment(engine, SimpleNamespace(node="pi1"), "web", [], None, None)
    with pytest.raises(SwarmError, match="rpiomega maintenance pi3 --end"):
        stack._check_maintenance()


@pytest.mark.parametrize(
    ("value", "shown"),
    [(8080, "8080"), (30000, "30000"), (True, "true"), (123456, "[hidden]"), ("s3cret", "[hidden]")],
)
def test_a_port_in_env_is_in_the_message_about_it_and_a_password_is_not(value, shown):
    said = StackCommand("web", env={"X": value}).redact(
        f"port {str(value).lower()}/tcp is published by service old_web"
    )
    assert said == f"port {shown}/tcp is published by service old_web"


@pytest.mark.parametrize(
    ("spec_changes", "expected"),
    [({}, ["survey"]), ({"service web_db": {"old": None, "new": "db:1"}}, ["lock", "survey", "deploy"])],
)
def test_nodes_are_surveyed_once_and_the_lock_is_taken_only_for_changes(monkeypatch, spec_changes, expected):
    events = []

    @contextlib.contextmanager
    def lock(longer):
        events.append("lock")
        yield SimpleNamespace(check=lambda: None)

    stack = StackDeployment(SimpleNamespace(close=lambda: None), None, "web", [{"a": 1}], None, None, wait=False)
    stubs = {
        "_preflight": lambda test: None,
        "_spec_changes": lambda: spec_changes,
        "_lock": lock,
        "_check_maintenance": lambda: None,
        "_data_changes": lambda: events.append("survey") or {},
        "_deploy": lambda planned: events.append("deploy"),
        "_verify_idempotent": lambda: None,
        "_restart_stopped": lambda test: {},
    }
    for name, stub in stubs.items():
        monkeypatch.setattr(stack, name, stub)
    stack._routing = routing.Routing("web", {}, {})  # as `_spec_changes` sets it
    assert stack.run()[0] is True
    assert events == expected
