"""`rpiomega upgrade` on the workstation, with a fake master."""

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from rpiomega.actions import upgrade
from rpiomega.actions.upgrade import PlannedStep, format_plan
from rpiomega.commands.cli import main
from rpiomega.errors import CallError
from rpiomega.node.steps.formula import SiteFile
from rpiomega.provision.bootstrap import Bootstrap
from rpiomega.remote.node import Node, Outcome
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError

SITE = """
rpiomega:
  cluster: home
  nodes:
    pi1: {address: 192.168.1.10, roles: [master, manager]}
    pi2: {address: 192.168.1.11, roles: [manager]}
    pi3: {address: 192.168.1.12, roles: [manager]}
    pi4: {address: 192.168.1.13}
"""


@pytest.fixture
def invoke(tmp_path):
    (tmp_path / "site.sls").write_text(SITE)
    options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
    return lambda *arguments: CliRunner().invoke(main, ["upgrade", *arguments, *options])


@pytest.fixture
def master(monkeypatch):
    """The master, whose connection is named "first boot" until it is rebooted."""
    monkeypatch.setattr(Session, "node", lambda *_: Node("first boot"))
    monkeypatch.setattr(upgrade.preflight, "membership", lambda remote: None)
    monkeypatch.setattr(upgrade.preflight, "refusals", lambda *_: {})
    monkeypatch.setattr(upgrade, "reboot", lambda *_: "second boot")
    return FakeNode().install(monkeypatch)


def step(label):
    action, _, node = label.partition(" ")
    return {"action": action, "node": node, "reason": "", "downtime": {}}


def result(status, steps=(), problems=()):
    return {"status": status, "steps": list(steps), "problems": list(problems), "hint": ""}


def send_progress(node, labels, stop_in=None):
    """Send the events of an upgrade with these steps, up to the start of the step `stop_in`."""
    node.on_event({"event": "progress", "what": "planned", "steps": [step(label) for label in labels]})
    for label in labels:
        node.on_event({"event": "progress", "what": "started", **step(label)})
        if label == stop_in:
            return
        node.on_event({"event": "progress", "what": "finished", "seconds": 1.0, **step(label)})


def finished_steps(output):
    return [
        tuple(line.split(": ")[:2]) for line in output.splitlines() if line.endswith(" s)") and line.count(":") == 2
    ]


def test_the_master_is_rebooted_and_the_upgrade_resumed(invoke, master):
    def run(node, _arguments):
        if node.remote == "first boot":
            send_progress(node, ["save", "install pi2", "reboot pi1", "wait pi1", "install pi4"], stop_in="reboot pi1")
            return result("reboot_required")
        send_progress(node, ["wait pi1", "install pi4"])
        return result("completed")

    master.answers["upgrade.run"] = run
    done = invoke("docker", "--skip", "pi3", "--no-backup")
    assert done.exit_code == 0, done.output
    expected = [("pi1", "save"), ("pi2", "install"), ("pi1", "reboot"), ("pi1", "wait"), ("pi4", "install")]
    assert finished_steps(done.stdout) == expected
    site_file, first, second = master.sent
    assert (site_file, master.dry_runs) == (SiteFile(SITE), [False])
    assert first == second
    assert first[1].items() >= {"components": "docker", "skip": "pi3", "backup": False, "reboot": True}.items()
    assert not master.options[0]["detach"], "a disconnect must stop the upgrade"


@pytest.mark.parametrize(
    ("error", "node"),
    [(CallError("state_failed", "the disk is full", ""), "pi2"), (SshError("other", "connection lost", ""), "pi1")],
)
def test_an_error_is_reported_for_the_node_that_caused_it(invoke, master, error, node):
    def run(connected, _arguments):
        send_progress(connected, ["install pi3", "install pi2", "install pi4"], stop_in="install pi2")
        connected.on_event({"event": "note", "text": "pi2 is back in service"})
        return error

    master.answers["upgrade.run"] = run
    done = invoke()
    assert done.exit_code == 1
    assert done.exception.__cause__.errors == {node: error}
    assert "pi2 is back in service" in done.stdout
    assert "pi3: done" in done.stdout
    assert "pi4: done" not in done.stdout


