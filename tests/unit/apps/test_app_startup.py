"""When a new version has failed, and when it is left running. Hours pass on a simulated clock."""

import fcntl
import math
import os
import subprocess
import time

import pytest
from simulated_docker import STATUS, SimulatedNode, version_of

from omega.agent import rpc
from omega.apps.model.version import Forward, WebPort
from omega.apps.run import activity, control, journal, logs, readiness, recovery, release, sockets, urls
from omega.apps.run.activity import ContainerUsage
from omega.apps.run.release import Activation, ReleaseOptions
from omega.apps.run.runtime import App
from omega.system import job, timer
from omega.system.errors import Cancelled

TIMEOUT = 300
MIGRATION = 1800  # seconds
# {what a version does: its usage and its newest log line after so many seconds}
BEHAVIOURS = {
    "nothing": lambda seconds: (ContainerUsage(seconds / 100), "started"),
    "logs errors": lambda seconds: (ContainerUsage(), f"attempt {seconds} failed"),
    "logs the time": lambda seconds: (ContainerUsage(), f"12:00:{seconds} alive"),
    "logs progress": lambda seconds: (ContainerUsage(), f"converted row {seconds}"),
    "computes": lambda seconds: (ContainerUsage(seconds), ""),
    "writes": lambda seconds: (ContainerUsage(io=seconds * 10**6), ""),
}


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = SimulatedNode(tmp_path, monkeypatch)
    node.now = 0
    node.ready_at = None
    node.behaviour = "nothing"
    node.shown = []

    def sleep(seconds):
        node.now += 60
        if node.now == node.ready_at:
            node.containers["web"]["Status"] = "Up"

    monkeypatch.setattr(time, "sleep", sleep)
    monkeypatch.setattr(time, "monotonic", lambda: node.now)
    monkeypatch.setattr(timer, "load_counters", dict)
    monkeypatch.setattr(activity, "usage_of", lambda pids: BEHAVIOURS[node.behaviour](node.now)[0])
    monkeypatch.setattr(logs, "last_lines", lambda *arguments: {"web": [BEHAVIOURS[node.behaviour](node.now)[1]]})
    node.add_supervisor()
    node.open_ports.add(80)
    update(node, "old")
    return node


def update(node, image, unattended=False, sleep=None, is_rollback=False, **fields):
    options = ReleaseOptions(TIMEOUT, unattended=unattended, is_rollback=is_rollback)
    request = rpc.Request.of(release.activate, version_of(image, **fields), options)
    return Activation(**rpc.execute(request, job.Caller(sleep=sleep or time.sleep, show_log=node.shown.append)))


def cancel(seconds):
    raise Cancelled


@pytest.mark.parametrize(
    ("image", "behaviour", "running"),
    [("slow", "nothing", "slow"), ("unhealthy", "computes", "unhealthy"), ("unhealthy", "nothing", "old")],
)
def test_at_the_timeout_only_a_version_with_errors_that_does_no_work_is_stopped(node, image, behaviour, running):
    node.behaviour = behaviour
    assert update(node, image).is_starting == (running == image)
    assert node.now == TIMEOUT
    assert node.running == {"db", running}
    assert node.app.installed() == version_of(running)
    assert node.shown


@pytest.mark.parametrize("unattended", [False, True])
def test_the_start_period_outlasts_the_timeout(node, unattended):
    node.containers["db"]["Healthcheck"] = {"StartPeriod": (MIGRATION + 1) * 10**9}
    node.ready_at = MIGRATION
    assert not update(node, "slow", unattended).error


@pytest.mark.parametrize("behaviour", BEHAVIOURS)
def test_unattended_a_version_gets_time_while_it_works_and_is_undone_if_it_hangs(node, behaviour):
    node.behaviour = behaviour
    node.ready_at = MIGRATION
    update(node, "slow", unattended=True)
    assert node.running == {"db", "slow" if behaviour in ("logs progress", "computes", "writes") else "old"}
    assert not journal.phase("shop")


@pytest.mark.parametrize(("behaviour", "running"), [("computes", "old"), ("writes", "slow")])
def test_an_endless_loop_is_undone_and_endless_writing_is_left_to_the_owner(node, behaviour, running):
    node.behaviour = behaviour
    assert update(node, "slow", unattended=True).error
    assert node.running == {"db", running}
    assert not journal.phase("shop")


def test_unattended_a_job_that_hangs_is_undone(node, monkeypatch):
    def compose(app, version, *arguments):
        node._compose(version, *arguments)
        app.wait("a job", lambda: "new" not in node.running)

    monkeypatch.setattr(App, "compose", compose)
    update(node, "new", unattended=True)
    assert node.running == {"db", "old"}


