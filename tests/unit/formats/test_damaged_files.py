"""A stored file that cannot be read is a finding with a safe hint, and never counts as absent."""

import json
import os
import shlex
import subprocess
from dataclasses import asdict
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import stored_formats
from stored_formats import DIRS, NOW, VERSION, VERSION_ID

from omega.agent.board import Board
from omega.apps.data import scope, storage
from omega.apps.data.model import COPY, Checkpoint
from omega.apps.records import history, placement_history, record_store, update_journal
from omega.apps.records.record_store import AppRecord, DamagedRecord
from omega.apps.records.source_store import read_summary
from omega.apps.run import inspection, journal, runtime
from omega.backup import facts, plan, repositories
from omega.backup.restore import replacement
from omega.backup.settings import BackupSettings
from omega.health.facts import stored_files
from omega.plans.cluster import Cluster, SiteFacts
from omega.system import files, formats, layout, schema
from omega.system.errors import Failure
from rpiomega.apps import records
from rpiomega.health.doctor import storage as findings

RECORD = AppRecord(NOW, 300, ingress_option="diary", version=VERSION, node="pi2", auto_update=True)
DAMAGE = {
    "empty": lambda _: b"",
    "cut": lambda data: data[:40],
    "zeroed": lambda data: b"\0" * len(data),
    "lines": lambda data: b"\n\nfront\n" + data[1:],
    "bit in a key": lambda data: data.replace(b'"timeout"', b'"timeouu"'),
    "bit in a value": lambda data: data.replace(b"diary", b"di\xe1ry"),
    "first release": lambda _: b'{"compose": {}, "version": {}}',
}


@pytest.fixture
def secrets(tmp_path, monkeypatch):
    """The master's secrets folder, with the app `blog` and the stack `front`."""
    stored_formats.redirect(monkeypatch, tmp_path)
    folder = f"{tmp_path}{layout.SECRETS}"
    Path(folder).mkdir(parents=True)
    record_store.save(folder, "blog", RECORD.to_text())
    record_store.save(folder, "front", record_store.StackRecord(NOW, 300).to_text())
    history.append(folder, "blog", history.HistoryEntry(0, NOW, "deploy", history.OK, VERSION_ID, {}, {}), VERSION_ID)
    return folder


@pytest.fixture(params=DAMAGE)
def damaged(secrets, request):
    file = Path(record_store.path(secrets, "blog"))
    file.write_bytes(DAMAGE[request.param](file.read_bytes()))
    return secrets


def findings_of(root):
    return list(findings.damaged_files("pi1", stored_files.find(Board(str(root)))))


def test_a_plan_refuses_the_app_and_still_reads_the_others(damaged, monkeypatch):
    monkeypatch.setattr(layout, "SECRETS", damaged)
    transport = SimpleNamespace(send=lambda *_, **__: record_store.read_all(damaged))
    cluster = Cluster(SiteFacts({}, []), transport, None)
    for read in (lambda: cluster.read_record("blog"), cluster.read_records, cluster.read_app_records):
        with pytest.raises(DamagedRecord, match="blog.json"):
            read()
    assert cluster.read_record("front").created == NOW
    assert record_store.auto_updated(damaged) == ["blog"]  # so that the night's run tells the owner
    assert record_store.apps_on(record_store.read_all(damaged), "pi2") == {}  # the pillar still renders


def test_the_workstation_reads_the_same_over_ssh(damaged, monkeypatch):
    def run(script):
        return subprocess.run(["sh", "-c", script], capture_output=True, timeout=30, check=False)

    monkeypatch.setattr(layout, "SECRETS", damaged)
    master = SimpleNamespace(remote=SimpleNamespace(run=run, as_root=str))
    monkeypatch.setattr(records, "connect_master", lambda _session: master)
    assert records.read_texts(None) == record_store.read_all(damaged)
    with pytest.raises(DamagedRecord):
        records.read(None)


def test_the_hint_brings_the_record_back(damaged, tmp_path):
    (finding,) = findings_of(tmp_path)
    assert finding.severity == "error"
    subprocess.run(shlex.split(finding.hint.partition("-- sudo ")[2]), timeout=30, check=True)
    assert record_store.parse(record_store.read_all(damaged)["blog"]) == RECORD
    assert findings_of(tmp_path) == []


def test_without_an_intact_copy_the_hint_leads_to_the_backups(secrets, tmp_path):
    for file in (record_store.path(secrets, "blog"), record_store.history_path(secrets, "blog", VERSION_ID)):
        Path(file).write_text("{")
    (finding,) = findings_of(tmp_path)
    assert finding.hint.startswith("rpiomega restore file pi1:")
    with pytest.raises(DamagedRecord, match=VERSION_ID):
        record_store.read_earlier(secrets, "blog", VERSION_ID)


