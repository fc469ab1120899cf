"""Restoring files and directories from a real repository: identical, and without losing existing data."""

import os
import pathlib
import time

import backup_repository
import pytest
from backup_repository import restore_fails

from omega.apps.data import store
from omega.apps.data.file_access import AppFile
from omega.apps.data.file_stream import CopyError
from omega.apps.data.model import NODE
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run.runtime import App
from omega.backup.lock import run_lock
from omega.backup.restore import fetch
from omega.backup.restore import file as restore_file
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.errors import ResticError, RestoreError
from omega.system import files, layout

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="owners are set by root")


@pytest.fixture
def repo(tmp_path):
    (tmp_path / "store").mkdir()
    return backup_repository.Repo(tmp_path / "store")


@pytest.fixture
def home(tmp_path):
    backup_repository.fill(tmp_path / "home")
    return tmp_path / "home"


@pytest.fixture
def get(repo, tmp_path):
    """Restore a path: get(path, to=..., at=..., dry_run=...)."""
    dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))

    def get(path, to=None, **wanted):
        return restore_file.restore_file(
            repo.repository, os.fsdecode(path), RestoreOptions(**wanted), to and str(to), dirs
        )

    return get


def names(folder):
    return sorted(os.listdir(folder))


def test_a_directory_is_restored_with_all_metadata(repo, home, get, tmp_path):
    repo.save(home)
    before = backup_repository.picture(home)
    report = get(str(home), tmp_path / "new/folder")
    assert backup_repository.picture(tmp_path / "new/folder/home") == before
    assert report.kept == ""
    assert names(tmp_path / "new/folder") == ["home"], "no staging folder is left"


def test_the_existing_target_is_kept_intact(repo, home, get, tmp_path):
    repo.save(home)
    before = backup_repository.picture(home)
    (home / "program").unlink()
    (home / "later").write_text("made after the snapshot")
    changed = backup_repository.picture(home)
    report = get(str(home))
    assert backup_repository.picture(home) == before
    assert backup_repository.picture(report.kept) == changed
    assert report.kept == store.read_all(NODE)[0].place_of(str(home))


def test_each_name_selects_only_its_own_file(repo, home, tmp_path):
    row = repo.save(home)
    for number, name in enumerate(backup_repository.ODD):
        path = os.path.join(os.fsencode(home), name + b".d", name)
        made = fetch.restore_into(repo.repository, row, os.fsdecode(path), str(tmp_path / str(number)))
        assert backup_repository.picture(made) == backup_repository.picture(os.fsdecode(path))
        assert os.listdir(os.fsencode(tmp_path / str(number))) == [name]


@pytest.mark.parametrize("name", [b"new\nline", b"bad\xff\xfe", b"star*[x]?"])
def test_a_file_with_any_name_is_restored(repo, home, get, name):
    repo.save(home)
    path = os.path.join(os.fsencode(home), name + b".d", name)
    before = backup_repository.picture(os.fsdecode(path))
    backup_repository.write(path, b"changed")
    report = get(path)
    assert backup_repository.picture(os.fsdecode(path)) == before
    assert pathlib.Path(report.kept).read_bytes() == b"changed"
    assert report.files == 1


def test_a_symlink_is_restored_as_a_symlink(repo, home, get):
    repo.save(home)
    (home / "link").unlink()
    (home / "link").mkdir()
    get(home / "link")
    assert os.readlink(home / "link") == "/nowhere/at all"


def test_a_path_through_a_symbolic_link_is_found(repo, home, get, tmp_path):
    repo.save(home)
    (tmp_path / "short").symlink_to(home)
    (home / "acl").unlink()
    get(tmp_path / "short/acl")
    assert (home / "acl").read_bytes() == b"y"


def test_a_dry_run_shows_the_plan_and_writes_nothing(repo, home, get, tmp_path):
    repo.save(home)
    (home / "acl").write_text("changed")
    before = backup_repository.picture(tmp_path / "home")
    predicted = get(home / "acl", dry_run=True)
    assert backup_repository.picture(tmp_path / "home") == before
    done = get(home / "acl")
    assert predicted.actions == done.actions[:-1]  # the last one names the kept data
    assert (predicted.files, predicted.bytes, predicted.snapshot) == (done.files, done.bytes, done.snapshot)


def test_the_newest_snapshot_at_or_before_a_time(repo, home, get, tmp_path):
    for day, text in (("01", "first"), ("02", "second"), ("03", "third")):
        (home / "acl").write_text(text)
        repo.save(home, time=f"2026-01-{day} 12:00:00")

    def content(at):
        get(home / "acl", tmp_path / "out", at=at)
        return (tmp_path / "out/acl").read_text()

    assert content(None) == "third"
    assert content("2026-01-02") == "second"
    assert content("2026-01-02 12:00:00") == "second"
    assert content("2026-01-02 11:59:59") == "first"
    with restore_fails("not_found"):
        content("2026-01-01 11:00")


@pytest.mark.parametrize("at", ["yesterday", "2026-13-01", "2999-01-01", "--", "2026-01-01T25:00"])
def test_an_invalid_time_is_rejected_first(get, at):
    with restore_fails("bad_request"):
        get("/home", at=at)


