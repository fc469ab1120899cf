"""`rpiomega restore`: a unit of a real systemd runs the formula's functions with a real restic, over a real sshd."""

import getpass
import json
import os
import pathlib
import shutil
import subprocess
import sys
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import restic_program
from click.testing import CliRunner
from fake_node import FakeNode
from systemd_node import SITE, TIMEOUT, SaltNode

from omega.agent.board import Board
from omega.backup import status as backup
from omega.backup.lock import run_lock
from omega.backup.restore.calls import restore_node, restore_volume
from omega.backup.restore.common import progress_callback
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.errors import RestoreError
from omega.system import job, process, rfc3339
from rpiomega.backup import restore_call
from rpiomega.commands import cli
from rpiomega.errors import CallError, NodeError
from rpiomega.remote import managers

NAME = "no\nte: {x} \udcff"  # a line break, what YAML reads as a mapping, and a byte that is no text


class RestoreNode(SaltNode):
    """A node with Salt's minion, restic and a repository with one snapshot of `data`."""

    def start(self):
        folder = self.folder
        self.data = folder / "data"
        self.data.mkdir()
        (self.data / NAME).write_text("as it was saved")
        backup = folder / "backup"
        backup.mkdir()
        (backup / "password").write_text("for tests only")
        (backup / "repository").write_text(str(folder / "repo"))
        (backup / "settings.json").write_text(json.dumps({"node": "pi-1", "paths": [str(self.data)]}))
        command = [restic_program.path(), "-r", str(folder / "repo"), "-p", str(backup / "password"), "--no-cache"]
        subprocess.run([*command, "init"], check=True, capture_output=True, timeout=TIMEOUT)
        tags = "rpiomega,group=files,run=1,mode=hot"
        saved = [*command, "backup", "--tag", tags, "--host", "pi-1", "--time", "2026-01-02 12:00:00", str(self.data)]
        subprocess.run(saved, check=True, capture_output=True, timeout=TIMEOUT)
        super().start()
        shutil.copytree(backup, folder / "etc/rpiomega/backup", dirs_exist_ok=True)
        self.install("restic", command[0])
        # Keep what a restore replaces, and its records, out of this machine's folders.
        self.inside("mount", "--bind", str(self.data), str(self.data))
        self.inside("mount", "-t", "tmpfs", "none", "/srv")


@pytest.fixture
def node(sshd):
    node = RestoreNode(sshd)
    (sshd.folder / "no_config").write_text("")
    node.start()
    yield node
    node.stop()


@pytest.fixture
def line(tmp_path):
    """Return a function that returns the words after `rpiomega`."""

    def line(*arguments, bucket="home-backup", port=9):
        values = {"user": getpass.getuser(), "port": port, "key": tmp_path / "key", "folder": tmp_path}
        (tmp_path / "site.sls").write_text(SITE.format(**values, bucket=bucket))
        (tmp_path / "no_config").write_text("")
        (tmp_path / "key").touch()
        base = ["--site", tmp_path / "site.sls", "--log-dir", tmp_path / "logs", "--wait", "20"]
        return ["restore", *arguments, *map(str, base), "--ssh-config", str(tmp_path / "no_config")]

    return line


@pytest.fixture
def run(node, line):
    """Run `rpiomega restore ARGUMENTS`: exit code, output."""

    def run(*arguments):
        command = [sys.executable, "-m", "rpiomega", *line(*arguments, port=node.server.port)]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=120, check=False, stdin=subprocess.DEVNULL
        )

    return run


@pytest.mark.skipif(os.geteuid() != 0, reason="namespaces are made by root")
def test_a_file_is_restored_on_its_node_and_the_previous_one_is_kept(run, node):
    notes = node.data / NAME
    notes.write_text("changed since")
    shown = run("file", f"pi-1:{notes}", "--dry-run")
    assert shown.returncode == 0, shown.stderr
    assert f"restore {node.data}/no\\nte: {{x}} \\udcff" in shown.stdout
    assert notes.read_text() == "changed since"
    done = run("file", f"pi-1:{notes}", "--yes", "--json")
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)["result"]
    assert notes.read_text() == "as it was saved"
    assert pathlib.Path(result["kept"]).read_text() == "changed since"
    absent = run("file", f"pi-1:{node.data}/absent", "--yes")
    assert absent.returncode == 1
    assert "absent: not in the snapshot from 2026-01-02" in absent.stdout + absent.stderr
    assert node.inside("ls", "/run/rpiomega/jobs") == ""


