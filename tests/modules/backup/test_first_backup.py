"""The first backup of a new app: a real Docker daemon, a real restic, a repository in a directory."""

import contextlib
import dataclasses
import threading

import backup_site
import pytest
from dockerds import missing

from omega.apps.model import naming
from omega.apps.run.runtime import App
from omega.backup import first_backup, lock, save
from omega.backup.restore import drill
from omega.backup.restore.node import select_run
from omega.repository import backup_requests, catalog, manifest
from omega.repository.backup_requests import BackupRequest
from omega.system import clock, layout, polling

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())

daemon, node = backup_site.daemon, backup_site.node


@pytest.fixture(autouse=True)
def paths(node, monkeypatch):
    monkeypatch.setattr(layout, "BACKUP_REQUESTS", node.dirs.requests)
    monkeypatch.setattr(layout, "APP_RUNTIME", str(node.root / "apps"))
    monkeypatch.setattr(clock, "synchronised", lambda: None)


def start(node, app, volume=None):
    """Start an app's container, and return it with its volume."""
    volume = volume or node.volume()
    (node.path(volume) / app).write_text("data")
    return node.container(volumes=[volume], labels={naming.APP_LABEL: app}), volume


def request(app, *volumes, **fields):
    names = [volume.name for volume in volumes]
    backup_requests.add(BackupRequest(app, names, names, **fields))


def take(node):
    return first_backup.run_in_background(node.dirs, node.settings, node.repository)


def waiting(node):
    return [item.name for item in backup_requests.read_all(node.dirs.requests)]


def test_only_the_new_app_is_saved_and_the_node_keeps_its_last_backup(node):
    start(node, "old")
    nightly = node.run()
    before = node.state()
    _, volume = start(node, "shop")
    request("shop", volume)
    report = take(node)["shop"]
    assert report["ok"] and waiting(node) == []
    assert [catalog.volumes_of(item) for item in node.snapshots(f"run={report['id']}")] == [[volume.name]]
    assert all(node.state()[key] == before[key] for key in ("last", "success", "history"))
    assert node.state()["first_backups"] == {"shop": report}
    assert select_run(node.snapshots(), None, None)[0] == nightly["id"]


def test_a_drill_takes_the_first_backup_and_tests_it(node):
    _, volume = start(node, "shop")
    node.run()
    added = node.volume()
    node.container(volumes=[volume, added], labels={naming.APP_LABEL: "shop"})
    backup_requests.add(BackupRequest("shop", [volume.name, added.name], new=[added.name]))
    node.write_settings()
    report = drill.Drill(node.repository, node.dirs, node.client).run()
    assert report["ok"], report
    (group,) = node.state()["first_backups"]["shop"]["groups"]
    assert group["name"] in [check["name"] for check in report["checks"]]


def test_data_that_is_shared_or_has_earlier_backups_is_left_to_the_nightly_backup(node):
    _, restorable = start(node, "back")
    node.run()
    count = len(node.snapshots())
    _, shared = start(node, "old")
    start(node, "shop", shared)
    request("back", restorable)
    request("shop", shared)
    request("moved", start(node, "moved")[1], was_elsewhere=True)
    assert [bool(report.get("deferred")) for report in take(node).values()] == [True] * 3
    assert (len(node.snapshots()), waiting(node)) == (count, [])

    request("late", start(node, "late")[1])
    node.run()
    assert (node.state()["first_backups"], waiting(node)) == ({}, [])


def test_a_failure_is_recorded_and_not_repeated(node):
    request("shop", start(node, "shop")[1])
    (node.root / "var/requests/damaged.json").write_text("{")
    node.repository = dataclasses.replace(node.repository, url=str(node.root / "absent"))
    report = take(node)["shop"]
    assert (report["ok"], report["groups"], bool(report["message"])) == (False, [], True)
    assert list((node.root / "var/requests").iterdir()) == []


def test_a_request_waits_for_an_absent_disk(node):
    request("shop", start(node, "shop")[1])
    absent = dataclasses.replace(node.repository, url="rest:https://127.0.0.1:1/pi1", login_file="/dev/null")
    assert not first_backup.run_in_background(node.dirs, node.settings, absent)["shop"]["ok"]
    assert take(node)["shop"]["ok"]


def test_an_incomplete_first_backup_lacks_the_apps_folder_and_so_does_not_count(node, monkeypatch):
    folder = start(node, "shop", node.volume("a_folder"))[1]
    database = node.volume("b_database")
    start(node, "shop", database)
    monkeypatch.setattr(naming, "folder_of", lambda app: folder.name)
    save_group = save.save_group

    def fail_for_the_database(context, group, targets):
        if database.name in group.name:
            raise OSError("the disk is gone")
        return save_group(context, group, targets)

    monkeypatch.setattr(save, "save_group", fail_for_the_database)
    request("shop", folder, database)
    assert not take(node)["shop"]["ok"]
    assert node.snapshots() == []


@pytest.mark.parametrize("phase", ["scan", "upload"])
@pytest.mark.parametrize("rival", ["command", "backup"])
def test_it_gives_way_at_once_and_is_taken_later(node, monkeypatch, phase, rival):
    container, volume = start(node, "shop")
    request("shop", volume)
    has_lock, may_end = threading.Event(), threading.Event()

    def compete():
        with App("shop").locked() if rival == "command" else lock.run_lock(node.dirs, 0):
            has_lock.set()
            may_end.wait(60)

    thread = threading.Thread(target=compete)

    def endless(*_):
        thread.start()
        polling.until(lambda: False, 10, "it to give way", extend=False)

    with monkeypatch.context() as patch, contextlib.ExitStack() as stack:
        stack.callback(may_end.set)
        patch.setattr(*((save.shadow_upload, "upload") if phase == "upload" else (manifest, "scan")), endless)
        assert take(node) == {}
        assert has_lock.wait(10)
        assert (node.status(container), waiting(node)) == ("running", ["shop"])
        assert take(node) == {}
    thread.join()
    assert take(node)["shop"]["ok"]
