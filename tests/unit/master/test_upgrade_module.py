"""`upgrade.run` as a job of `Node.call`: its events and results are those that the workstation reads."""

import fcntl
import json
import runpy
from pathlib import Path

import pytest
from salt.exceptions import CommandExecutionError
from test_upgrade_run import NEW, OLD, Cluster

from omega.master.upgrade import journal, minions
from omega.system import job, layout, schema
from rpiomega.repair.upgrade import UpgradeResult

MODULE = Path(__file__).parents[3] / "_modules/upgrade.py"


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


@pytest.fixture
def run(cluster, monkeypatch, tmp_path):
    """`upgrade.run` on the master, with `tmp_path` as the job's directory."""
    function = runpy.run_path(str(MODULE), {"__opts__": {"id": "pi1"}})["run"]
    function.__wrapped__.__globals__.update(_site=lambda: cluster.site, _client=lambda: None)
    monkeypatch.setattr(layout, "UPGRADE_LOCK", str(tmp_path / "lock"))
    monkeypatch.setattr(layout, "UPGRADE_JOURNAL", str(tmp_path / "journal.json"))
    monkeypatch.setattr(minions, "UpgradeMinions", lambda: cluster.minions)
    monkeypatch.setenv(job.FOLDER_VARIABLE, str(tmp_path))
    return lambda *arguments, **keywords: schema.decode(UpgradeResult, function(*arguments, **keywords), "result")


def test_a_test_run_returns_the_plan_and_writes_nothing(run, tmp_path):
    result = run("docker", skip="pi4", test=True)
    assert (result.status, {step.node for step in result.steps}) == ("planned", {"", "pi1", "pi2", "pi3"})
    assert list(tmp_path.iterdir()) == []


def test_a_run_reports_the_start_and_the_end_of_each_step(run, tmp_path):
    result = run("docker")
    saved, *lines = [json.loads(line)["what"] for line in (tmp_path / "events").read_text().splitlines()]
    labels = [line.partition(":")[0] for line in lines]
    assert "pi1:/swarm.tar.gz" in saved
    assert result.status == "completed"
    assert labels[::2] == labels[1::2] == [f"{step.action} {step.node}".strip() for step in result.steps]
    assert run("docker").steps == []


def test_a_second_run_is_refused_and_told_about_the_first(run):
    with journal.upgrade_lock("eva@laptop", "consul") as first, pytest.raises(CommandExecutionError) as raised:
        first.update(step="drain pi2")
        run("docker")
    assert raised.value.__cause__.kind == "locked"
    assert all(detail in str(raised.value) for detail in ("eva@laptop", "consul", "drain pi2"))


def test_the_journal_of_an_interrupted_run_is_resumed(run, cluster):
    cluster.minions.version = dict.fromkeys(cluster.minions.version, NEW)
    with journal.upgrade_lock("eva@laptop", "docker") as interrupted:
        interrupted.update_node("pi2", boot_id="")
    assert [(step.action, step.node) for step in run("docker").steps] == [("wait", "pi2")]
    assert journal.read()["nodes"] == {}


def test_a_disconnect_stops_the_run_before_its_next_step(run, cluster, monkeypatch, tmp_path):
    drain = cluster.minions.swarm_drain
    with (tmp_path / "caller").open("w") as caller:
        fcntl.flock(caller, fcntl.LOCK_EX)

        def disconnect_during_drain(*arguments, test=False, **keywords):
            if not test:
                caller.close()
            return drain(*arguments, test=test, **keywords)

        monkeypatch.setattr(cluster.minions, "swarm_drain", disconnect_during_drain)
        assert run("docker").status == "interrupted"
    assert (set(cluster.minions.version.values()), cluster.minions.drained) == ({OLD}, set())
    (tmp_path / "caller").unlink()
    assert run("docker").status == "completed"
    assert set(cluster.minions.version.values()) == {NEW}


def test_the_reboot_of_the_master_is_left_to_the_caller(run, cluster):
    cluster.minions.reboot_required = {"pi1"}
    assert run("os").status == "reboot_required"


@pytest.mark.parametrize("arguments", [{"components": "kernel"}, {"skip": "pi9"}])
def test_a_bad_request_is_refused(run, arguments):
    with pytest.raises(CommandExecutionError) as raised:
        run(**arguments)
    assert raised.value.__cause__.kind == "bad_request"
