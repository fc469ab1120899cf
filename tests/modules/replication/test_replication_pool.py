"""`omega.replication.pool` on a real btrfs file system."""

import mmap
import os
import pathlib
import shutil
import subprocess
import time

import pytest

from omega.apps.data import scope, store
from omega.apps.data.model import FAILED, POOL, UPDATE
from omega.apps.model.trees import Tree
from omega.apps.run import replicas
from omega.apps.run.replicas import ReplicationError
from omega.apps.run.runtime import App
from omega.replication import pool
from omega.replication.pool import AppPool
from omega.replication.space import Change
from omega.system import layout

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="root is needed for mounts")


@pytest.fixture
def primary(short_folder, monkeypatch):
    """An app with an empty writable subvolume."""
    script = """
    mount -t tmpfs tmpfs "$0"
    cd "$0"
    truncate --size 128M image
    mkfs.btrfs --quiet --metadata single --nodesize 4096 image
    mkdir pool
    mount -o loop,noatime image pool
    """
    monkeypatch.setattr(layout, "POOL", str(short_folder / "pool"))
    try:
        subprocess.run(["sh", "-ec", script, short_folder], check=True)
        app = AppPool("primary")
        app.create("live-12")
        yield app
    finally:
        subprocess.run(["umount", "--lazy", short_folder], check=True)


@pytest.fixture
def standby(primary):
    return AppPool("standby")


def copy(primary, standby, version="1"):
    """Send a snapshot, and return the size of its stream."""
    parent = standby.newest
    name = primary.begin_snapshot(primary.live, version)
    blocks = list(primary.send(name, parent))
    standby.receive(name, version, blocks)
    standby.commit(name, keep=[parent])
    primary.commit(name)
    return sum(map(len, blocks))


def test_copies_are_incremental_and_keep_their_versions(primary, standby):
    content = os.urandom(500_000)
    pathlib.Path(primary.live, "photo").write_bytes(content)
    assert copy(primary, standby, "1") > len(content)
    assert copy(primary, standby, "2") < 10_000
    copy(primary, standby, "3")
    assert [name[:8] for name in standby.names()] == ["00000002", "00000003"]
    assert [standby.version(name) for name in standby.names()] == ["2", "3"]
    assert sorted(replicas.versions()) == ["2", "3", "3"]
    assert pathlib.Path(standby.path(standby.newest), "photo").read_bytes() == content
    assert standby.created(standby.newest) == pytest.approx(time.time(), abs=600)
    for name in standby.names("version-.*"):  # a version has the app's passwords
        assert os.stat(standby.path(name)).st_mode & 0o777 == 0o600


def test_a_snapshot_is_current_until_the_next_write(primary, standby):
    assert not primary.is_current("missing")
    copy(primary, standby)
    assert primary.is_current(primary.newest)
    pathlib.Path(primary.live, "unsynced").touch()
    assert not primary.is_current(primary.newest)
    primary.clone(primary.create("other"), "of-other")
    assert not primary.is_current("of-other")


def test_kept_data_is_read_only_and_includes_nested_subvolumes(primary):
    assert primary.live_epoch == 12
    assert replicas.primaries() == ["primary"]
    primary.create("live-12/inner")
    assert primary.nested() == ["inner"]
    kept = primary.keep_live()
    assert os.listdir(kept) == ["inner"]
    assert not os.access(kept, os.W_OK)
    assert primary.live_epoch is None


def test_nothing_is_left_of_half_a_stream(primary, standby):
    pathlib.Path(primary.live, "photo").write_bytes(os.urandom(500_000))
    name = primary.begin_snapshot(primary.live, "1")
    blocks = list(primary.send(name, ""))
    with pytest.raises(ReplicationError):
        standby.receive(name, "1", blocks[:2])
    assert standby.names("0.*") == []


def test_a_failed_send_has_no_end_mark(primary):
    with pytest.raises(ReplicationError):
        next(primary.send("missing", ""))


def test_a_change_is_measured_before_it_is_sent(primary, standby):
    old = pathlib.Path(primary.live, "old")
    old.write_bytes(bytes(100 * pool.SECTOR))
    assert primary.measure(primary.begin_snapshot(primary.live, "1"), "") == Change(added=100 * pool.SECTOR)
    copy(primary, standby)
    old.unlink()
    old.with_name("small").write_text("x")
    change = primary.measure(primary.begin_snapshot(primary.live, "1"), primary.newest)
    assert change == Change(added=pool.SECTOR, freed=100 * pool.SECTOR)


def test_each_write_to_a_mapped_page_is_noticed_and_copied(primary, standby):
    database = pathlib.Path(primary.live, "database")
    database.write_bytes(bytes(pool.SECTOR))
    with database.open("r+b") as file, mmap.mmap(file.fileno(), 0) as page:
        for value in (1, 2):
            page[0] = value
            copy(primary, standby)
            assert pathlib.Path(standby.path(standby.newest), "database").read_bytes()[0] == value
        page[0] = 3
        assert not primary.is_current(primary.newest)


