"""The contents and the staging of an app's backup, with real restic and Docker."""

import json
import os
import pwd
import runpy
import shutil
import stat
import sys
import tempfile
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import backup_repository
import backup_site
import pytest
from backup_repository import restore_fails
from docker.types import Mount

from omega.agent import rpc
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion, keep_in_folder
from omega.apps.records.placement_history import AppBackup
from omega.apps.run import journal, runtime
from omega.backup import history, releases
from omega.backup.restore import additions, app_data, fetch, saved_media
from omega.backup.restore.common import RestoreOptions
from omega.backup.restore.file import restore_file
from omega.backup.restore.node import NodeRestore
from omega.backup.restore.staging import Staging
from omega.backup.restore.volume import restore_volume
from omega.plans import backups
from omega.plans.cluster import Cluster
from omega.repository import catalog, restic
from omega.system import files, job, layout
from omega.system.errors import Refused

bare = backup_site.bare
daemon = backup_site.daemon
node = backup_site.node


class Shop:
    """An app whose folder is on a disk, behind the link of `app_data`, with the host path `media`."""

    def __init__(self, node, root):
        self.node = node
        self.root = root
        self.written = root / "apps/shop"
        self.folder = root / "disk/shop"
        self.media = root / "media"
        self.version = self.version_with(self.media)
        files.write(f"{self.folder}/{runtime.STATE_FILE}", json.dumps({"version": self.version.id}))
        files.write(f"{self.media}/film", "saved")
        (root / "apps").symlink_to(root / "disk")
        self.mount(self.written, self.media)

    def version_with(self, *paths):
        mounts = [{"type": "bind", "source": str(path), "target": f"/{path.name}"} for path in paths]
        services = {"web": {"volumes": mounts, "labels": {}}}
        compose = {"name": "shop", "services": services, "volumes": {"db": {"name": "shop_db"}}}
        keep_in_folder(compose, "db")
        return AppVersion(compose)

    def mount(self, *paths, **options):
        return self.node.container(mounts=[Mount(f"/{path.name}", str(path), type="bind") for path in paths], **options)

    def back_up(self, **settings):
        report = self.node.run(paths=(), **settings)
        assert report["ok"], report
        self.snapshots = history.snapshots(self.node.repository)

    def contents(self, current=None):
        earlier = {self.version.id: self.version}
        writer, data = app_data.read_contents(current or self.version, earlier, self.snapshots)
        assert writer == self.version.id
        return app_data.trees_of("shop", data)

    def place(self, path):
        return Path(f"{self.root}/kept{path}")

    def stage(self, *trees, exclude=(), libraries=()):
        places = {tree.path: str(self.place(tree.path)) for tree in trees}
        version = self.version.without_settings()
        Staging(version, trees, places, self.node.client, self.node.dirs, exclude, libraries).run(self.snapshots)

    def staged(self):
        top = self.place(self.root)
        return {os.path.relpath(path, top) for path, _ in Tree(str(top)).files() if runtime.STATE_FILE not in path}


