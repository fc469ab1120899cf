"""The status columns and the findings for a node's backup state files."""

import fcntl
import io
import json
import os
import re
import time
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from omega.agent.board import Board
from omega.backup import backup_kit, status
from omega.system import layout
from rpiomega.backup import findings, render
from rpiomega.health.status.render import backup_cells
from rpiomega.output.report import age, size
from rpiomega.output.terminal import Terminal
from rpiomega.site import Site

HOUR, DAY = 3600, 86400
NOW = time.time()
GROUP = {"name": "files", "mode": "hot", "bytes_added": 1000, "bytes_total": 5_000_000, "files": 3, "ok": True}
GOOD = {"id": "1", "started": NOW - 60, "ended": NOW, "ok": True, "message": "", "hint": "", "groups": [GROUP]}
BROKEN = {"name": "volume:db", "mode": "dump", "ok": False, "message": "pg_dump: no such db", "hint": "docker start db"}
FAILED = {**GOOD, "ok": False, "groups": [GROUP, BROKEN]}
UNIT = {"load": "loaded", "active": "active", "sub": "waiting", "result": "success", "busy": False, "next": NOW + DAY}
TIMERS = dict.fromkeys(findings.TIMERS, UNIT)


def site(**backups):
    nodes = {
        "m": {"name": "m", "address": "10.0.0.1", "roles": ["master", "manager"]},
        "w": {"name": "w", "address": "10.0.0.2", "roles": ["worker"]},
    }
    return Site.model_validate({"cluster": "home", "nodes": nodes, "backup": {"bucket": "home-backup", **backups}})


@pytest.fixture
def board(tmp_path):
    """Return a node's files: settings are there, nothing was saved yet."""
    for path in (layout.BACKUP_SETTINGS, status.STATE, status.PROGRESS):
        (tmp_path / path.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / layout.BACKUP_SETTINGS.lstrip("/")).write_text("{}")
    return Board(str(tmp_path))


def put(board, path, content):
    text = content if isinstance(content, str) else json.dumps(content)
    with open(board.path(path), "w", encoding="utf-8") as file:
        file.write(text)


def found(board, name="w", made=None, **changes):
    """Return check -> finding for what the files say, with all timers running unless `changes` say otherwise."""
    facts = replace(status.read(board), **{"units": TIMERS, **changes})
    return {one.check: one for one in findings.check(name, facts, made or site())}


def state(board, last=GOOD, saved=HOUR, proven=DAY, drill=None):
    """Write a state: ages in seconds, None for never."""
    ages = {"success": saved, "proven": proven}
    now = time.time()  # not NOW: this module is imported up to an hour before its tests run
    stamps = {key: None if seconds is None else now - seconds for key, seconds in ages.items()}
    put(board, status.STATE, {"last": last, "drill": drill or {"ok": True}, **stamps})


def test_a_healthy_node_has_backup_ages_and_no_findings(board):
    state(board, saved=7 * HOUR, proven=3 * DAY)
    assert found(board) == {}
    assert backup_cells(status.read(board)) == ("7 h", "3 d")


@pytest.mark.parametrize(
    ("last", "saved", "check", "severity", "words", "hint"),
    [
        (None, None, "backup-never", "error", "", "rpiomega backup now w"),
        (FAILED, None, "backup-never", "error", "no such db", "docker start db; then rpiomega backup now w"),
        (GOOD, 37 * HOUR, "backup-age", "error", "37 h", "rpiomega backup now w"),
        (FAILED, 60 * HOUR, "backup-age", "error", "volume:db: pg_dump: no such db", "docker start db; then"),
        (FAILED, 30 * HOUR, "backup-failed", "warning", "volume:db: pg_dump: no such db", "docker start db; then"),
        (
            {**FAILED, "message": "B2 is down", "hint": "wait"},
            HOUR,
            "backup-failed",
            "warning",
            "B2 is down",
            "wait; then",
        ),
    ],
)
def test_a_backup_that_is_missing_old_or_failed_is_reported_with_cause_and_hint(
    board, last, saved, check, severity, words, hint
):
    state(board, last, saved)
    one = found(board)[check]
    assert (one.severity, words in one.message) == (severity, True), one.message
    assert one.hint.startswith(hint)
    assert "\n" not in one.message + one.hint