@pytest.mark.parametrize(
    ("status", "behaviour", "running"), [(500, "computes", "old"), (503, "nothing", "old"), (503, "writes", "new")]
)
def test_a_page_that_has_worked_must_work_again(node, monkeypatch, status, behaviour, running):
    monkeypatch.setattr(urls, "request", lambda url: urls.Answer("old" in node.running, f"status {status}"))
    node.behaviour = behaviour
    fields = {"forwards": [Forward("web", 80)], "service": {"container_name": "web"}}
    update(node, "old", **fields)
    assert update(node, "new", **fields).error
    assert node.running == {"db", running}


@pytest.fixture
def broker(node, monkeypatch):
    """The fields of a version that publishes a port. The image "new" opens it only at `node.opens_at`."""
    add_container = node.add_container
    node.opens_at = math.inf
    node.details = {"Pid": 1}

    def add_process(name, **fields):
        add_container(name, **fields)
        node.containers[name]["details"] |= node.details

    def ports(pid, protocol):
        return [1883] if "old" in node.running or node.now >= node.opens_at else []

    monkeypatch.setattr(node, "add_container", add_process)
    monkeypatch.setattr(sockets, "namespace_ports", ports)
    fields = {"service": {"ports": [{"published": "1883", "target": 1883}]}}
    update(node, "old", **fields)
    return fields


@pytest.mark.parametrize("unattended", [False, True])
@pytest.mark.parametrize(
    ("details", "behaviour", "running"),
    [
        ({}, "nothing", "old"),
        ({}, "logs progress", "new"),
        ({"Health": {}}, "logs progress", "old"),
        ({"Health": {}}, "computes", "new"),
        ({"Health": {}}, "writes", "new"),
    ],
)
def test_a_port_must_open_again_unless_the_version_is_at_work(node, broker, unattended, details, behaviour, running):
    node.details |= details
    node.behaviour = behaviour
    node.opens_at = MIGRATION
    error = update(node, "new", unattended, **broker).error
    assert node.running == {"db", running}
    assert node.now >= TIMEOUT
    assert ("1883/tcp" in error) != (unattended and running == "new")


def test_a_page_whose_port_stays_closed_is_rolled_back(node, broker, monkeypatch):
    monkeypatch.setattr(readiness, "working_pages", lambda *_: [WebPort("web", 1883)])
    update(node, "new", **broker)
    assert node.running == {"db", "old"}


def test_a_port_may_open_a_while_after_a_long_start(node, broker, monkeypatch):
    monkeypatch.setitem(STATUS, "new", STATUS["slow"])
    node.details["Health"] = {}
    node.behaviour = "logs progress"
    node.ready_at = MIGRATION
    node.opens_at = MIGRATION + 120
    assert not update(node, "new", unattended=True, **broker).error


@pytest.mark.parametrize(("opens_at", "running"), [(120, "new"), (math.inf, "old")])
def test_after_a_power_cut_the_journal_has_the_ports(node, broker, opens_at, running):
    node.opens_at = opens_at
    update(node, "new", sleep=cancel, **broker)
    del node.containers["web"]
    recovery.attempt("shop")
    assert node.running == {"db", running}
    assert not journal.phase("shop")


def test_the_owner_may_return_to_a_version_without_the_port(node, broker):
    assert not update(node, "new", is_rollback=True, **broker).error


@pytest.mark.parametrize(("unattended", "running"), [(False, "slow"), (True, "old")])
def test_the_node_watches_on_after_its_caller_is_gone(node, unattended, running):
    assert update(node, "slow", unattended, sleep=cancel).is_starting
    assert control.read_state("shop").phase == journal.STARTING
    recovery.attempt("shop")
    assert node.running == {"db", running}
    assert not journal.phase("shop")


def test_the_watch_gives_way_to_a_command_and_ends_with_the_owners_stop(node, monkeypatch):
    update(node, "slow")
    with open(f"{node.app.runtime}/lock.wanted") as wanted:
        monkeypatch.setattr(time, "sleep", lambda seconds: fcntl.flock(wanted, fcntl.LOCK_SH))
        recovery.attempt("shop")
    assert journal.phase("shop") == journal.STARTING
    control.stop("shop", [])
    recovery.attempt("shop")
    assert not node.running


def test_without_a_supervisor_the_node_starts_nothing(node):
    update(node, "slow")
    node.containers.clear()
    recovery.attempt("shop")
    assert not node.running


def test_the_usage_of_a_process_includes_its_children_and_no_other():
    script = "(i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; echo; read line); true"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        assert 0 < activity.usage_of([shell.pid]).cpu < activity.usage_of([os.getpid()]).cpu
    assert activity.usage_of([0]) == ContainerUsage()
