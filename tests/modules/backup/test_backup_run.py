"""Backups of one node: a real Docker daemon, a real restic, a repository in a directory."""

import contextlib
import dataclasses
import fcntl
import hashlib
import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from types import SimpleNamespace

import backup_site
import pytest
import restic_repository
from backup_repository import restore_fails
from backup_site import Node, entry
from dockerds import missing

from omega.backup import lock, save, scratch
from omega.backup import run as backup_run
from omega.plans import backup_summary
from omega.repository import restic

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())

daemon, node, bare = backup_site.daemon, backup_site.node, backup_site.bare


# -- saved data ---------------------------------------------------------------------------------------------


def test_directories_and_volumes_are_saved_with_a_manifest(node):
    volume = node.volume()
    (node.path(volume) / "data").write_text("value")
    node.container(volumes=[volume])
    report = node.run()
    assert report["ok"], report
    assert {item["name"] for item in report["groups"]} == {"files", f"volume:{volume.name}"}
    saved = entry(report, f"volume:{volume.name}")
    assert saved["mode"] == "pause"
    assert saved["files"] == 1
    assert node.dump(saved["snapshot"], str(node.path(volume) / "data")) == b"value"
    content = node.manifest(saved["snapshot"], f"volume:{volume.name}")
    assert content["format"] == 1
    assert content["node"] == "pi1"
    assert [item["name"] for item in content["volumes"]] == [volume.name]
    assert [item["sha256"] for item in content["sample"]] == [hashlib.sha256(b"value").hexdigest()]
    tags = set(node.snapshots(f"group=volume:{volume.name}")[0]["tags"])
    names = {f"group=volume:{volume.name}", f"volume={volume.name}"}
    assert tags == {"rpiomega", *names, f"run={report['id']}", "mode=pause"}
    assert node.state()["success"] == report["ended"]


def test_the_repository_is_measured_only_once_a_week(node, monkeypatch):
    volume = node.volume()
    node.run()
    commands = []
    run = restic.run
    monkeypatch.setattr(restic, "run", lambda *given, **options: commands.append(given[1][0]) or run(*given, **options))
    (node.path(volume) / "data").write_bytes(os.urandom(3_000_000))
    node.run()
    assert "stats" not in commands
    assert 3_000_000 < node.state()["stored"] < 3_100_000
    monkeypatch.setattr("omega.backup.run.MEASURE_INTERVAL", 0)
    node.run()
    assert "stats" in commands
    assert 3_000_000 < node.state()["stored"] < 3_100_000


def test_a_second_run_without_a_change_adds_little(node):
    volume = node.volume()
    (node.path(volume) / "data").write_bytes(os.urandom(3_000_000))
    node.container(volumes=[volume])
    first = entry(node.run(), f"volume:{volume.name}")
    second = entry(node.run(), f"volume:{volume.name}")
    assert first["bytes_added"] > 3_000_000
    assert second["bytes_added"] < 20_000
    assert second["files"] == 1
    assert 3_000_000 < node.state()["stored"] < 3_100_000


def test_the_volumes_of_one_container_are_one_group(node):
    one, two = node.volume("alpha"), node.volume("beta")
    container = node.container(volumes=[one, two])
    report = node.run()
    saved = entry(report, "volume:alpha")
    assert "volume:beta" not in {item["name"] for item in report["groups"]}
    assert [item["name"] for item in node.manifest(saved["snapshot"], "volume:alpha")["volumes"]] == ["alpha", "beta"]
    assert node.status(container) == "running"


def test_skipped_data_is_reported_with_the_reason(node):
    volume = node.volume(driver_opts={"type": "tmpfs", "device": "tmpfs"})
    refused = node.volume()
    node.container(volumes=[refused], labels={"rpiomega.backup": "no"})
    why = {item["name"]: item["why"] for item in node.run()["skipped"]}
    assert "in memory" in why[f"volume:{volume.name}"]
    assert "`no`" in why[f"volume:{refused.name}"]


# -- pause --------------------------------------------------------------------------------------------------