@pytest.mark.parametrize(
    ("hints", "shown"),
    [
        (["a", "", "b", "a"], "a; b"),
        (["a", "b", "c"], "a; b; c"),
        (["a", "b", "c", "d", "c", "e"], "a; b; c; 2 more in `rpiomega backup status`"),
    ],
)
def test_hints_of_failed_groups_are_deduplicated_and_limited(board, hints, shown):
    groups = [{**BROKEN, "name": f"volume:{number}", "hint": hint} for number, hint in enumerate(hints)]
    state(board, {**GOOD, "ok": False, "groups": groups})
    assert found(board)["backup-failed"].hint == f"{shown}; then rpiomega backup now w"


def test_a_drill_gives_a_hint_for_each_failed_check(board):
    checks = [
        {"name": "files", "ok": False, "message": "x"},
        {"name": "kit", "ok": False, "hint": "rpiomega backup kit"},
    ]
    state(board, drill={"ok": False, "checks": [*checks, {**checks[0], "name": "salt"}]})
    again = "rpiomega backup now w, then rpiomega backup drill w"
    again += "; if it fails again: `rpiomega help backup when-a-drill-fails`"
    assert found(board)["drill-failed"].hint == f"{again}; rpiomega backup kit"


def test_overdue_retention_is_a_finding_for_the_master(board):
    """Retention runs weekly, and its cause was in the journal alone."""
    state(board)
    retention = {
        "nodes": {"w": {"ok": False, "message": "snapshot 1f is of 2031", "hint": "set the clock"}, "m": {"ok": True}}
    }
    one = found(board, "m", retention=retention)["backup-forget"]
    assert "w: snapshot 1f is of 2031" in one.message
    assert one.hint == "set the clock"
    assert "backup-forget" not in found(board, "w", retention=retention), "only the master removes snapshots"


def test_a_running_first_backup_is_not_an_error(board):
    assert found(board, running="backup")["backup-running"].severity == "note"
    assert backup_cells(replace(status.read(board), running="backup"))[0] == "never, running"


@pytest.mark.parametrize(
    ("every", "proven", "drill", "check", "severity"),
    [
        ("weekly", None, None, "drill-never", "warning"),
        ("weekly", 15 * DAY, None, "drill-age", "warning"),
        ("monthly", 15 * DAY, None, None, ""),
        ("monthly", 63 * DAY, None, "drill-age", "warning"),
        ("off", None, None, None, ""),
        ("off", 90 * DAY, {"ok": False, "message": "canary"}, "drill-failed", "error"),
        ("weekly", DAY, {"ok": False, "checks": [{"name": "repository", "ok": False}]}, "drill-failed", "error"),
    ],
)
def test_a_missing_old_or_failed_drill_is_reported(board, every, proven, drill, check, severity):
    state(board, proven=proven, drill=drill)
    seen = found(board, made=site(drill={"every": every}))
    assert list(seen) == ([check] if check else [])
    if check:
        assert seen[check].severity == severity
        assert "rpiomega backup drill w" in seen[check].hint


@pytest.mark.parametrize(("first_backup", "severity"), [(HOUR, "note"), (7 * DAY, "note"), (9 * DAY, "warning")])
def test_a_new_cluster_awaits_its_first_weekly_drill_without_a_warning(board, first_backup, severity):
    now = time.time()
    history = [{"ended": now - first_backup, "ok": True}, {"ended": now, "ok": True}]
    put(board, status.STATE, {"last": GOOD, "success": now, "history": history})
    assert found(board)["drill-never"].severity == severity


@pytest.mark.parametrize(
    ("timer", "name", "every", "reported"),
    [
        ("rpiomega-backup.timer", "w", "weekly", True),
        ("rpiomega-backup-drill.timer", "w", "weekly", True),
        ("rpiomega-backup-drill.timer", "w", "off", False),
        ("rpiomega-backup-forget.timer", "m", "weekly", True),
        ("rpiomega-backup-forget.timer", "w", "weekly", False),
    ],
)
def test_missing_timers_are_reported(board, timer, name, every, reported):
    state(board)
    for unit, hint in (
        ({"active": "inactive"}, f"enable --now {timer}"),
        ({"load": "not-found"}, f"rpiomega apply {name}"),
    ):
        units = {**TIMERS, timer: {**UNIT, "active": "inactive", **unit}}
        seen = found(board, name, site(drill={"every": every}), units=units)
        assert [one.hint.endswith(hint) for one in seen.values()] == ([True] if reported else [])


def test_a_corrupt_state_is_not_a_success(board):
    put(board, status.STATE, '{"success": 17')
    seen = found(board)["backup"]
    assert seen.severity == "error"
    assert f"{status.STATE} is damaged" in seen.message