def test_an_interrupted_upgrade_is_not_a_success(invoke, master):
    master.answers["upgrade.run"] = result("interrupted")
    assert invoke().exit_code == 130


@pytest.mark.parametrize("problems", [[], [{"kind": "disk_space", "message": "pi2 is full", "hint": "df -h"}]])
def test_a_dry_run_plans_with_the_local_site_file_and_fails_on_a_problem(invoke, master, problems):
    master.answers[SiteFile] = Outcome("would change", ["+docker"], "", None)
    master.answers["upgrade.run"] = result("planned", [step("install pi2")], problems)
    done = invoke("--dry-run")
    assert done.exit_code == len(problems)
    assert "install   pi2" in done.stdout
    assert all(problem["hint"] in done.stderr for problem in problems)
    _, arguments = master.sent[-1]
    assert (master.dry_runs, arguments["test"], set(arguments["site"])) == ([True], True, {"docker", "consul", "b2"})


def test_the_plan_lists_stopped_services_and_up_to_date_nodes():
    steps = [PlannedStep("save", "", "first", {}), PlannedStep("drain", "pi2", "second", {"db": "local volume"})]
    assert format_plan(steps, ["pi2", "worker"]) == [
        "save              first",
        "drain     pi2     second",
        "                  service db stops: local volume",
        "          worker  nothing to do",
    ]
    assert format_plan([], ["pi1", "pi2"]) == ["nothing to do"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [([], [["pi1"], ["pi2", "pi3", "pi4"]]), (["--canary", "pi4", "--skip", "pi3"], [["pi1", "pi4"], ["pi2"]])],
)
def test_salt_is_upgraded_on_the_master_before_the_minions(invoke, monkeypatch, arguments, expected):
    groups = []

    def run(self, bulk):
        groups.append(list(bulk.rows))
        return bulk.run(lambda row: None, lambda: None)

    monkeypatch.setattr(Bootstrap, "run", run)
    assert invoke("salt", *arguments).exit_code == 0
    assert groups == expected


@pytest.mark.parametrize(
    ("diffs", "summary"),
    [
        ({"salt": ["+Pin: version 3008.*", "salt 3007.1 -> 3008"], "sources": ["x"]}, "salt 3007.1 -> 3008"),
        ({"salt": ["install salt-minion 3008"]}, "install salt-minion 3008"),
        ({"sources": ["x"], "clock": ["y"]}, "sources, clock"),
        ({}, "nothing to do"),
    ],
)
def test_a_dry_run_shows_the_salt_change_of_each_node(invoke, monkeypatch, diffs, summary):
    def run(self, bulk):
        return bulk.run(lambda row: row.diffs.update(diffs), lambda: None)

    monkeypatch.setattr(Bootstrap, "run", run)
    done = invoke("salt", "--dry-run")
    assert done.exit_code == 0
    nodes = [line.split(":")[0] for line in done.stdout.splitlines() if line.endswith(summary)]
    assert nodes == ["pi1", "pi2", "pi3", "pi4"]


@pytest.mark.parametrize(
    ("arguments", "culprit"),
    [
        (["docker", "--skip", "pi9"], "pi9"),
        (["kernel"], "kernel"),
        (["--skip", "pi2", "--canary", "pi2"], "pi2"),
        (["salt", "--skip", "pi1"], "pi1"),
    ],
)
def test_bad_arguments_are_refused_before_any_connection(invoke, monkeypatch, arguments, culprit):
    monkeypatch.setattr("rpiomega.remote.session.Pool", None)
    done = invoke(*arguments)
    assert done.exit_code == 2
    assert culprit in done.stderr
