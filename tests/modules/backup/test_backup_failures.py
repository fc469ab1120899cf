"""Backup runs that are terminated, save nothing, or find corrupt files never report success."""

import json
from dataclasses import replace

import backup_site
import pytest
from backup_site import Node

from omega.backup import dump, progress, save, state
from omega.backup import run as backup_run
from omega.backup.groups import BackupGroup, BackupPlan
from omega.backup.restore.drill import Drill
from omega.repository.backup_state import backup_failed, drill_failed, missed_disk
from omega.repository.errors import ResticError

daemon, node = backup_site.daemon, backup_site.node


@pytest.fixture
def bare(tmp_path):
    """A node without an engine."""
    made = Node(tmp_path, None).init()
    yield made
    made.close()


# -- terminated runs ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("ended", [KeyboardInterrupt, SystemExit, RuntimeError])
def test_a_run_terminated_after_its_first_group_fails(bare, monkeypatch, ended):
    def group(context, item, targets):
        if item.name == "files":
            saved = {"name": "files", "mode": "hot", "snapshot": "a", "files": 1, "ok": True, "message": ""}
            return {target.repository.target: saved for target in targets}
        raise ended("enough")

    monkeypatch.setattr(save, "save_group", group)
    monkeypatch.setattr(backup_run.plan, "plan", lambda *_: two_groups())
    with pytest.raises(ended):
        bare.run()
    found = bare.state()
    assert (found["success"], found["last"]["ok"]) == (None, False)
    assert ended.__name__ in found["last"]["message"]


def test_a_run_gives_a_hint_for_each_failed_group(bare, monkeypatch):
    def group(context, item, targets):
        raise ResticError("unreadable", "broken", f"repair {item.name}")

    monkeypatch.setattr(save, "save_group", group)
    monkeypatch.setattr(backup_run.plan, "plan", lambda *_: two_groups())
    assert bare.run()["hint"] == "repair files; repair volume:db"


def test_an_absent_disk_is_told_apart_from_the_nodes_own_failures(bare):
    bare.repository = replace(bare.repository, url="rest:https://127.0.0.1:1/pi1.1", login_file="login")
    assert not bare.run()["ok"]
    assert not Drill(bare.repository, bare.dirs).run()["ok"]
    found = bare.state()
    assert (missed_disk(found), backup_failed(found), drill_failed(found)) == (True, False, False)


def two_groups():
    names = ("files", "volume:db")
    return BackupPlan(tuple(BackupGroup(name, "hot") for name in names))


# -- configuration errors -----------------------------------------------------------------------------------


def test_a_mistyped_label_is_only_a_warning(node):
    volume = node.volume("wiki", labels={"rpiomega.backup": "Pauze"})
    (node.path(volume) / "page").write_text("text")
    report = node.run()
    (group,) = (one for one in report["groups"] if one["name"] == "volume:wiki")
    assert (report["ok"], group["ok"], group["files"], group["mode"]) == (True, True, 1, "pause"), report
    (warning,) = group["warnings"]
    assert "rpiomega.backup=Pauze" in warning


# -- nothing saved ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("pattern", ["/**", "HOME", "*.txt"])
def test_patterns_that_exclude_everything_are_a_failure(bare, pattern):
    report = bare.run(exclude=(pattern.replace("HOME", str(bare.home)),))
    assert not report["ok"], report
    assert "backup.exclude" in report["message"], report
    assert bare.state()["success"] is None


def test_an_empty_directory_with_patterns_is_no_failure(bare):
    (bare.home / "letter.txt").unlink()
    assert bare.run(exclude=("*.iso", "[z-a]", "!letter.txt"))["ok"]


# -- corrupt files ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text", ["", "{", "[]", "7", "\udcff\udc80", '{"last": "x", "files": [], "current": 7, "success": "now"}']
)
def test_a_corrupt_state_file_is_read_as_empty_and_replaced(tmp_path, text):
    path = tmp_path / "state.json"
    path.write_bytes(text.encode(errors="surrogateescape"))
    found = state.read(str(path))
    assert (found["last"], found["success"], found.get("files"), found.get("current")) == (None, None, None, None)
    assert not state.record_interruption(str(path))
    state.record_start(str(path), "one", {})
    assert state.record_interruption(str(path))
    assert json.loads(path.read_text())["last"]["message"] == state.INTERRUPTED
    kept = tmp_path / "state.json.damaged"
    assert not kept.exists() or kept.read_bytes() == text.encode(errors="surrogateescape")
    assert kept.exists() or text.startswith('{"')


def test_keys_that_a_newer_release_has_added_are_preserved(tmp_path):
    path = tmp_path / "state.json"
    path.write_text('{"format": 1, "more": [1], "success": 5, "last": {"groups": [], "new": 1}}')
    found = state.update(str(path), proven=6)
    assert (found["more"], found["success"], found["proven"]) == ([1], 5, 6)


def test_a_run_continues_if_progress_cannot_be_written(tmp_path):
    (tmp_path / "file").write_text("")
    progress.Progress(str(tmp_path / "file/progress.json")).at("survey")


def test_a_success_in_another_bucket_does_not_count(tmp_path):
    path = str(tmp_path / "state.json")
    state.update(path, success=5, proven=6, files={"files": 7})  # of a release that did not record the repository
    state.record_start(path, "one", {"bucket": "s3:https://a/first/hosts/pi1"})
    assert (state.read(path)["success"], state.read(path)["proven"]) == (5, 6)
    state.record_start(path, "two", {"bucket": "s3:https://a/first/hosts/pi1"})
    assert state.read(path)["success"] == 5
    state.record_start(path, "three", {"bucket": "s3:https://a/second/hosts/pi1"})
    assert (state.read(path)["success"], state.read(path)["proven"], state.read(path)["files"]) == (None, None, {})


@pytest.mark.parametrize(
    ("said", "shown"),
    [
        (b"", ""),
        (b"first\nlast\n", ": last"),
        (b"cannot reach postgres://app:hunter@2@db/x", ": cannot reach postgres://app:***@db/x"),
        (b"FATAL: password=hunter2 of user app", ": FATAL: password=*** of user app"),
        (b"PGPASSWORD: 'hunter 2'", ": PGPASSWORD: ***"),
        (b'password authentication failed for user "app"', ': password authentication failed for user "app"'),
        (b"\x1b[2J\x07\xff", ": [2J  \ufffd".replace(": [", ":  [")),
        (b"x" * 5000, ": " + "x" * 300),
    ],
)
def test_user_command_output_is_one_line_with_passwords_masked(said, shown):
    found = dump.error_suffix(said)
    assert "hunter" not in found
    assert found.isprintable()
    assert shown is None or found.replace("  ", " ") == shown.replace("  ", " ")
