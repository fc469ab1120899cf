"""Jobs in Salt's Python, with a real salt-call and a real systemd, over a real sshd."""

import json
import os
import queue
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from systemd_node import TIMEOUT, SaltNode

from omega.agent import rpc, salt_call
from omega.agent.salt_call import JOBS, SaltRequest
from omega.backup import calls
from omega.system import job
from rpiomega.errors import CallError, NodeError, Stopped
from rpiomega.remote import agent
from rpiomega.remote.node import Node
from rpiomega.remote.states import apply_states

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="namespaces are made by root")

MODULE = """
import os, pathlib, signal
from omega.system import execution; from omega.system import job
from omega.system.errors import ClassifiedFailure
from omega.system.polling import until

def echo(value, timeout):
    job.progress("echoing", percent=50)
    job.waiting("for an echo")
    job.note("echoed")
    __context__["retcode"] = 1
    folder = os.environ[job.FOLDER_VARIABLE]
    return {"value": value, "timeout": timeout, "mode": os.stat(f"{folder}/request").st_mode & 0o777}

@execution.errors_of_node
def refuse():
    raise ClassifiedFailure("in_use", "it is in use", "stop it", "volume db")

def crash():
    return len(None)

def die():
    os.killpg(0, signal.SIGKILL)

def wait(gate):
    job.progress("waiting")
    until(lambda: os.path.exists(gate) or job.disconnected(), 100)
    job.progress("disconnected" if job.disconnected() else "released")
    return os.getpid()

def clean():
    (pathlib.Path(__file__).parent / "cleaned").touch()
"""


@pytest.fixture(scope="module")
def machine(module_sshd):
    machine = SaltNode(module_sshd)
    (machine.folder / "states").mkdir()
    try:
        machine.start()
        (machine.modules / "sample.py").write_text(MODULE)
        yield machine
    finally:
        machine.stop()


@pytest.fixture
def connect(machine, pool):
    """Return a function that returns a Node with a connection of its own, and the queue of its events."""

    def connect():
        remote, events = pool(machine.server.settings()).remote(["127.0.0.1"]), queue.Queue()
        remote.connect(10)
        return Node(remote, events.put, wait=20), events

    return connect


@pytest.fixture
def background():
    executor = ThreadPoolExecutor()
    yield executor.submit
    executor.shutdown(wait=False)


def next_event(events, kind):
    while (event := events.get(timeout=TIMEOUT))["event"] != kind:
        pass
    return event


def test_arguments_and_result_arrive_unchanged_and_are_in_no_event(machine, connect):
    node, events = connect()
    value = ["no", "1.10", "a: {b} # c\n\udcff", None, "https://user:hush@host/", {"second": 1, "first": 2}]
    result = node.call("sample.echo", {"timeout": 5}, value=value, local=True)
    assert result == {"value": value, "timeout": 5, "mode": 0o600}
    assert list(result["value"][-1]) == ["second", "first"]
    assert "hush" not in json.dumps(list(events.queue))
    assert next_event(events, "progress")["percent"] == 50
    assert next_event(events, "waiting")["text"] == "for an echo"
    assert next_event(events, "note")["text"] == "echoed"
    assert machine.inside("ls", JOBS) == ""


def test_a_failure_keeps_its_kind_message_and_hint(connect):
    with pytest.raises(CallError) as caught:
        connect()[0].call("sample.refuse")
    error = caught.value
    assert (error.kind, error.message, error.hint) == ("in_use", "volume db: it is in use", "stop it")


@pytest.mark.parametrize(
    ("function", "arguments", "kind"),
    [
        ("sample.absent", {}, "unknown_function"),
        ("sample.crash", {"unexpected": 1}, "invalid_arguments"),
        ("sample.crash", {}, "crashed"),
        ("sample.die", {}, "killed"),
        ("sample.wait", {"gate": "/never", "timeout": 0.1}, "timeout"),
    ],
)
def test_a_call_that_does_not_return_fails_with_a_kind(connect, function, arguments, kind):
    with pytest.raises(CallError) as caught:
        connect()[0].call(function, **arguments)
    assert caught.value.kind == kind


def test_a_function_is_told_of_a_disconnect_and_followed_to_its_end(connect, background):
    node, events = connect()
    call = background(node.call, "sample.wait", gate="/never")
    next_event(events, "progress")
    node.remote.pool.cancel()
    assert isinstance(call.exception(TIMEOUT), Stopped)
    assert next_event(events, "progress")["what"] == "disconnected"


def test_a_detached_job_survives_its_caller_and_a_lost_connection(machine, connect, background, tmp_path):
    (first, first_events), (second, events) = connect(), connect()
    arguments = {"gate": str(tmp_path / "gate"), "detach": True}
    call = background(first.call, "sample.wait", **arguments)
    next_event(first_events, "progress")
    first.remote.pool.cancel()
    assert isinstance(call.exception(TIMEOUT), Stopped)
    call = background(second.call, "sample.wait", **arguments)
    assert next_event(events, "progress")["what"] == "waiting"
    assert len(machine.inside("ls", JOBS).split()) == 1, "the second call has reattached"
    machine.cut()
    (tmp_path / "gate").touch()
    assert isinstance(call.result(TIMEOUT), int)
    assert next_event(events, "progress")["what"] == "released", "no event is sent twice"
    assert machine.inside("ls", JOBS) == ""