def invariant_holds(node, snapshot, volume):
    """Whether the journal `z` has all lines of `a` but the one that is being written."""
    lines = [node.dump(snapshot, str(node.path(volume) / name)).count(b"\n") for name in ("a", "z")]
    return lines[0] - lines[1] in (0, 1)


def test_a_writer_is_consistent_when_paused_and_not_when_copied_hot(node):
    volume = node.volume()
    for number in range(300):
        (node.path(volume) / f"m{number}").write_bytes(os.urandom(20_000))
    script = f"cd /{volume.name}; while :; do echo line >>a; echo line >>z; done"
    container = node.container(script, [volume])
    for turn in range(4):
        report = node.run(only=[f"volume:{volume.name}"])
        assert report["ok"], report
        saved = entry(report, f"volume:{volume.name}")
        assert saved["paused_seconds"] > 0
        assert invariant_holds(node, saved["snapshot"], volume), turn
        assert node.status(container) == "running"
    hot = []
    for _ in range(10):
        report = node.run(only=[f"volume:{volume.name}"], volumes={volume.name: "hot"})
        hot.append(invariant_holds(node, entry(report, f"volume:{volume.name}")["snapshot"], volume))
        if not all(hot):
            break
    assert not all(hot)


@pytest.fixture
def far(node, monkeypatch):
    """A second repository. The first counts as the disk's, without its server."""
    restic_repository.make(node.root / "far", backup_site.PASSWORD)
    far = dataclasses.replace(node.repository, url=str(node.root / "far"))
    node.repository = dataclasses.replace(node.repository, fallback=far)
    monkeypatch.setattr(restic.Repository, "target", property(lambda own: "bucket" if own.url == far.url else "disk"))
    monkeypatch.setattr(restic, "require_reachable", lambda repository: None)
    return far


def test_all_targets_share_one_pause_in_which_restic_does_not_run(node, far, monkeypatch):
    volume = node.volume()
    content = os.urandom(20_000_000)
    (node.path(volume) / "data").write_bytes(content)
    container = node.container(volumes=[volume])
    live = os.open(node.path(volume) / "data", os.O_WRONLY)  # during an upload, the path leads to the shadow copy
    pauses = []
    paused, run = save.quiesce.paused, restic.run

    def watched(*arguments, **options):
        assert node.status(container) == "running"
        if pauses:
            os.pwrite(live, b"after the pause", 0)
        return run(*arguments, **options)

    monkeypatch.setattr(save.quiesce, "paused", lambda *arguments: pauses.append(1) or paused(*arguments))
    monkeypatch.setattr(restic, "run", watched)
    report = node.run(only=[f"volume:{volume.name}"])
    monkeypatch.setattr(restic, "run", run)
    os.close(live)
    assert (report["ok"], pauses) == (True, [1]), report
    assert entry(report, f"volume:{volume.name}")["bytes_added"] > len(content)
    for repository in (node.repository, far):
        node.repository = repository
        (snapshot,) = node.snapshots("rpiomega")
        assert node.dump(snapshot["id"], str(node.path(volume) / "data")) == content
    assert scratch.NAME not in os.listdir(node.dirs.state)


def before_each_upload(monkeypatch, action):
    """Call a function with the repository, and then send a status message as restic does in a long upload."""
    run = restic.run

    def slow(repository, arguments, on_event=None, **options):
        if arguments[0] == "backup":
            action(repository)
            on_event({})
        return run(repository, arguments, on_event, **options)

    monkeypatch.setattr(restic, "run", slow)


def test_a_slow_bucket_gets_its_backup_after_the_disk_has_a_complete_one(node, far, monkeypatch):
    node.container(volumes=[node.volume()])
    monkeypatch.setattr(backup_run, "FAR_TARGET_TIME", 0)
    uploads = []
    before_each_upload(monkeypatch, lambda own: uploads.append((own.target, bool(node.state()["success"]))))
    assert node.run()["ok"]
    assert uploads == [("disk", False), ("bucket", False), ("disk", False), ("bucket", True), ("bucket", True)]
    assert len(restic.snapshots(far)) == 2