@pytest.fixture
def shop(node, tmp_path, monkeypatch):
    root = Path(tempfile.mkdtemp(prefix="test-", dir="/srv"))
    for name in ("APP_VERSIONS", "APP_RUNTIME", "APP_RELEASES"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr(layout, "APP_DATA", str(root / "apps"))
    yield Shop(node, root)
    shutil.rmtree(root)


def test_a_backup_tells_which_mounts_were_full_of_photos(shop):
    others = {"pics": "captions.txt", "posters": "app.db", "hidden/.thumbnails": "../settings"}
    for name, other in others.items():
        for file in (*(f"2026/{number}.jpg" for number in range(12)), other):
            files.write(os.path.normpath(f"{shop.folder}/{name}/{file}"), "saved")
    shop.back_up()
    version = shop.version_with(shop.media, *(shop.written / name.partition("/")[0] for name in others))
    assert saved_media.find(version, app_data.find_data(version, shop.snapshots)) == [f"{shop.written}/pics"]


def test_the_trees_are_staged_exactly_and_without_the_neighbours_data(shop):
    backup_repository.fill(shop.folder / "project")
    for name in ("photos [a]/cat", "photos [a]/index/rows", "hot/log", "cache/file"):
        files.write(f"{shop.media}/{name}", "saved")
    shop.mount(shop.media / "photos [a]")
    shop.mount(shop.media / "hot", labels={"rpiomega.backup": "hot"})
    shop.back_up(exclude=(f"{shop.media}/cache",))
    assert shop.contents(shop.version_with()) == [Tree(str(shop.written)), Tree(str(shop.media), ["cache", "hot"])]
    assert shop.contents(shop.version_with(shop.media / "hot"))[1:] == [Tree(str(shop.media), ["cache"])]

    (shop.media / "film").write_text("newer")
    live = backup_repository.picture(shop.media)
    shop.stage(Tree(f"{shop.media}/photos [a]/index"), Tree(str(shop.media), ["cache", "photos [a]"]))
    assert shop.staged() == {"media/film", "media/hot/log", "media/photos [a]/index/rows"}
    assert shop.place(shop.media / "film").read_text() == "saved"
    assert backup_repository.picture(shop.media) == live

    shop.stage(Tree(str(shop.folder)))
    assert backup_repository.picture(shop.place(shop.folder)) == backup_repository.picture(shop.folder)
    with restore_fails("not_found"):
        shop.stage(Tree(f"{shop.media}/cache"))


def test_only_what_differs_is_downloaded_and_nothing_of_the_present_data_stays(shop, monkeypatch):
    media = shop.media
    (media / "large").write_bytes(os.urandom(3 << 20))
    names = ("rewritten", "pipe", "link", "folder", "linked", "attributes", "was a folder/file", "odd \udcff/file")
    for name in names:
        files.write(f"{media}/{name}", "saved")
    saved = backup_repository.picture(media)
    shop.back_up()

    status = (media / "rewritten").stat()
    (media / "rewritten").write_text("newer")
    os.utime(media / "rewritten", ns=(status.st_atime_ns, status.st_mtime_ns))
    for name in ("pipe", "link", "folder", "linked", "was a folder"):
        files.remove_tree(str(media / name))
    os.mkfifo(media / "pipe")
    (media / "link").symlink_to(media / "film")
    os.link(media / "film", media / "linked")
    os.setxattr(media / "attributes", "user.new", b"new")
    os.chmod(media / "attributes", 0o4777)
    for name in ("folder/new", "was a folder", "new/new", "odd \udcff/new", "new \udcff"):
        files.write(f"{media}/{name}", "new")
    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # a power cut during the first attempt
        patch.setattr("omega.backup.restore.seed._keep_only_content", lambda root: sys.exit())
        shop.stage(Tree(str(media)))
    assert [path for path in shop.root.rglob("large") if path.parent.name == "media"] == [media / "large"]
    events = []
    run = restic.run
    monkeypatch.setattr(restic, "run", lambda *arguments, **options: noted(events, run(*arguments, **options)))
    shop.stage(Tree(str(media)))
    assert backup_repository.picture(shop.place(media)) == saved
    assert max(event.get("bytes_skipped", 0) for event in events) >= 3 << 20


def noted(events, result):
    events += result
    return result


def test_a_dump_is_loaded_into_the_staged_folder_and_reaches_no_live_data(shop):
    files.write(f"{shop.folder}/volumes/db/rows", "3\n")
    files.write(f"{shop.root}/other/file", "live")
    definition = shop.version.compose["volumes"]["db"]
    volume = shop.node.volume("shop_db", driver_opts=definition["driver_opts"], labels={"rpiomega.backup": "dump"})
    load = "read rows; echo loaded $rows >/shop_db/rows; echo >/media/touched; echo >/other/touched || true"
    labels = {"rpiomega.backup.dump": "read rows </shop_db/rows; echo $rows", "rpiomega.backup.restore": load}
    script = "trap 'exit 0' TERM; while :; do sleep 0.1; done"
    shop.mount(shop.media, shop.root / "other", script=script, volumes=[volume], labels=labels)
    shop.back_up()
    assert shop.contents()[0] == Tree(str(shop.written))
    shop.stage(Tree(str(shop.folder)), Tree(str(shop.media)))
    assert shop.place(shop.folder / "volumes/db/rows").read_text() == "loaded 3\n"
    assert (shop.folder / "volumes/db/rows").read_text() == "3\n"
    assert list(shop.root.rglob("touched")) == [shop.place(shop.media / "touched")]


def test_a_backup_brings_no_privilege_login_or_link(shop, monkeypatch):
    monkeypatch.setattr(pwd, "getpwall", lambda: [SimpleNamespace(pw_uid=1000, pw_dir=str(shop.media))])
    files.write(f"{shop.media}/.bashrc", "forged")
    files.write(f"{shop.root}/other/inner/file", "live")
    os.chmod(shop.media / "film", 0o4755)
    os.mknod(shop.media / "disk", stat.S_IFBLK, os.makedev(8, 0))
    (shop.media / "link").symlink_to(shop.root / "other")
    shop.back_up()
    for name in (".bashrc", ".ssh/rc"):
        files.write(f"{shop.media}/{name}", "current")

    shop.stage(Tree(str(shop.media)))
    place = shop.place(shop.media)
    assert [(place / name).read_text() for name in (".bashrc", ".ssh/rc")] == ["current"] * 2
    assert not (place / "film").stat().st_mode & stat.S_ISUID
    assert not (place / "disk").exists()
    for tree in (Tree(f"{shop.media}/link"), Tree(str(shop.media), ["link/inner"])):
        with restore_fails("damaged"):
            shop.stage(tree)
    assert (shop.root / "other/inner/file").exists()
    with restore_fails("forbidden"):
        shop.stage(Tree("/etc/cron.d"))


def test_files_that_a_wildcard_keeps_out_of_the_backup_stay(shop):
    exclude = (f"{shop.media}/*/*.mkv",)
    files.write(f"{shop.media}/old/a.mkv", "large")
    shop.back_up(exclude=exclude)
    for name in ("new/b.mkv", "new/b.txt"):
        files.write(f"{shop.media}/{name}", "new")
    shop.stage(Tree(str(shop.media)), exclude=exclude)
    assert shop.staged() == {"media/film", "media/old/a.mkv", "media/new/b.mkv"}


def test_with_ample_space_restic_does_not_list_the_files_twice(shop, monkeypatch):
    shop.back_up()
    run = Mock(wraps=restic.run)
    monkeypatch.setattr(restic, "run", run)
    shop.stage(Tree(str(shop.media), ["cache"]))
    assert shop.staged() == {"media/film"}
    assert not any("--dry-run" in call.args[1] for call in run.call_args_list)


def test_an_interrupted_staging_continues_in_the_space_that_is_left(shop, monkeypatch):
    content = os.urandom(1 << 20) + bytes(2 << 20)
    (shop.media / "film").write_bytes(content)
    (shop.media / "neighbours").write_bytes(os.urandom(4 << 20))
    shop.back_up()
    tree = Tree(str(shop.media), ["neighbours"])
    disk = SimpleNamespace(free=fetch.MARGIN + (1 << 20))
    monkeypatch.setattr(shutil, "disk_usage", lambda path: disk)
    with restore_fails("no_space"):
        shop.stage(tree)
    assert shop.staged() == set()

    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(disk, "free", fetch.MARGIN + (4 << 20))
        patch.setattr(app_data, "move", lambda *_: 1 / 0)
        shop.stage(tree)
    (partial,) = (shop.place(shop.root) / name for name in shop.staged())
    partial.write_bytes(b"x" * len(content))
    partial.with_name("stray").touch()
    shop.stage(tree)
    assert shop.staged() == {"media/film"}
    assert shop.place(shop.media / "film").read_bytes() == content


def test_of_a_library_only_the_missing_files_are_staged(shop, monkeypatch):
    monkeypatch.setattr(additions, "BATCH_SIZE", 2)
    lost = {"lost [1]*.jpg", "album/lost.jpg", "lost/a/b.jpg", "lost.db", "lost.db-wal"}
    left_out = {"lost/index/rows", "linked/photo", "present.db-wal", "pg/base/table"}
    for name in (*lost, *left_out, "album/present.jpg", "present.db", "pg/PG_VERSION"):
        files.write(f"{shop.media}/{name}", "saved")
    (shop.media / "lost.db").chmod(0o4755)
    (shop.media / "link").symlink_to("film")
    shop.back_up()
    for name in (*lost, *left_out, "link", "lost", "linked"):
        files.remove_tree(shop.media / name)
    (shop.media / "linked").symlink_to(shop.root)
    (shop.media / "film").write_text("newer")

    shop.stage(Tree(str(shop.media), ["lost/index"]), libraries=[str(shop.media)])
    assert shop.staged() == {f"media/{name}" for name in (*lost, "link")}
    assert not shop.place(shop.media / "lost.db").stat().st_mode & stat.S_ISUID


def test_a_missing_file_returns_although_its_name_is_not_utf_8(bare, tmp_path):
    music = tmp_path / "music"
    lost = {os.fsdecode(name) for name in (b"album/caf\xe9.mp3", b"Bj\xf6rk/song.mp3")}
    for name in (*lost, "album/cafe.mp3"):
        files.write(f"{music}/{name}", "saved")
    assert bare.run(paths=(str(music),))["ok"]
    (snapshot,) = history.snapshots(bare.repository)
    for name in lost:
        (music / name).unlink()

    missing = additions.find_missing(snapshot, Tree(str(music)), str(music))
    additions.download(snapshot, missing, f"{tmp_path}/staged", None)
    staged = f"{tmp_path}/staged{music}"
    assert {os.path.relpath(path, staged) for path, _ in Tree(staged).files()} == lost


def test_no_other_restore_replaces_the_data_of_an_installed_app(shop):
    node = shop.node
    shop.back_up()
    node.made[0].remove(force=True)
    files.write(runtime.App("shop").version_file, shop.version.to_text())
    (shop.media / "film").write_text("newer")
    options = RestoreOptions(force=True)
    with restore_fails("app_data"):
        restore_volume(node.repository, node.client, str(shop.media), options, node.dirs)
    with restore_fails("app_data"):
        restore_file(node.repository, str(shop.media), options, None, node.dirs)

    shutil.rmtree(shop.folder)
    report = NodeRestore(node.repository, node.client, node.settings, options, node.dirs).run()
    assert [item["name"] for item in report["left"] if item["failed"]] == [f"volume {shop.media}"]
    assert (shop.media / "film").read_text() == "newer"
    assert (shop.folder / runtime.STATE_FILE).exists()


def test_a_run_saves_nothing_of_an_app_whose_data_is_arriving(shop, monkeypatch):
    monkeypatch.setattr(releases, "RELEASE_TIMEOUT", 0)
    journal.ReleaseJournal("", shop.version, shop.version, 0).enter(journal.ARRIVING)
    assert not shop.node.run()["ok"]
    assert [catalog.group_of(snapshot) for snapshot in shop.node.snapshots()] == ["files"]


def test_a_plan_reads_transfers_and_stages_a_backup(shop, tmp_path, monkeypatch):
    shop.back_up()
    new = backup_site.Node(tmp_path / "new", None).init()
    repositories = {"a": shop.node.repository, "b": new.repository}
    apps = Mock(version=lambda app: shop.version, earlier_versions=lambda app: {})
    apps.repository = lambda name, target: repositories[name]
    monkeypatch.setattr("omega.backup.restore.calls.AppCatalog", lambda: apps)
    monkeypatch.setattr("omega.repository.restic.node_repository", lambda: new.repository)
    monkeypatch.setattr("omega.backup.settings.load", lambda: shop.node.settings)
    monkeypatch.setattr("omega.backup.settings.BackupDirs", lambda: new.dirs)
    module = runpy.run_path(str(backup_site.ROOT / "_modules/backup_restore.py"), {"__opts__": {"id": "b"}})

    transport = Mock(send=lambda node, request, read_only: rpc.execute(request, job.Caller()))
    cluster = Cluster(Mock(), transport, Mock())
    backup = AppBackup("a", "a", "disk", 1.0, [snapshot["id"] for snapshot in shop.snapshots], 1, [])
    contents = backups.read_contents(cluster, "shop", backup)
    assert contents.version == shop.version.id
    apps.backups = lambda app, source: [backup, replace(backup, time=3.0, snapshots=[])]
    apps.snapshots_of = lambda chosen: [item for item in shop.snapshots if item["id"] in chosen.snapshots]
    assert backups.find_with_contents(cluster, "shop", 2.0, "") == (backup, contents)
    assert module["find_app"]("shop", 2.0)["contents"] == asdict(contents)
    assert module["app_contents"]("shop", backup.snapshots, "a", "disk") == asdict(contents)
    with pytest.raises(Refused, match="oldest backup"):
        backups.find_with_contents(cluster, "shop", 0.5, "")
    ids = backups.provide(cluster, "shop", backup, "b")
    backups.stage(cluster, "b", shop.version, ids, contents.trees[1:], {str(shop.media): str(shop.place(shop.media))})
    assert shop.staged() == {"media/film"}
