"""The output of `rpiomega backup now` and `drill` for several nodes, some of which fail."""

import json

import pytest
from click.testing import CliRunner
from fake_node import FakeNode

from omega.backup.jobs import BackupFollowResult, BackupStart, BackupStartResult, follow_backup
from rpiomega.commands import cli
from rpiomega.errors import NodeError
from rpiomega.remote import reach

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [manager]}
    w: {address: 192.168.1.12}
  backup: {bucket: home-backup}
"""
FILES = {"name": "files", "mode": "hot", "bytes_added": 2_500_000, "bytes_total": 120_000_000, "files": 12, "ok": True}
GOOD = {"started": 100, "ended": 108, "ok": True, "groups": [FILES]}


def broken(name, hint):
    return {"name": name, "mode": "dump", "ok": False, "message": f"{name} is broken", "hint": hint}


@pytest.fixture
def call(tmp_path, monkeypatch):
    """call("now", m=RESULT, ...) runs `rpiomega backup now`; a node without a result is not reached."""
    (tmp_path / "site.sls").write_text(SITE)

    def called(*arguments, **results):
        def board(pool, site, node, log):
            if node.name not in results:
                raise NodeError("no route to host", "switch it on")
            return type("Remote", (), {"connect": lambda self, wait: None, "name": node.name})()

        def follow(node, _step):
            node.on_event({"event": "start", "step": "follow_backup"})
            node.on_event({"event": "progress", "step": "follow_backup", "what": "saving", "group": "volume:db"})
            return BackupFollowResult(results[node.remote.name], "")

        monkeypatch.setattr(reach, "board", board)
        FakeNode({BackupStart: BackupStartResult(False, ""), follow_backup: follow}).install(monkeypatch)
        options = ["--site", str(tmp_path / "site.sls"), "--log-dir", str(tmp_path / "logs")]
        return CliRunner().invoke(cli.main, ["backup", *arguments, *options])

    return called


def test_saved_data_including_partial_results_is_shown_before_failures(call):
    part = {**GOOD, "ok": False, "groups": [FILES, broken("volume:db", "docker start db")]}
    done = call("now", m=GOOD, w=part)
    assert done.exit_code == 1
    saved, _, failed = done.output.partition("a: connecting: no route to host\n")
    for line in (
        "m: saved in 8 s: 1 snapshot, 2.5 MB added of 120 MB\n",
        "w: saved in 8 s: 1 of 2 snapshots, 2.5 MB added of 120 MB\n",
    ):
        assert line in saved, done.output
    assert "w: backup: volume:db: volume:db is broken\n  next: docker start db\n" in failed


def test_an_error_that_several_nodes_have_is_printed_once(call):
    part = {**GOOD, "ok": False, "groups": [broken("volume:db", "docker start db")]}
    (line,) = [line for line in call("now", m=part, w=part).output.splitlines() if "is broken" in line]
    assert sorted(line.partition(":")[0].split(", ")) == ["m", "w"]


@pytest.mark.parametrize("command", ["now", "drill"])
def test_the_progress_is_only_in_the_log(call, tmp_path, command):
    done = call(command, "m", m=GOOD)
    assert (done.exit_code, len(done.output.splitlines())) == (0, 1), done.output
    log = (tmp_path / "logs/m.log").read_text()
    assert "saving volume:db" in log and "follow_backup" not in log


def test_json_has_the_result_of_a_run_that_failed_beside_its_error(call):
    part = {**GOOD, "ok": False, "groups": [FILES, broken("volume:db", "docker start db")]}
    done = call("now", "--json", m=GOOD, w=part)
    found = json.loads(done.stdout)
    assert (done.exit_code, found["results"], sorted(found["errors"])) == (1, {"m": GOOD, "w": part}, ["a", "w"])


def test_a_drill_that_failed_shows_how_many_checks_passed(call):
    checks = [{"name": "files", "ok": True}, {"name": "repository", "ok": False, "message": "pack 1 is missing"}]
    done = call("drill", m={**GOOD, "checks": checks[:1]}, w={**GOOD, "ok": False, "checks": checks})
    assert done.exit_code == 1
    assert "m: the backup can be restored: 1 check passed in 8 s\n" in done.output
    assert "w: the drill failed: 1 of 2 checks passed in 8 s\n" in done.output
    assert "w: restore drill: repository: pack 1 is missing\n" in done.output