def test_a_backup_gives_way_to_a_restore_and_then_begins_again(node, monkeypatch):
    monkeypatch.setattr(backup_run, "GRACE_TIME", 0)
    events = []

    def restore():
        with lock.run_lock(node.dirs):
            events.append("restore")

    thread = threading.Thread(target=restore)

    def start_restore(_):
        events.append("upload")
        if len(events) == 1:
            thread.start()
            wait_for(lambda: lock.is_needed(node.dirs))

    before_each_upload(monkeypatch, start_restore)
    assert node.run()["ok"]
    thread.join()
    assert events == ["upload", "restore", "upload"]


def test_a_volume_that_is_removed_during_the_backup_is_no_failure(node, monkeypatch):
    volume = node.volume()
    container = node.container(volumes=[volume])
    before_each_upload(monkeypatch, lambda _: (container.remove(force=True), volume.remove()))
    report = node.run()
    assert (report["ok"], [item["name"] for item in report["groups"]]) == (True, ["files"])


@pytest.mark.long
def test_sqlite_passes_its_check_in_fifty_backups_under_a_writer(node):
    volume = node.volume()
    path = node.path(volume) / "app.db"
    container = node.container(volumes=[volume])
    writer = subprocess.Popen([sys.executable, "-c", SQLITE_WRITER, path], stdout=subprocess.PIPE)
    paused = save.quiesce.paused

    @contextlib.contextmanager
    def with_the_writer(*arguments):  # the test's image has no SQLite
        writer.send_signal(signal.SIGSTOP)
        os.waitpid(writer.pid, os.WUNTRACED)
        with paused(*arguments) as result:
            yield result
        writer.send_signal(signal.SIGCONT)

    counts = []
    with pytest.MonkeyPatch.context() as patch, contextlib.ExitStack() as stack:
        stack.callback(writer.kill)
        patch.setattr(save.quiesce, "paused", with_the_writer)
        writer.stdout.readline()
        for turn in range(50):
            snapshot = entry(node.run([f"volume:{volume.name}"]), f"volume:{volume.name}")["snapshot"]
            target = node.root / f"restored-{turn}"
            restic.run(node.repository, ["restore", f"{snapshot}:{path.parent}", "--target", str(target)])
            with contextlib.closing(sqlite3.connect(target / "app.db")) as database:
                assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                counts.append(database.execute("SELECT sum(version) FROM rows").fetchone()[0])
            shutil.rmtree(target)
    assert counts == sorted(set(counts)) and node.status(container) == "running"


SQLITE_WRITER = """
import random, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE rows (version, data); CREATE INDEX one ON rows (version)")
database.execute("INSERT INTO rows SELECT 0, randomblob(4000) FROM json_each(?)", [str([0] * 5000)])
print(flush=True)
while True:
    update = "UPDATE rows SET version = version + 1, data = randomblob(4000) WHERE rowid = ?"
    database.execute(update, [random.randrange(5000)])
"""


def test_a_container_that_exits_between_planning_and_pause_is_tolerated(node, monkeypatch):
    volume = node.volume()
    container = node.container(volumes=[volume])
    current_plan = backup_run.current_plan

    def plan_then_remove(*arguments):
        found = current_plan(*arguments)
        container.remove(force=True)
        return found

    monkeypatch.setattr(backup_run, "current_plan", plan_then_remove)
    report = node.run()
    assert report["ok"], report
    assert not os.path.exists(node.dirs.pause_journal)


def test_a_container_unpaused_during_the_backup_fails_the_group(node, monkeypatch):
    volume = node.volume()
    (node.path(volume) / "data").write_text("value")
    container = node.container(volumes=[volume])
    paused = save.quiesce.paused

    @contextlib.contextmanager
    def disturbed(*arguments):
        with paused(*arguments) as result:
            container.unpause()
            yield result

    monkeypatch.setattr(save.quiesce, "paused", disturbed)
    saved = entry(node.run(), f"volume:{volume.name}")
    assert not saved["ok"]
    assert container.name in saved["message"]


def wait_for(condition, timeout=30.0):
    from omega.system.polling import until

    return until(condition, timeout, pause=0.02)


