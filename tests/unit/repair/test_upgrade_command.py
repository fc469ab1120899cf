"""`rpiomega upgrade` on the workstation, with a fake master."""

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.board.formula.site_files import SiteFiles
from omega.cluster.membership import Membership
from rpiomega.commands.cli import main
from rpiomega.errors import CallError
from rpiomega.remote.node import Node, Outcome
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.repair import upgrade
from rpiomega.repair.upgrade import PlannedStep, format_plan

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
    monkeypatch.setattr(upgrade.preflight, "check_master", lambda *_: Membership([], site=SITE))
    monkeypatch.setattr(upgrade, "reboot", lambda *_: "second boot")
    return FakeNode().install(monkeypatch)


def step(label):
    action, _, node = label.partition(" ")
    return {"action": action, "node": node, "reason": "", "downtime": {}}


def result(status, steps=(), problems=()):
    return {"status": status, "steps": list(steps), "problems": list(problems), "warnings": ["traefik"], "hint": ""}


def test_the_master_is_rebooted_and_the_upgrade_resumed(invoke, master):
    def run(node, _arguments):
        node.on_event({"event": "progress", "what": f"step in the {node.remote}"})
        return result("reboot_required" if node.remote == "first boot" else "completed")

    master.answers["upgrade.run"] = run
    done = invoke("docker", "--skip", "pi3", "--no-backup")
    assert done.exit_code == 0, done.output
    assert done.stdout.index("first boot") < done.stdout.index("reboot pi1") < done.stdout.index("second boot")
    site_file, first, second = master.sent
    assert (site_file.site, master.dry_runs) == (SITE, [False])
    assert first == second
    assert first[1].items() >= {"components": "docker", "skip": "pi3", "backup": False, "reboot": True}.items()
    assert not master.options[0]["detach"], "a disconnect must stop the upgrade"


@pytest.mark.parametrize("error", [CallError("state_failed", "pi2: disk full"), SshError("other", "lost", "")])
def test_a_failed_call_fails_the_upgrade(invoke, master, error):
    master.answers["upgrade.run"] = error
    done = invoke()
    assert (done.exit_code, done.exception.__cause__.errors) == (1, {"pi1": error})


def test_an_interrupted_upgrade_is_not_a_success(invoke, master):
    master.answers["upgrade.run"] = result("interrupted")
    assert invoke().exit_code == 130


@pytest.mark.parametrize("problems", [[], [{"kind": "disk_space", "message": "pi2 is full", "hint": "df -h"}]])
def test_a_dry_run_plans_with_the_local_site_file_and_fails_on_a_problem(invoke, master, problems):
    master.answers[SiteFiles] = Outcome("would change", ["+docker"], "", None)
    master.answers["upgrade.run"] = result("planned", [step("install pi2")], problems)
    done = invoke("--dry-run")
    assert done.exit_code == len(problems)
    assert "install   pi2" in done.stdout
    assert "traefik" in done.stderr
    assert all(problem["hint"] in done.stderr for problem in problems)
    _, arguments = master.sent[-1]
    assert (master.dry_runs, arguments["test"], set(arguments["site"])) == (
        [True],
        True,
        {"docker", "consul", "ingress"},
    )


def test_the_plan_lists_stopped_services_and_up_to_date_nodes():
    steps = [PlannedStep("drain", "pi2", "first", {"db": "local volume"}), PlannedStep("rebalance", "", "second", {})]
    assert format_plan(steps, ["pi2", "worker"]) == [
        "drain     pi2     first",
        "                  service db stops on this node: local volume",
        "rebalance         second",
        "          worker  nothing to do",
    ]
    assert format_plan([], ["pi1", "pi2"]) == ["nothing to do"]


@pytest.mark.parametrize(
    ("arguments", "culprit"),
    [
        (["docker", "--skip", "pi9"], "pi9"),
        (["kernel"], "kernel"),
    ],
)
def test_bad_arguments_are_refused_before_any_connection(invoke, monkeypatch, arguments, culprit):
    monkeypatch.setattr("rpiomega.remote.session.Pool", None)
    done = invoke(*arguments)
    assert done.exit_code == 2
    assert culprit in done.stderr