def test_a_node_without_settings_is_not_set_up_and_a_site_without_a_bucket_is_silent(board):
    os.unlink(board.path(layout.BACKUP_SETTINGS))
    assert found(board)["backup"].hint == "rpiomega apply w"
    assert found(board, made=site(bucket="")) == {}


def test_saved_and_skipped_data_are_shown_with_reasons():
    last = {**FAILED, "skipped": [{"name": "volume:cache", "why": "label rpiomega.backup=no"}]}
    out = io.StringIO()
    facts = replace(status.read(Board("/nowhere")), state={"last": last, "success": NOW}, units=TIMERS)
    render.print_status(Console(file=out, width=200), ["w", "x"], {"w": facts}, [])
    assert "w: files (hot): 1.0 kB added, 5.0 MB in 3 files\n" in out.getvalue()
    assert "w: volume:db FAILED: pg_dump: no such db; next: docker start db\n" in out.getvalue()
    assert "w: volume:cache is not saved: label rpiomega.backup=no\n" in out.getvalue()
    assert json.loads(render.status_json(["w", "x"], {"w": facts}, []))["nodes"]["x"]["known"] is False


def test_a_mistyped_label_is_a_warning_beside_the_size_of_what_was_saved(board):
    said = "label rpiomega.backup=Pauze of service wiki is none of hot, pause, dump, no: saved in mode pause"
    last = {**GOOD, "groups": [{**GROUP, "name": "volume:wiki", "warnings": [said]}]}
    saved, warning = render.group_lines(last)
    assert (saved.startswith("volume:wiki (hot): 1.0 kB added"), warning) == (True, f"volume:wiki: warning: {said}")
    state(board, last)
    seen = found(board)["backup-mode"]
    assert seen.severity == "warning"
    assert "volume:wiki" in seen.message and said in seen.message


def test_skipped_data_is_a_finding_unless_the_owner_chose_it(board):
    chosen = {"name": "volume:cache", "why": "not to be saved (`no`)", "hint": ""}
    state(board, {**GOOD, "skipped": [chosen]})
    assert "backup-skipped" not in found(board)
    state(board, {**GOOD, "skipped": [chosen, {"name": "volume:/mnt/nas", "why": "on another machine", "hint": "x"}]})
    assert "/mnt/nas" in found(board)["backup-skipped"].message


def test_a_held_lock_means_running_and_probing_does_not_acquire_it(board):

    assert status.read(board).running == ""
    with open(board.path(status.LOCK), "w", encoding="ascii") as lock:
        assert status.read(board).running == ""
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert status.read(board).running == "restore"
        put(board, status.PROGRESS, {"id": "1", "what": "save", "group": "files"})
        assert status.read(board).running == "backup"
        for what in ("drill", "restore"):  # by hand: no unit says so
            put(board, status.PROGRESS, {"id": "1", "what": what, "group": "files"})
            assert status.read(board).running == what


KIT = {
    "bucket.json": {"cluster": "home", "bucket": "b", "endpoint": "https://s3.x.backblazeb2.com", "region": "x"},
    "reader": 'key_id: "1"\nkey: "k"\n',
    "recovery": "eight words of a phrase\n",
}


@pytest.mark.parametrize(
    ("checked", "changed", "words", "severity"),
    [
        (False, "", "never", "warning"),
        (True, "", "", ""),
        (True, "recovery", "out of date", "warning"),
        (True, "master", "out of date", "warning"),
        (True, "nodes", "out of date", "warning"),
        (True, "bucket.json", "bucket.json", "error"),
    ],
)
def test_a_kit_that_was_not_checked_since_it_changed_is_reported(board, checked, changed, words, severity):
    state(board)
    folder = Path(board.path(backup_kit.FOLDER))
    folder.mkdir(parents=True)
    for name, content in KIT.items():
        put(board, f"{backup_kit.FOLDER}/{name}", content)
    if checked:
        known = backup_kit.digest(backup_kit.fields(board))
        put(board, backup_kit.MARK, {"hash": known, "checked": int(NOW)})
    if changed == "nodes":
        (folder / "nodes/w").mkdir(parents=True)
        (folder / "nodes/w/key").write_text(KIT["reader"])
    elif changed == "master":
        put(board, "/etc/rpiomega/node.json", {"cluster": "home", "node": "new"})
    elif changed:
        put(board, f"{backup_kit.FOLDER}/{changed}", "another")
    seen = found(board, "m")
    assert [(one.check, one.severity, words in one.message) for one in seen.values()] == (
        [("backup-kit", severity, True)] if words else []
    )
    assert KIT["recovery"].strip() not in str(seen)