def test_release_unpauses_containers_after_sigkill(node):
    volume = node.volume()
    (node.path(volume) / "data").write_bytes(os.urandom(5_000_000))
    ours, owners = node.container(volumes=[volume]), node.container(volumes=[volume])
    owners.pause()
    process = node.start_run(stays_paused=True)
    try:
        wait_for(lambda: node.status(ours) == "paused")
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    released = node.release()
    assert node.status(ours) == "running"
    assert node.status(owners) == "paused"
    assert released["problems"] == []
    assert released["interrupted"]
    assert node.state()["last"]["message"].startswith("interrupted")
    assert not node.state()["last"]["ok"]
    assert not os.path.exists(node.dirs.pause_journal)
    assert not os.path.exists(os.path.join(node.dirs.state, scratch.NAME))
    assert node.snapshots(f"group=volume:{volume.name}") == []
    assert node.run()["ok"]
    # Its lock may still be there: the system's first process may not have noticed yet that it ended.
    assert restic.run(node.repository, ["check", "--no-lock"])[-1]["num_errors"] == 0


def test_release_unpauses_a_killed_runs_containers_while_a_drill_holds_the_lock(node):
    volume = node.volume()
    (node.path(volume) / "data").write_bytes(os.urandom(5_000_000))
    container = node.container(volumes=[volume])
    process = node.start_run(stays_paused=True)
    try:
        wait_for(lambda: node.status(container) == "paused")
    finally:
        process.kill()
        process.wait()
    with open(node.dirs.lock, "a", encoding="utf-8") as drill:
        fcntl.flock(drill, fcntl.LOCK_EX)
        assert node.release()["unpaused"] == [container.name]
        assert node.status(container) == "running"
        # Nothing is left to do beside the drill. An error would make systemd repeat a run that went well.
        assert node.release() == {"unpaused": [], "problems": [], "interrupted": False}
    assert node.release()["interrupted"]


def test_release_is_refused_during_a_run(node):
    volume = node.volume()
    container = node.container(volumes=[volume])
    process = node.start_run(stays_paused=True)
    try:
        wait_for(lambda: node.status(container) == "paused")
        with restore_fails("busy"):
            node.release()
    finally:
        process.stdin.close()
        assert process.wait(60) == 0
    assert node.status(container) == "running"


# -- dumps --------------------------------------------------------------------------------------------------


def dumping(node, command):
    volume = node.volume()
    labels = {"rpiomega.backup": "dump", "rpiomega.backup.dump": command}
    return volume, node.container(volumes=[volume], labels=labels)


def test_a_dump_is_saved_with_its_checksum(node):
    volume, _ = dumping(node, "echo create table; echo a note >&2")
    report = node.run()
    assert report["ok"], report
    saved = entry(report, f"volume:{volume.name}")
    content = node.manifest(saved["snapshot"], f"volume:{volume.name}")
    assert node.dump(saved["snapshot"], content["dump"]["path"]) == b"create table\n"
    assert content["dump"]["sha256"] == hashlib.sha256(b"create table\n").hexdigest()
    assert not os.path.exists(content["dump"]["path"])


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ("echo half of it; echo no such table >&2; exit 3", "code 3: no such table"),
        ("true", "wrote nothing"),
        ('["nosuch"]', "code 12[67]|executable file not found"),
    ],
)
def test_a_failed_dump_creates_no_snapshot_and_blocks_no_other_group(node, command, cause):
    volume, _ = dumping(node, command)
    report = node.run()
    saved = entry(report, f"volume:{volume.name}")
    assert not report["ok"]
    assert not saved["ok"]
    assert re.search(cause, saved["message"])
    assert node.snapshots(f"group=volume:{volume.name}") == []
    assert entry(report, "files")["ok"]
    assert node.state()["success"] is None


# -- failures, each with a cause of its own -----------------------------------------------------------------


def test_a_missing_path_fails_and_the_others_are_saved(bare):
    report = bare.run(paths=(str(bare.home), "/nowhere"))
    assert not report["ok"]
    assert entry(report, "files")["ok"]
    assert not entry(report, "files:/nowhere")["ok"]
    assert "/nowhere" in report["message"]


