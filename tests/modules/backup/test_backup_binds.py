"""Bind mounts and mapped files, with a real engine and restic: saved at rest, restored on a blank and a live node."""

import contextlib
import mmap
import os
import pathlib
import shutil
import sqlite3
import subprocess
import tempfile

import backup_site
import pytest
from backup_repository import picture
from backup_site import entry
from docker.types import Mount

from omega.backup import save
from omega.backup.restore import drill, replacement
from omega.backup.restore import file as restore_file
from omega.backup.restore import node as restore_node
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.repository.errors import RestoreError
from omega.system.polling import until

pytestmark = pytest.mark.cluster
daemon = backup_site.daemon


@pytest.fixture
def node(daemon):
    """A node outside /tmp, which is a system path and so no service's data."""
    root = tempfile.mkdtemp(prefix="rpiomega-test-", dir="/var/tmp")
    made = backup_site.Node(root, daemon).init()
    yield made
    made.close()
    shutil.rmtree(root)


@pytest.fixture
def disk(node):
    """A mount point."""
    source, point = node.root / "device", node.root / "usb"
    source.mkdir()
    point.mkdir()
    if subprocess.run(["mount", "--bind", source, point], check=False).returncode:
        pytest.skip("cannot mount")
    yield point
    subprocess.run(["umount", "-l", point], check=False)


def user(node, *paths, script="sleep 600", **labels):
    """Start a container that has the paths at /0, /1, ..."""
    mounts = [Mount(f"/{number}", str(path), type="bind") for number, path in enumerate(paths)]
    return node.container(script, labels=labels, mounts=mounts, stop_signal="KILL")


def filled(folder, text="saved"):
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "data").write_text(text)
    return folder


def restored_node(node):
    return restore_node.NodeRestore(node.repository, node.client, node.settings, RestoreOptions(), node.dirs).run()


def restored_volume(node, name, **options):
    return restore_volume.restore_volume(node.repository, node.client, str(name), RestoreOptions(**options), node.dirs)


def test_bind_mounts_share_the_volume_pause_and_restore_on_a_blank_board(node, monkeypatch):
    app, conf, volume = filled(node.home / "pi/a,pp"), node.root / "root/app.conf", node.volume()
    filled(conf.parent)
    conf.write_text("saved")
    os.chown(app, 1000, 1001)
    app.chmod(0o750)
    mounts = [Mount("/app", str(app), type="bind"), Mount("/app.conf", str(conf), type="bind")]
    writer = node.container("while :; do echo x >>/app/log; sleep 0.01; done", [volume], mounts=mounts)
    until((app / "log").exists, 30, "the writer")
    seen = {}

    def watched(client, containers, volumes):
        if not seen:  # the restore pauses too
            seen[f"volume:{volume.name}"] = (node.status(writer), picture(app))
        return ""

    monkeypatch.setattr(save.quiesce, "detect_writer", watched)
    monkeypatch.setattr(restore_node, "BOARD_PATHS", (str(conf.parent),))
    report = node.run()
    assert report["ok"], report
    group = f"volume:{volume.name}"
    assert seen[group][0] == "paused" and {*entry(report, group)["volumes"]} == {volume.name, str(app), str(conf)}
    with pytest.raises(subprocess.CalledProcessError):
        node.dump(entry(report, "files")["snapshot"], str(app / "log"))

    writer.remove(force=True)
    for folder in (node.home / "pi", conf.parent, node.dirs.state):
        shutil.rmtree(folder)
    assert not [one for one in restored_node(node)["left"] if one["failed"]]
    assert (picture(app), conf.read_text()) == (seen[group][1], "saved")
    assert (app.stat().st_uid, app.stat().st_gid, app.stat().st_mode & 0o777) == (1000, 1001, 0o750)
    assert restored_node(node)["kept"] == []


def test_a_live_bind_mount_is_replaced_only_by_force_and_nested_data_stays(node):
    outer, inner = filled(node.home / "pi/media"), filled(node.home / "pi/media/app/db")
    conf = filled(node.root / "conf") / "data"
    browser, app = user(node, outer, **{"rpiomega.backup": "hot"}), user(node, inner, conf)
    report = node.run()
    assert report["ok"], report
    assert sorted(one["mode"] for one in report["groups"] if one["volumes"]) == ["hot", "pause"]
    for folder in (outer, inner, conf.parent):
        filled(folder, "newer")
    with pytest.raises(RestoreError) as refused:
        restored_volume(node, outer)
    assert refused.value.kind == "in_use"

    filled(node.home / "pi")
    restore_file.restore_file(node.repository, str(node.home / "pi"), RestoreOptions(), None, node.dirs, node.client)
    assert not (node.home / "pi/data").exists() and (outer / "data").read_text() == "newer"

    started = node.client.api.inspect_container(browser.id)["State"]["StartedAt"]
    kept = pathlib.Path(restored_volume(node, outer, force=True).kept)
    assert [(folder / "data").read_text() for folder in (outer, kept, inner)] == ["saved", "newer", "newer"]
    assert node.client.api.inspect_container(browser.id)["State"]["StartedAt"] != started
    for name in (inner, conf):
        restored_volume(node, name, force=True)
    assert app.exec_run(["sh", "-c", "read a </0/data; read b </1; echo $a $b"]).output == b"saved saved\n"


