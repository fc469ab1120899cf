"""An app's backups after a move or failover, with real restic and Docker: which count, and what its new node gets."""

import dataclasses
import itertools
import json
import os
import shutil
import tempfile
import time
from pathlib import Path

import backup_site
import pytest
import restic_program
import restic_repository
from docker.types import Mount
from simulated_docker import version_of

from omega.apps.data.file_access import AppFile
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records import record_store
from omega.apps.records.placement_history import MANAGERS
from omega.apps.records.record_store import AppRecord
from omega.apps.run import lease, replicas
from omega.apps.run.runtime import App
from omega.backup import history, retention, save
from omega.backup.app_catalog import AppCatalog
from omega.backup.disk_retention import DiskRetention
from omega.backup.facts import Volume
from omega.backup.restore import fetch, transfer
from omega.backup.restore.common import RestoreOptions
from omega.backup.restore.file import restore_app_file
from omega.backup.restore.node import NodeRestore
from omega.backup.restore.staging import Staging
from omega.repository import backup_targets, catalog, restic
from omega.repository.generations import GenerationRecord, NodeGenerations
from omega.repository.snapshots import TRANSFER_HOST
from omega.system import files, layout

daemon = backup_site.daemon
FOLDER = naming.folder_of("shop")
DAY = 86400
KEEP = {"daily": 7}


class Master:
    """The master's files, for the workers a, b and c, and the managers m and n. `gone` has left the site."""

    def __init__(self, root):
        self.root = root
        self.runs = itertools.count()
        files.write(f"{root}/settings.json", json.dumps({"region": "", "keep": KEEP}))
        files.write(f"{root}/maintenance/aws", "")
        files.write(f"{root}/repository", f"{root}/m")
        record = GenerationRecord()
        for name in ("a", "b", "c", "m", "n", "gone.1"):
            folder = f"{root}/maintenance/{'retired' if '.' in name else 'nodes'}/{name}"
            files.write(f"{folder}/repository", f"{root}/{name}")
            files.write(f"{folder}/password", name)
            record.nodes[name.removesuffix(".1")] = NodeGenerations([name], "manager" if name in "mn" else "worker")
        (root / "backup").mkdir()
        record.save(f"{root}/backup")
        version = AppVersion({"name": "shop", "services": {}, "volumes": {"db": {"name": "shop_db"}}})
        record_store.save(str(root), "shop", AppRecord(1.0, 1, version=version, node="a").to_text())

    def assign(self, *assignments):
        entries = [{"node": node, "since": day * DAY} for node, day in assignments]
        files.write(record_store.placement_history_path(str(self.root), "shop"), json.dumps(entries))

    def back_up(self, repository, day, *tags, volumes=(FOLDER,), host="pi"):
        if not (self.root / repository).exists():
            restic_repository.make(self.root / repository, repository)
        tags = ["rpiomega", *tags, f"run={next(self.runs)}"]
        for volume in volumes:
            fields = {"time": catalog.format_time(day * DAY).replace(" ", "T"), "tree": "0" * 64, "paths": [FOLDER]}
            fields["hostname"] = host
            fields["tags"] = [*tags, f"group=volume:{volume}", f"volume={volume}"]
            restic_repository.add_snapshot(self.root / repository, fields)

    def catalog(self):
        return AppCatalog(str(self.root), str(self.root), restic_program.path())

    def found(self, source=""):
        return [(backup.repository, backup.time / DAY) for backup in self.catalog().backups("shop", source)]


@pytest.fixture
def master(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "APP_DATA", os.path.dirname(FOLDER))  # the master only compares such paths
    return Master(tmp_path)