def test_a_copy_is_on_the_card_while_the_upload_of_another_app_is_not(primary, standby, short_folder, tmp_path):
    content = os.urandom(500_000)
    pathlib.Path(primary.live, "photo").write_bytes(content)
    assert not pool.is_busy()
    pathlib.Path(AppPool("other").create("live-1"), "upload").write_bytes(bytes(5_000_000))
    copy(primary, standby)
    assert pool.is_busy()

    card = short_folder / "card"  # as a power cut would leave it
    pool.run("cp", str(short_folder / "image"), str(card))
    pool.run("btrfs", "restore", "--snapshots", str(card), str(tmp_path))
    assert (tmp_path / "standby" / standby.newest / "photo").read_bytes() == content


def test_the_script_limits_what_waits_for_the_card():
    script = f"""
    mount -t tmpfs tmpfs /srv
    mount -t tmpfs tmpfs /run
    mkdir {layout.APP_DATA} {layout.POOL}
    truncate --size 128M {layout.POOL_IMAGE}
    mkfs.btrfs {layout.POOL_IMAGE} >&2
    sh "$0"
    device=$(basename "$(findmnt --noheadings --output SOURCE {layout.POOL})")
    cd "$(dirname /sys/fs/btrfs/*/devices/$device)"
    cat $device/queue/nr_requests $device/queue/max_sectors_kb
    cat ../bdi/max_bytes || echo 0
    """
    if not os.access("/sys/block", os.W_OK):
        pytest.skip("/sys is read-only")
    mount_pool = pathlib.Path(__file__).parents[3] / "salt/replication/files/pool.sh"
    output = pool.run("unshare", "--mount", "sh", "-ec", script, str(mount_pool))
    requests, kilobytes, cached = map(int, output.split())
    assert requests * kilobytes * 1024 + cached < 20e6


def test_a_copy_that_the_card_failed_to_write_is_not_kept(primary, standby, monkeypatch):
    counters = iter([pool._write_errors(), ["write_errs 1", "flush_errs 0"]])
    monkeypatch.setattr(pool, "_write_errors", lambda: next(counters))
    with pytest.raises(ReplicationError):
        copy(primary, standby)
    assert standby.names("0.*") == []


def test_a_read_only_or_missing_pool_is_a_problem(primary, short_folder, monkeypatch):
    assert not pool.problem()
    pool.run("mount", "-o", "remount,ro", layout.POOL)
    assert pool.problem()
    with pytest.raises(ReplicationError):
        primary.delete("live-12")
    monkeypatch.setattr(layout, "POOL", str(short_folder / "missing"))
    assert pool.problem()


def test_an_import_has_a_last_write_that_changed_neither_size_nor_time(primary, tmp_path):
    def write(text):
        (tmp_path / "database").write_text(text)
        os.utime(tmp_path / "database", (1, 1))

    write("old")
    with pytest.raises(ReplicationError):
        pool.copy_tree(str(tmp_path), primary.live, 1, lambda: pytest.fail("stopped, although there is no room"))
    pool.copy_tree(str(tmp_path), primary.live, 1e6, lambda: write("new"))
    assert pathlib.Path(primary.live, "database").read_text() == "new"


def test_a_checkpoint_returns_the_data_and_the_standby_follows(primary, standby, tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    monkeypatch.setattr(layout, "APP_DATA", str(tmp_path / "unmounted"))
    monkeypatch.setattr(scope, "foreign_claims", lambda app: [])
    (tmp_path / "primary").mkdir()
    rows = pathlib.Path(primary.live, "rows")
    rows.write_text("old")
    before = rows.stat()
    app = App("primary")
    checkpoint = store.save(app, store.create(app, POOL, UPDATE, [Tree(scope.folder_of("primary"))]))

    rows.write_text("new")
    os.utime(rows, ns=(before.st_atime_ns, before.st_mtime_ns))
    rows.with_name("converted").touch()
    copy(primary, standby)
    store.rewind(app, checkpoint, 0.0)
    store.delete(app, checkpoint)
    copy(primary, standby)

    for folder in (primary.live, standby.path(standby.newest)):
        assert {path.name: path.read_text() for path in pathlib.Path(folder).iterdir()} == {"rows": "old"}
    assert not os.path.exists(checkpoint.location)


def test_a_checkpoint_returns_although_a_failed_version_has_filled_the_pool(primary, tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    monkeypatch.setattr(layout, "APP_DATA", str(tmp_path / "unmounted"))
    monkeypatch.setattr(scope, "foreign_claims", lambda app: [])
    (tmp_path / "primary").mkdir()
    live = pathlib.Path(primary.live)
    old = {"rows": os.urandom(5_000_000), "db/table": os.urandom(5_000_000)}
    (live / "db").mkdir(0o750)
    for name, content in old.items():
        (live / name).write_bytes(content)
    os.link(live / "rows", live / "db/link")
    app = App("primary")
    trees = [Tree(scope.folder_of("primary"))]
    checkpoint = store.save(app, store.create(app, POOL, UPDATE, trees))

    shutil.rmtree(live / "db")
    (live / "rows").write_text("converted")
    assert subprocess.run(["dd", "if=/dev/zero", f"of={live}/dump", "bs=1M"], check=False).returncode
    failed = store.save(app, store.create(app, POOL, FAILED, trees))
    store.rewind(app, checkpoint, 0.0)

    assert {name for name, content in old.items() if (live / name).read_bytes() == content} == old.keys()
    assert (live / "rows").samefile(live / "db/link")
    assert (live / "db").stat().st_mode & 0o777 == 0o750
    assert sorted(os.listdir(live)) == ["db", "rows"]
    assert sorted(os.listdir(failed.location)) == ["dump", "rows"]