def test_a_directory_that_is_empty_since_the_last_run_fails_instead_of_being_saved_empty(bare):
    assert bare.run()["ok"]
    (bare.home / "letter.txt").unlink()
    report = bare.run()
    assert "mounted" in entry(report, "files")["message"]
    assert len(bare.snapshots()) == 1
    # It stays a failure: the empty state does not become the usual one.
    assert "mounted" in entry(bare.run(), "files")["message"]


def test_a_full_disk_is_reported_as_such(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400k", "tmpfs", disk], check=True)
    try:
        node = Node(tmp_path / "node", None)
        node.repository = dataclasses.replace(node.repository, url=str(disk / "repository"))
        node.init()
        (node.home / "large").write_bytes(os.urandom(2_000_000))
        report = node.run()
        assert not report["ok"]
        assert "no space left on device" in entry(report, "files")["message"]
    finally:
        subprocess.run(["umount", disk], check=True)


def test_a_wrong_password_is_reported_as_such_and_not_printed(bare):
    (bare.root / "etc/password").write_text("another word")
    report = bare.run()
    assert not report["ok"]
    assert "wrong password" in report["message"]
    assert "/etc/rpiomega/secrets/backup" in report["hint"]
    assert "another word" not in json.dumps(report)
    assert bare.state()["last"] == report


def test_a_repository_that_does_not_exist_is_reported_as_such(bare):
    shutil.rmtree(bare.repository.url)
    assert "repository does not exist" in bare.run()["message"]


def test_a_wrong_clock_is_reported_after_the_timeout(bare):
    report = backup_run.run(bare.dirs, bare.settings, bare.repository, synchronised=lambda: False, clock_timeout=0.1)
    assert "clock" in report["message"]
    assert bare.snapshots() == []


def test_a_concurrent_run_is_refused(bare):
    bare.dirs.create()
    with open(bare.dirs.lock, "a", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with restore_fails("busy"):
            bare.run()
    assert bare.state()["last"] is None


def test_a_missing_engine_fails_the_run_but_directories_are_saved(bare):
    report = bare.run(roles=("worker",))
    assert not report["ok"]
    assert "Docker" in entry(report, "volumes")["message"]
    assert entry(report, "files")["ok"]


def test_an_unknown_group_is_refused_with_its_name(bare):
    assert "no such group: volume:typo" in bare.run(only=["volume:typo"])["message"]


# -- the module ---------------------------------------------------------------------------------------------


def test_deploy_says_paused_only_of_what_the_backup_pauses(node):
    volumes = {mode: node.volume() for mode in ("pause", "hot", "no")}
    for mode, volume in volumes.items():
        node.container(volumes=[volume], labels={"rpiomega.backup": mode})
    node.write_settings()
    cluster = SimpleNamespace(query=lambda _node, function, volumes: function(volumes, node.dirs))
    for mode, volume in volumes.items():
        (line,) = backup_summary.read(cluster, "pi1", [volume.name])
        assert volume.name in line
        assert ("paused" in line) == (mode == "pause")


def test_the_module_plans_runs_lists_and_reports(node, load_modules):
    volume = node.volume()
    (node.path(volume) / "data").write_text("value")
    node.container(volumes=[volume], labels={"rpiomega.backup": "hot"})
    node.write_settings()
    names = {"settings": "settings_dir", "state": "state_dir", "run": "run_dir"}
    folders = {f"backup.{name}": getattr(node.dirs, key) for key, name in names.items()}
    salt = load_modules(**folders, **{"backup.restic": node.repository.program})
    planned = salt["backup.plan"]()
    assert {item["name"]: item["mode"] for item in planned["groups"]} == {
        "files": "hot",
        f"volume:{volume.name}": "hot",
    }
    report = salt["backup.run"]()
    assert report["ok"], report
    assert {item["group"] for item in salt["backup.list"]()} == {"files", f"volume:{volume.name}"}
    assert [item["group"] for item in salt["backup.list"](volume=volume.name)] == [f"volume:{volume.name}"]
    assert node.state()["last"] == report
    assert salt["backup.release"]() == {"unpaused": [], "problems": [], "interrupted": False}