def test_only_the_node_that_had_the_app_at_the_time_counts(master):
    master.assign(("a", 0), ("gone", 10), ("b", 20), ("a", 30))
    for repository, day in itertools.product(("a", "b", "c", "gone.1"), (5, 15, 25, 35)):
        master.back_up(repository, day)
    master.back_up("a", 26, "run=0", volumes=("shop_db",))
    master.back_up("a", time.time() // DAY + 2)
    assert master.found() == [("a", 5), ("gone.1", 15), ("b", 25), ("a", 35)]
    assert master.found("c") == [("c", 5), ("c", 15), ("c", 25), ("c", 35)]
    shutil.rmtree(master.root / "gone.1")
    assert master.found() == [("a", 5), ("b", 25), ("a", 35)]


def test_only_a_manager_with_the_lease_counts_for_a_replicated_app(master):
    master.assign(("a", 0), (MANAGERS, 10))
    master.back_up("m", 11, "primary=shop")
    master.back_up("n", 12, "primary=shop")
    master.back_up("m", 13)
    master.back_up("a", 14, "primary=shop")
    assert master.found() == [("m", 11), ("n", 12)]


def test_a_backup_in_the_bucket_is_found_while_the_disk_is_away(master, monkeypatch):
    monkeypatch.setattr(backup_targets, "CONNECT_TIMEOUT", 0.01)
    for name in ("repository", "login", "maintenance/nodes/a/repository"):
        files.write(f"{master.root}/disk/{name}", "rest:https://127.0.0.1:1/a")
    master.back_up("a", 1)
    apps = master.catalog()
    (backup,) = apps.backups("shop")
    assert backup.target == "bucket"
    on_node = dataclasses.replace(apps.repository("a", "disk"), fallback=apps.repository("a", "bucket"))
    assert history.source(history.snapshots(on_node, backup.snapshots)[0]).target == "bucket"


def test_a_run_that_failed_halfway_is_marked(master):
    master.back_up("a", 1, volumes=(FOLDER, "shop_db", "other_db"))
    master.back_up("a", 2, volumes=("shop_db",))
    master.back_up("a", 3)
    backups = master.catalog().backups("shop")
    assert [(len(backup.snapshots), backup.missing) for backup in backups] == [(2, []), (1, ["shop_db"])]
    assert [snapshot["id"] for snapshot in master.catalog().snapshots_of(backups[0])] == backups[0].snapshots


def test_a_backup_includes_the_volumes_of_earlier_versions(master):
    version = AppVersion({"name": "shop", "services": {}, "volumes": {}})
    record_store.save(str(master.root), "shop", AppRecord(2.0, 1, version=version, node="a").to_text())
    master.back_up("a", 1, volumes=(FOLDER, "shop_db", "other_db"))
    master.back_up("a", 2)
    backups = master.catalog().backups("shop")
    assert [(len(backup.snapshots), backup.missing) for backup in backups] == [(2, []), (1, [])]


def test_a_former_nodes_snapshots_expire_only_once_the_new_node_has_a_backup(master):
    master.assign(("a", 0), ("b", 10))
    master.back_up("a", 9, volumes=(FOLDER, "other_db"))
    master.back_up("a", 30, volumes=("third_db",))
    snapshots = history.merged([master.catalog().repository("a", "bucket")])

    def expired(day):
        ids = retention.expired_groups(snapshots, KEEP, day * DAY, master.catalog().moved_volumes().get("a", ()))
        return [catalog.volumes_of(snapshot) for snapshot in snapshots if snapshot["id"] in ids]

    assert expired(30) == []
    master.back_up("b", 11)
    assert expired(15) == []
    assert expired(30) == [[FOLDER]]


def test_a_transferred_snapshot_does_not_pass_for_a_forged_one_on_the_disk(master):
    master.back_up("a", 20)
    repository = master.catalog().repository("a", "bucket")
    disk = DiskRetention(f"{master.root}/seen", 30)
    disk.restrict(repository, retention.plan(restic.snapshots(repository), KEEP, 21 * DAY), 21 * DAY)
    master.back_up("a", 10, host=TRANSFER_HOST)
    snapshots = restic.snapshots(repository)
    calls = retention.plan(snapshots, KEEP, 28 * DAY)
    assert disk.restrict(repository, calls, 28 * DAY) == [["forget", snapshots[0]["id"]]]


@dataclasses.dataclass
class Move:
    """Two nodes with different `app_data`. On the old one, shop has shared `photos` with the app files."""

    old: backup_site.Node
    new: backup_site.Node
    folder: Path
    photos: Path
    snapshot: str = ""

    def transfer(self, path=""):
        volumes = [str(self.folder), str(self.photos)]
        return tuple(transfer.transfer(self.old.repository, self.new.repository, [self.snapshot], volumes, path))


@pytest.fixture
def move(daemon, tmp_path, monkeypatch):
    root = Path(tempfile.mkdtemp(prefix="rpiomega-test-", dir="/var/lib"))  # a system location
    for name in ("APP_DATA", "APP_VERSIONS", "APP_RUNTIME"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr(layout, "APP_DATA", str(root / "apps"))
    old = backup_site.Node(tmp_path / "old", daemon).init()
    move = Move(old, backup_site.Node(tmp_path / "new", daemon).init(), root / "apps/shop", root / "media/photos")
    for path in ("disk/shop/config/file", "disk/files/secret", "media/photos/file", "media/secret"):
        files.write(str(root / path), "saved")
    (root / "apps").symlink_to(root / "disk")
    paths = [move.folder, move.photos, root / "media", root / "apps/files"]
    container = old.container(mounts=[Mount(f"/{path.name}", str(path), type="bind") for path in paths])
    move.snapshot = backup_site.entry(old.run(), f"volume:{root}/apps/files")["snapshot"]
    container.remove(force=True)
    shutil.rmtree(root)
    (root / "apps").mkdir(parents=True)
    yield move
    old.close()
    move.new.close()
    shutil.rmtree(root)


def test_a_new_card_gets_a_system_location_that_the_owner_has_allowed_an_app_and_no_other(move):
    node = move.old
    arguments = (node.repository, node.client, node.settings, RestoreOptions(), node.dirs)
    media = move.photos.parent
    report = NodeRestore(*arguments, allowed=[str(media)]).run()
    assert (move.photos / "file").read_text() == "saved"
    assert f"volume {media.parent}/apps/files" in [item["name"] for item in report["left"] if item["failed"]]


def test_a_new_card_of_the_old_node_neither_gets_the_app_nor_is_told_to_restore_it(move):
    node = move.old

    def restore(*skip):
        return NodeRestore(node.repository, node.client, node.settings, RestoreOptions(), node.dirs, skip=skip).run()

    assert any(line.startswith(f"skip volume {move.folder}:") for line in restore(str(move.folder))["actions"])
    assert not move.folder.exists()

    move.folder.mkdir()
    (move.folder / "file").write_text("saved")
    container = node.container(mounts=[Mount("/data", str(move.folder), type="bind")])
    node.run()
    container.remove(force=True)
    shutil.rmtree(move.folder)
    node.run()
    assert f"volume {move.folder}" in [item["name"] for item in restore()["left"]]
    assert f"volume {move.folder}" not in [item["name"] for item in restore(str(move.folder))["left"]]


def test_the_new_node_restores_the_app_and_gets_nothing_else(move):
    ids = move.transfer()
    places = {str(path): str(move.new.root / path.name) for path in (move.folder, move.photos)}
    staging = Staging(version_of(binds=[move.photos]), [*map(Tree, places)], places, move.new.client, move.new.dirs)
    staging.run(history.snapshots(move.new.repository, ids))
    assert [(move.new.root / path).read_text() for path in ("shop/config/file", "photos/file")] == ["saved"] * 2

    (copy,) = history.snapshots(move.new.repository, ids)
    for path in ("disk/files/secret", "media/secret"):
        assert not fetch.contains(move.new.repository, copy, str(move.folder.parents[1] / path))
    assert history.snapshots(move.new.repository) == []  # what drills and `replace` see
    for node in (move.old, move.new):
        assert retention.forget(node.repository, KEEP)["removed"] == 1
    assert history.snapshots(move.old.repository, [move.snapshot])


@pytest.mark.cluster
def test_a_single_file_is_transferred_alone(move):
    (move.folder / "config").mkdir(parents=True)
    os.makedirs(naming.gate_of("shop"))
    files.write(App("shop").version_file, AppVersion({"name": "shop", "services": {}}).to_text())
    ids = move.transfer(f"{move.folder}/config/file")
    file = AppFile("shop", f"{move.folder}/config", "file")
    restore_app_file(move.new.repository, file, RestoreOptions(snapshots=ids), None, move.new.dirs)
    assert (move.folder / "config/file").read_text() == "saved"
    assert not fetch.contains(move.new.repository, history.snapshots(move.new.repository, ids)[0], str(move.photos))


@pytest.mark.parametrize("is_held", [True, False])
def test_a_former_primary_does_not_mark_its_copy_as_current(monkeypatch, is_held):
    monkeypatch.setattr(replicas, "primaries", lambda: ["shop", "wiki"])
    monkeypatch.setattr(lease, "is_held", lambda app: is_held)
    assert save.primary_tags([Volume(naming.folder_of("shop"))]) == (["primary=shop"] if is_held else [])