def test_the_cleanup_runs_after_a_unit_was_killed(machine, connect, background):
    node, events = connect()
    request = SaltRequest(rpc.Request("sample.wait", {"gate": "/never"}), detach=True, cleanup="sample.clean")
    call = background(node.run_job, request)
    next_event(events, "progress")
    machine.systemctl("kill", "--signal=KILL", "rpiomega-job-*")
    assert call.exception(TIMEOUT).kind == "killed"
    assert (machine.modules / "cleaned").exists()


def test_a_job_that_a_reboot_has_ended_is_not_started_again(machine, connect, background):
    node, events = connect()
    call = background(node.call, "sample.wait", gate="/never", detach=True)
    next_event(events, "progress")
    machine.inside("rm", "-r", JOBS)
    machine.cut()
    assert call.exception(TIMEOUT).kind == "rebooted"
    machine.systemctl("kill", "--signal=KILL", "rpiomega-job-*")


def test_a_listed_function_runs_in_salts_python_without_salt(machine, connect):
    node, _ = connect()
    program = machine.folder / "local/bin/salt-call"
    hidden = program.rename(machine.folder / "hidden")
    try:
        assert node.invoke(calls.acknowledge_vanished) == 0
        with pytest.raises(CallError, match="settings.json") as caught:
            node.query(calls.read_backup_plan, [])
    finally:
        hidden.rename(program)
    assert caught.value.kind == "bad_request"
    assert machine.inside("ls", JOBS) == ""


def test_a_listed_function_that_crashes_logs_its_traceback(connect):
    node, events = connect()
    with pytest.raises(CallError, match="volume: expected str") as caught:
        node.query(calls.list_snapshots, 7)
    assert caught.value.kind == "crashed"
    assert any("Traceback" in event.get("text", "") for event in events.queue)


def test_a_job_outlives_the_upload_of_an_agent_that_was_not_unpacked(tmp_path, monkeypatch):
    upload, folder = tmp_path / "node.pyz", tmp_path / "job"
    folder.mkdir()
    upload.write_bytes(agent.zipapp())
    monkeypatch.syspath_prepend(upload)
    _, *arguments = salt_call._prepare_agent(folder)
    upload.unlink()
    request = json.dumps(rpc.to_json(SaltRequest(rpc.Request("os.getcwd", {}))))
    subprocess.run([sys.executable, *arguments], input=request.encode(), env={job.FOLDER_VARIABLE: folder}, check=True)
    assert "os.getcwd is not listed" in (folder / "events").read_text()


def test_a_minion_without_the_formulas_modules_applies_states_as_a_state_job(machine, connect):
    # Other processes detect a running state job by the function's name in this directory.
    registered = f"grep -rqa state.apply {machine.folder}/salt/var/cache/salt/minion/proc"
    states = {"registered": {"cmd.run": [{"name": registered}]}, "broken": {"test.fail_without_changes": []}}
    (machine.folder / "states/sample.sls").write_text(json.dumps(states))
    (machine.folder / "states/rpiomega").mkdir()
    (machine.folder / "states/rpiomega/modules.sls").write_text("{}")
    node, events = connect()
    unsynced = machine.modules.rename(machine.folder / "unsynced")
    try:
        with pytest.raises(NodeError) as caught:
            apply_states(node, ["sample"])
    finally:
        unsynced.replace(machine.modules)
    assert caught.value.message == "broken: Failure!"
    assert next_event(events, "state")["total"] == 2


def test_states_are_counted_and_only_final_failures_are_reported_at_once_without_secrets(machine, connect):
    second_try = f"! mkdir {machine.folder}/tried"
    states = {
        "retried": {"cmd.run": [{"name": second_try}, {"retry": {"attempts": 2, "interval": 0}}]},
        "broken": {"cmd.run": [{"name": "echo password=hush >&2; false"}]},
        "skipped": {"test.nop": [{"require": ["broken"]}]},
        "last": {"test.nop": []},
    }
    (machine.folder / "states/counted.sls").write_text(json.dumps(states))
    node, events = connect()
    node.call("state.apply", mods="counted", local=True)
    reported = [event for event in events.queue if event["event"].startswith("state")]
    assert [(event["id"], event.get("number") or event["message"]) for event in reported] == [
        ("retried", 1),
        ("retried", 1),
        ("broken", 2),
        ("broken", "password=[hidden]"),
        ("last", 4),
    ]
    assert "hush" not in json.dumps(list(events.queue))


def test_reporting_does_nothing_outside_a_job():
    job.progress("working")
    job.note("done")
    assert not job.disconnected()