@pytest.mark.skipif(os.geteuid() != 0, reason="namespaces are made by root")
def test_the_drill_of_the_timer_runs_without_a_master_and_fails_by_its_exit_code(node):
    command = "/usr/local/bin/salt-call --local --retcode-passthrough --out=json backup_restore.drill; echo $?"
    said = node.inside("sh", "-c", command)
    report = json.loads(said[: said.rindex("}") + 1])["local"]
    assert said.split()[-1] == "1"
    causes = {one["name"]: one["message"] for one in report["checks"]}
    assert causes == {"snapshots": "", "files": "the snapshot has no rpiomega-manifest.json", "repository": ""}
    assert node.state()["drill"] == report


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["file", "/home/pi/notes", "--yes"], "NODE:PATH, such as"),
        (["file", "pi-1:notes", "--yes"], "NODE:PATH, such as"),
        (["file", "pi-1:/", "--yes"], "name a folder below it"),
        (["file", "pi-1:/home", "--yes", "--to", "here"], "--to"),
        (["file", "pi-1:/home", "--yes", "--at", "yesterday"], "is not a time"),
        (["file", "pi-1:/home", "--yes", "--at", "2999-01-01"], "is in the future"),
        (["file", "pi-1:/home"], "--yes"),
        (["volume", "db", "--json"], "--yes"),
        (["volume", "db", "--node", "pi-9", "--yes"], "pi-9"),
    ],
)
def test_bad_input_exits_2_before_contacting_nodes(line, arguments, said):
    done = CliRunner().invoke(cli.main, line(*arguments))
    assert done.exit_code == 2, done.stderr
    assert said in done.stderr


def test_a_site_without_backups(line):
    done = CliRunner().invoke(cli.main, line("file", "pi-1:/home", "--yes", bucket="''"))
    assert done.exit_code == 2
    assert "has no backups" in done.stderr


def test_the_node_of_a_volume_is_the_one_that_saved_it():
    states = {name: {"last": {"groups": [{"name": f"volume:{volume}"}]}} for name, volume in (("a", "x"), ("b", "y"))}
    assert restore_call.find_volume_node("y", states) == "b"
    with pytest.raises(ValueError, match="volume z"):
        restore_call.find_volume_node("z", states)
    # Its last run broke off, or came after the volume was lost.
    assert (
        restore_call.find_volume_node("z", {**states, "c": {"last": {"groups": []}, "files": {"volume:z": 3}}}) == "c"
    )
    with pytest.raises(ValueError, match="a, b.*--node"):
        restore_call.find_volume_node("x", {**states, "b": states["a"]})


def test_a_volume_in_use_is_refused_before_the_question():
    preview = {"in_use": ["web"], "hint": "give --force"}
    refused = restore_call.refusal(restore_call.RestoreRequest("volume", name="x"), preview)
    assert "used by web" in str(refused)
    assert "--force" in refused.hint
    assert restore_call.refusal(restore_call.RestoreRequest("volume", name="x", force=True), preview) is None


def test_a_dry_run_reports_what_the_real_run_refuses(line, monkeypatch):
    found = {"what": "volume x", "snapshot": "abcdef12", "time": 0, "files": 1, "bytes": 1, "actions": ["pause web"]}
    found |= {"in_use": ["web"], "hint": "give --force"}
    monkeypatch.setattr(restore_call, "run", lambda *_: found)
    words = ("volume", "x", "--node", "pi-1", "--dry-run")
    said = CliRunner().invoke(cli.main, line(*words)).output
    assert "pause web" in said and "this is refused: volume x: used by web" in said
    assert "refused" not in CliRunner().invoke(cli.main, line(*words, "--force")).output


def test_a_second_replace_restores_only_what_failed():
    """Data restored by the first run has been in use since, and is newer than the backup."""
    assert restore_call.remaining({}) == restore_call.RestoreRequest("node")
    assert restore_call.remaining({"run": "", "time": 0.0, "failed": []}) == restore_call.RestoreRequest("node")
    assert restore_call.remaining({"run": "r", "time": 5.5, "failed": []}) is None
    failed = ["/home/a b", "volume db", "volume:web"]
    assert restore_call.remaining({"run": "r", "time": 5.5, "failed": failed}) == restore_call.RestoreRequest(
        "node", at=5.5, only=failed
    )


@pytest.mark.parametrize(
    ("kind", "raised"),
    [("bad_request", restore_call.BadInput), ("not_found", restore_call.BackupNotFound), ("killed", CallError)],
)
def test_the_kind_of_a_failure_decides_the_error(kind, raised):
    node = FakeNode({restore_node: CallError(kind, "message", "hint")})
    with pytest.raises(raised):
        restore_call.call(node, restore_call.RestoreRequest("node"))


def test_a_restore_is_detached_and_its_report_is_validated():
    report = {"what": "volume db", "snapshot": "abc", "time": 1.0, "files": 1, "bytes": 1, "actions": []}
    node = FakeNode({restore_volume: report}, SimpleNamespace(name="pi", is_worker=True))
    request = restore_call.RestoreRequest("volume", name="db", force=True)
    assert restore_call.call(node, request) == report
    assert node.sent == [(restore_volume, {"request": vars(request)})]
    restore_call.call(node, restore_call.RestoreRequest("volume", name="db", dry_run=True))
    assert [(each["detach"], each["cleanup"]) for each in node.options] == [(True, "backup_restore.finish"), (True, "")]
    report["stopped"] = ["web; reboot"]
    with pytest.raises(NodeError, match="invalid answer"):
        restore_call.call(node, request)