def test_a_path_missing_from_all_snapshots(repo, home, get):
    repo.save(home)
    with restore_fails("not_found"):
        get(home / "absent")
    with restore_fails("not_found"):
        get(home / "absent/deep/er")
    with restore_fails("not_found"):
        get("/srv/other")
    for wrong in ("relative", "/", "//", "/home/.."):
        with pytest.raises(RestoreError) as refused:
            get(wrong)
        assert refused.value.kind == "bad_request"


def test_the_last_snapshot_that_has_the_path_is_reported(repo, home, get, tmp_path):
    repo.save(home, time="2026-01-01 12:00:00")
    (home / "acl").unlink()
    repo.save(home, time="2026-01-02 12:00:00")
    with restore_fails("not_found") as refused:
        get(home / "acl")
    get(home / "acl", tmp_path / "out", at=refused.value.hint.split("'")[1])
    assert (tmp_path / "out/acl").read_text() == "y"


def test_insufficient_space_is_reported_before_writing(repo, home, get, monkeypatch):
    repo.save(home)
    monkeypatch.setattr(fetch, "MARGIN", 1 << 60)
    with restore_fails("no_space"):
        get(home)


def test_a_full_disk_keeps_the_existing_data(repo, home, get, tmp_path, monkeypatch):
    (home / "large").write_bytes(os.urandom(6 << 20))
    repo.save(home)
    small = tmp_path / "small"
    small.mkdir()
    assert os.system(f"mount -t tmpfs -o size=2m tmpfs {small}") == 0
    try:
        (small / "large").write_text("mine")
        monkeypatch.setattr(fetch, "require_space", lambda *arguments: None)
        with pytest.raises(ResticError) as refused:
            get(home / "large", small)
        assert refused.value.kind == "no_space"
        assert [path for path, _ in Tree(str(small)).files()] == [str(small / "large")]
        assert (small / "large").read_text() == "mine"
    finally:
        assert os.system(f"umount {small}") == 0


def test_a_mount_point_is_untouched(repo, tmp_path, get):
    data = tmp_path / "disk"
    data.mkdir()
    (data / "file").write_text("x")
    repo.save(data)
    assert os.system(f"mount -t tmpfs tmpfs {data}") == 0
    try:
        with restore_fails("mounted"):
            get(data)
    finally:
        assert os.system(f"umount {data}") == 0
    assert names(tmp_path) == ["disk", "store"]


def test_a_wrong_password(repo, home, get):
    repo.save(home)
    pathlib.Path(repo.repository.password_file).write_text("another\n")
    with pytest.raises(ResticError) as refused:
        get(home)
    assert refused.value.kind == "wrong_password"


def test_a_restore_waits_for_the_lock_and_then_reports_it(repo, home, get, tmp_path, monkeypatch):
    repo.save(home)
    monkeypatch.setattr(run_lock.__wrapped__, "__defaults__", (0.2,))
    with (
        run_lock(BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))),
        restore_fails("busy"),
    ):
        get(home / "acl")


def test_restic_timestamps_parse_on_every_python_version():
    row = {"time": "2026-11-29T03:01:09.590162733+01:00"}
    assert catalog.time_of(row) == pytest.approx(
        time.mktime((2026, 11, 29, 2, 1, 9, 0, 0, 0)) - time.timezone + 0.590162, abs=1e-3
    )
    assert catalog.time_of({"time": "2026-11-29T03:01:09Z"}) == catalog.time_of({"time": "2026-11-29T03:01:09.0Z"})


@pytest.mark.cluster
def test_an_apps_directory_is_restored_in_place_and_never_through_a_link(repo, tmp_path, monkeypatch):
    for name in ("APP_DATA", "APP_VERSIONS", "APP_RUNTIME"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    os.makedirs(naming.gate_of("shop"))
    files.write(App("shop").version_file, AppVersion({"name": "shop", "services": {}}).to_text())
    mount = tmp_path / "APP_DATA/shop/project/config"
    for name in ("changed", "same", "sub/deleted"):
        files.write(str(mount / name), "saved", 0o640)
    os.chown(mount / "sub/deleted", 7, 8)
    repo.save(mount)

    def restore():
        dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))
        return restore_file.restore_app_file(repo.repository, AppFile("shop", str(mount)), RestoreOptions(), None, dirs)

    files.remove_tree(str(mount / "sub"))
    (mount / "sub").symlink_to(tmp_path)
    with pytest.raises(CopyError):
        restore()
    assert not (tmp_path / "deleted").exists()

    (mount / "sub").unlink()
    (mount / "changed").write_text("current")
    with (mount / "same").open(), pytest.raises(RestoreError):
        restore()
    restore()
    assert (mount / "changed").read_text() == "saved"
    (checkpoint,) = store.read_all("shop")
    assert files.read(checkpoint.place_of(f"{mount}/changed")) == "current"
    assert (checkpoint.counts, checkpoint.expires) == ({str(mount): 1}, None)
    assert names(mount) == ["changed", "same", "sub"]
    status = (mount / "sub/deleted").stat()
    assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (7, 8, 0o640)
    assert names(tmp_path / "APP_DATA") == ["shop", "shop.kept"]

    assert "--at" in restore().actions[-1], "only an earlier backup can have something else"
    (mount / "same").unlink()
    assert "--at" not in restore().actions[-1], "this backup had the deleted file"