@pytest.mark.parametrize(
    ("seconds", "text"), [(-5, "0 min"), (300, "5 min"), (7 * HOUR, "7 h"), (47 * HOUR, "47 h"), (3 * DAY, "3 d")]
)
def test_ages_are_short(seconds, text):
    assert age(seconds) == text


@pytest.mark.parametrize(("number", "text"), [(12, "12 B"), (1500, "1.5 kB"), (120e6, "120 MB"), (2e15, "2000 TB")])
def test_sizes_are_short(number, text):
    assert size(number) == text


# -- corrupt state and hostile text -------------------------------------------------------------------------

HOSTILE = "a\x1b]0;title\x07\x1b[2Jb\n[bold]c[/bold]\u202e"


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"success": "yesterday"}, "success"),
        ({"proven": True}, "proven"),
        ({"stored": "much"}, "stored"),
        ({"last": "none"}, "last"),
        ({"last": {"groups": ["files"]}}, "last"),
        ({"last": {"groups": [{"ok": True}]}}, "last"),
        ({"drill": {"checks": {"a": 1}}}, "drill"),
        ({"drill": 7}, "drill"),
    ],
)
def test_a_state_with_wrong_types_is_reported_as_corrupt(board, changes, key):
    put(board, status.STATE, {"last": GOOD, "success": NOW, **changes})
    assert f"`{key}` has another type" in found(board)["backup"].message
    facts = {"w": status.read(board)}
    assert json.loads(render.status_json(["w"], facts, []))
    render.print_status(Console(file=io.StringIO()), ["w"], facts, [])


def test_the_state_of_a_newer_release_is_read(board):
    put(board, status.STATE, {"format": 1, "last": {**GOOD, "new": 1}, "success": NOW, "proven": NOW, "more": [1]})
    assert found(board) == {}


def test_a_backup_or_drill_dated_in_the_future_is_an_error(board):
    state(board, saved=-DAY, proven=-DAY)
    seen = found(board)
    assert {check: one.severity for check, one in seen.items()} == {"backup-age": "error", "drill-age": "error"}
    assert backup_cells(status.read(board)) == ("in the future", "in the future")


def test_remote_text_cannot_inject_terminal_escapes(board):
    broken = {"name": f"volume:{HOSTILE}", "ok": False, "message": HOSTILE, "hint": HOSTILE}
    last = {**GOOD, "ok": False, "groups": [broken], "skipped": [{"name": HOSTILE, "why": HOSTILE}]}
    state(board, last, saved=None, drill={"ok": False, "message": HOSTILE})
    facts, out = {"w": status.read(board)}, io.StringIO()
    console = Terminal(file=out, width=4000, force_terminal=True, color_system=None)
    render.print_status(console, ["w"], facts, list(found(board).values()))
    rows = [{"id": HOSTILE, "time": NOW, "group": HOSTILE, "mode": HOSTILE, "run": HOSTILE}]
    render.print_snapshots(console, {"w": rows})
    shown = out.getvalue()
    # What is left are rich's own attributes of text (bold, reset).
    plain = re.sub(r"\x1b\[[0-9;]*m", "", shown)
    assert all(char.isprintable() or char == "\n" for char in plain)
    assert "[bold]c[/bold]" in plain
    assert json.loads(render.status_json(["w"], facts, []))["nodes"]["w"]["last"]["groups"][0]["message"] == HOSTILE


@pytest.mark.parametrize(
    ("keys", "severity"),
    [({"nodes/w/key": "exposed"}, "warning"), ({"recovery": "exposed"}, "error"), ({"nodes/x/key": "deleted"}, None)],
)
def test_an_exposed_key_is_reported_on_the_master(board, keys, severity):
    os.makedirs(board.path(backup_kit.FOLDER))
    put(board, f"{backup_kit.FOLDER}/generations.json", {"nodes": {}, "keys": keys})
    finding = found(board, "m").get("backup-key")
    assert (finding and finding.severity) == severity


def test_vanished_snapshots_are_an_error_after_a_good_backup():
    state = {"last": GOOD, "success": NOW, "proven": NOW, "vanished": {"disk": 120}}
    found = findings.check("w", status.BackupState(configured=True, state=state, now=NOW), site())
    assert [(item.check, item.severity) for item in found] == [("backup-vanished", "error")]