@pytest.mark.parametrize("content", ["", "[{"])
def test_a_damaged_list_is_not_started_afresh(secrets, tmp_path, content):
    placements = record_store.placement_history_path(secrets, "blog")
    entry = history.read(secrets, "blog")[0]
    uses = {
        history.path_of(secrets, "blog"): lambda: history.append(secrets, "blog", entry, VERSION_ID),
        placements: lambda: placement_history.add(placements, "pi3", secrets),
        record_store.history_path(secrets, "blog", "sources-summary.json"): partial(read_summary, secrets, "blog"),
        update_journal.PATH: update_journal.read,
        repositories.RECORD: lambda: repositories.record_urls(".", ["rest:https://pi1/pi2"]),
        f"{DIRS.restore_journals}/front_db.json": lambda: replacement.finish(None, DIRS),
    }
    for file, use in uses.items():
        files.write(os.path.abspath(file), content)
        with pytest.raises(Failure, match="damaged"):
            use()
        assert Path(file).read_text() == content
    assert len(findings_of(tmp_path)) == 3  # the others are not at the paths of a board


@pytest.mark.parametrize(
    "file",
    [
        "/var/lib/rpiomega/releases/blog",
        "/var/lib/rpiomega/originals/blog.json",
        "/var/lib/rpiomega/backup/restores/front_db.json",
        "/etc/rpiomega/backup/repositories.json",
        "/var/lib/rpiomega/backup/snapshots-disk.json",
        "/srv/rpiomega-data/blog/.rpiomega.json",
    ],
)
def test_a_node_reports_its_own_files(tmp_path, file):
    path = Path(f"{tmp_path}{file}")
    path.parent.mkdir(parents=True)
    path.write_text("{}")
    assert findings_of(tmp_path) == []
    path.write_text("")
    assert [file in finding.message for finding in findings_of(tmp_path)] == [True]


@pytest.mark.parametrize("damage", [lambda _: "", lambda text: text.replace('"trees"', '"treer"')])
def test_a_node_reports_each_record_that_its_list_of_kept_data_lacks(tmp_path, damage):
    path = Path(f"{tmp_path}{layout.APP_DATA}/blog.kept/1800000000.json")
    path.parent.mkdir(parents=True)
    path.write_text(formats.CHECKPOINT.dumps(asdict(Checkpoint("blog", "1800000000", COPY, "", NOW, []))))
    assert findings_of(tmp_path) == []
    path.write_text(damage(path.read_text()))
    assert [str(path) in finding.message for finding in findings_of(tmp_path)] == [True]


def test_a_node_cannot_put_a_command_into_the_hint():
    with pytest.raises(ValueError, match="copy"):
        schema.decode(stored_files.DamagedFile, {"path": "/a", "kind": "record", "copy": "/b; reboot"}, "answer")


@pytest.mark.parametrize("content", ["", "{", '{"phase": "returning"}'])
def test_no_version_starts_beside_a_damaged_journal(secrets, content):
    Path(layout.APP_RELEASES).mkdir(parents=True)
    Path(layout.APP_RELEASES, "blog").write_text(content)
    with pytest.raises(journal.DamagedJournal):
        journal.unusable_data("blog")
    assert "damaged" in inspection.states()["blog"].problem


def test_no_rollback_takes_the_data_of_a_neighbour_whose_version_is_damaged(secrets, monkeypatch):
    monkeypatch.setattr(scope, "_of_containers", lambda _app: [])
    file = Path(runtime.App("wiki").version_file)
    file.parent.mkdir(parents=True)
    file.write_text("{")
    with pytest.raises(Failure, match="wiki.* is damaged"):
        scope.foreign_claims("blog")


def test_a_backup_fails_for_an_app_whose_version_is_damaged_and_no_restore_takes_its_data(secrets):
    file = Path(runtime.App("wiki").version_file)
    file.parent.mkdir(parents=True)
    file.write_text("{")
    (failed,) = plan.plan(facts.gather(None, []), BackupSettings("pi1", paths=())).failed
    assert (failed.name, failed.hint) == ("wiki", "rpiomega apply")
    with pytest.raises(Failure, match="wiki.* is damaged"):
        runtime.installed_mounts()


@pytest.mark.parametrize("content", ["", "{", "1", '{"stopped": 1}'])
def test_data_with_a_damaged_state_is_not_taken_for_that_of_a_new_app(secrets, content):
    app = runtime.App("blog")
    Path(app.folder).mkdir(parents=True)
    file = Path(app.folder, runtime.STATE_FILE)
    file.write_text(content)
    app.update_data_state(stopped=[])  # as `restart` does, which is the finding's hint
    assert json.loads(file.read_text())["deployed"]
    with pytest.raises(Failure, match="is damaged"):
        storage.last_writer("blog")


def test_removing_an_app_spares_the_kept_data_of_a_damaged_record(secrets):
    folder = Path(layout.APP_DATA, "blog.kept").resolve()
    folder.mkdir(parents=True)
    assert storage._folders("blog") == [str(folder)]
    (folder / "1800000000.json").write_text("")
    assert storage._folders("blog") == []