@pytest.mark.long
def test_a_disk_is_restored_in_place_resumably_and_reported_missing_without_its_container(node, disk, monkeypatch):
    (filled(disk) / "more").write_text("saved")
    container = user(node, disk)
    assert node.run()["ok"]
    container.remove(force=True)  # as a service that is scaled to 0
    assert entry(node.run(), f"volume:{disk}")["files"] == 2
    (filled(disk, "newer") / "more").write_text("newer")
    apply = replacement._apply

    def interrupted(swaps):
        apply(swaps[:1])
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(replacement, "_apply", interrupted)
        restored_volume(node, disk)
    assert replacement.is_interrupted(node.dirs)
    replacement.finish(node.client, node.dirs)
    (kept,) = disk.glob(f".rpiomega-kept/*{disk}")
    texts = [(folder / name).read_text() for folder in (disk, kept) for name in ("data", "more")]
    assert texts == ["saved", "saved", "newer", "newer"]

    subprocess.run(["umount", disk], check=True)
    assert not entry(node.run(), f"volume:{disk}")["ok"]
    disk.rmdir()
    with pytest.raises(RestoreError) as refused:
        restored_volume(node, disk)
    assert refused.value.kind == "mounted" and not disk.exists()


@pytest.mark.long
def test_a_bind_mount_dump_is_restored_to_its_directory_on_a_blank_board(node):
    app = filled(node.root / "srv/db", "saved\n")
    os.chown(app, 1000, 1001)
    commands = {"": "dump", ".dump": "read a </0/data; echo $a", ".restore": "read a; echo $a >/0/data"}
    container = user(node, app, **{f"rpiomega.backup{key}": value for key, value in commands.items()})
    assert entry(node.run(), f"volume:{app}")["mode"] == "dump"
    container.remove(force=True)
    shutil.rmtree(app.parent)
    assert not [one for one in restored_node(node)["left"] if one["failed"]]
    assert ((app / "data").read_text(), app.stat().st_uid, os.listdir(app.parent)) == ("saved\n", 1000, ["db"])


@pytest.mark.long
def test_a_drill_checks_the_sqlite_database_in_a_bind_mount(node):
    app = filled(node.root / "srv/app")
    with contextlib.closing(sqlite3.connect(app / "app.db")) as database:
        database.executescript("CREATE TABLE t (x); INSERT INTO t VALUES (zeroblob(20000))")
    with open(app / "app.db", "r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 4096)
    user(node, app)
    assert node.run()["ok"]
    checks = drill.Drill(node.repository, node.dirs, node.client).run()["checks"]
    assert [(one["name"], "SQLite" in one["message"]) for one in checks if not one["ok"]] == [(f"volume:{app}", True)]


@pytest.mark.long
def test_writes_through_mmap_are_saved_and_restored_although_the_mtime_stays(node, monkeypatch):
    volume = node.volume()
    group, shm = f"volume:{volume.name}", node.path(volume) / "app.db-shm"
    shm.write_bytes(bytes(4096))
    container = node.container(volumes=[volume], stop_signal="KILL")
    paused = save.quiesce.paused
    with open(shm, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:

        def written_just_before(*arguments):
            mapped[0] += 1
            return paused(*arguments)

        mapped[0] = 1
        monkeypatch.setattr(save.quiesce, "paused", written_just_before)
        for small_size in (0, 0, 1 << 30):
            monkeypatch.setattr(save.shadow_upload, "SMALL_SIZE", small_size)
            snapshot = entry(node.run([group]), group)["snapshot"]
            assert node.dump(snapshot, str(shm)) == mapped[:]
        saved = mapped[:]
        monkeypatch.setattr(save.quiesce, "paused", paused)  # restores pause too
        assert drill.Drill(node.repository, node.dirs, node.client).run()["ok"]
        mapped[0] += 1
    container.remove(force=True)
    restored_node(node)
    assert shm.read_bytes() == saved


def test_a_file_mounted_by_a_running_container_is_not_replaced(node):
    folder = filled(node.root / "app")
    (folder / "photo").write_text("saved")
    user(node, folder, script="exec 3>>/0/data; : >/0/opened; sleep 600")
    until((folder / "opened").exists, 30, "its open file")
    assert node.run()["ok"]
    (folder / "photo").unlink()

    def restored(path):
        return restore_file.restore_file(node.repository, str(path), RestoreOptions(), None, node.dirs, node.client)

    for path in (folder, folder / "data"):
        with pytest.raises(RestoreError) as refused:
            restored(path)
        assert refused.value.kind == "in_use"
    restored(folder / "photo")
    assert (folder / "photo").read_text() == "saved"