def test_a_restore_reports_that_it_waits_for_the_lock_and_each_change_of_its_progress(tmp_path, monkeypatch):
    monkeypatch.setenv(job.FOLDER_VARIABLE, str(tmp_path))
    places = BackupDirs(settings=str(tmp_path), state=str(tmp_path), run=str(tmp_path))
    with run_lock(places):
        with pytest.raises(RestoreError), run_lock(places, 0):
            pass
        report = progress_callback(places, "/x", total=1000)
        for restored in (1, 2, 500):
            report({"bytes_restored": restored})
    waiting, *events = map(json.loads, (tmp_path / "events").read_text().splitlines())
    assert waiting["event"] == "progress"
    assert [(event["group"], event["percent"]) for event in events] == [("/x", 0), ("/x", 50)]


def test_a_long_restore_shows_its_bytes_its_rate_and_the_time_left_before_its_first_percent(tmp_path, monkeypatch):
    lines = []
    session = Mock(say=lines.append)
    monkeypatch.setattr(managers, "Node", lambda remote, on_event, wait: on_event)
    monkeypatch.setattr(time, "monotonic", lambda: seconds)
    seconds = 1000
    with job.called_by(job.Caller(report=managers.connect(session, "pi"))):
        report = progress_callback(BackupDirs(run=str(tmp_path)), "/x", total=0)
        for seconds in range(1001, 1022):
            report({"bytes_restored": (seconds - 1000) * 10**6, "total_bytes": 36 * 10**8})
    assert lines == [
        "restoring: 0%",
        "restoring: 0%: 10.0 MB of 3.6 GB, 1.0 MB/s, 60 min left",
        "restoring: 0%: 20.0 MB of 3.6 GB, 1.0 MB/s, 60 min left",
    ]


def test_the_failure_cause_omits_generic_systemd_messages(tmp_path, monkeypatch):
    board = Board(str(tmp_path))
    text = (
        "Started x.service - Restore.\nno space\nx.service: Failed with result 'signal'.\nx.service: Consumed 2.9s CPU."
    )
    monkeypatch.setattr(board, "has", lambda name: True)
    monkeypatch.setattr(process, "logged", lambda *_, **__: process.Result(0, text))
    assert backup.journal(board, "x") == "x.service: Failed with result 'signal'."


def test_both_sides_parse_a_time_identically():
    now = 1_800_000_000.0
    for text in ("2026-11-28", "2026-11-28 14:30", "2026-11-28T14:30:00Z", "2026-11-28T14:30:00+02:00"):
        assert restore_call.parse_time(text, now) == pytest.approx(catalog.parse_time(text, now), abs=1)


@pytest.mark.parametrize("text", ["2026-11-28 14:30:05Z", "2026-11-28T14:30:05+00:00", "2026-11-28 14:30:05+00:00"])
def test_a_time_that_was_printed_includes_its_snapshot(text):
    taken = rfc3339.seconds("2026-11-28T14:30:05.873Z")
    assert taken <= catalog.parse_time(text, 1_800_000_000.0) < taken + 1
    assert catalog.parse_time(text, taken) == taken, "not in the future"
    assert catalog.parse_time("2026-11-28T4:30Z", taken) == catalog.parse_time("2026-11-28T04:30Z", taken)


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="namespaces are made by root")
def test_a_node_is_restored_and_skipped_paths_are_listed(run, node):
    notes = node.data / NAME
    notes.write_text("changed since")
    shown = run("node", "pi-1", "--dry-run")
    assert shown.returncode == 0, shown.stdout + shown.stderr
    assert notes.read_text() == "changed since"
    done = run("node", "pi-1", "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "pi-1: node pi-1: snapshot " in done.stdout
    assert notes.read_text() == "as it was saved"
    again = json.loads(run("node", "pi-1", "--yes", "--json").stdout)["result"]
    assert [line.split()[0] for line in again["actions"]] == ["skip"]


@pytest.mark.parametrize("text", ["0001-01-01", "yesterday", "2026-13-01", "\x1b[2J", "2026-11-28T25:00", "1764345600"])
def test_an_invalid_time_exits_2_in_every_command(tmp_path, text):
    for line in (
        ["restore", "file", "pi1:/etc"],
        ["backup", "past", "pi1", "--into", str(tmp_path)],
    ):
        done = CliRunner().invoke(cli.main, [*line, "--at", text])
        assert done.exit_code == 2, (line, done.output, done.exception)
        assert "is not a time: write 2026-11-28 or" in done.output, done.output
        assert "\x1b" not in done.output
