"""The master repairs what a power cut has left on the backup disk. With real restic and its append-only server."""

import hashlib
import io
import os
import pathlib
import subprocess
from types import SimpleNamespace

import disk_site
import pytest

from omega.backup import repair, run, settings
from omega.repository import restic
from omega.system import job

site = disk_site.site
GARBAGE = b"garbage" * 50


@pytest.fixture
def worker(site):
    """The repository of pi2, which may only append to it, after one backup."""
    repository = site.configure("pi2")
    assert site.back_up(repository, "first")["ok"]
    return repository


def back_up_master(site):
    own = settings.BackupSettings("pi1", "omega", paths=(str(site.letter),), docker_url="unix:///nonexistent")
    return run.run(site.dirs("pi1"), own, site.configure("pi1"), synchronised=lambda: None)


def add_file(site, node, kind, content):
    """Add a file whose content does not match its name."""
    name = os.urandom(32).hex()
    folder = site.folder_of(node) / (f"data/{name[:2]}" if kind == "data" else kind)
    folder.mkdir(exist_ok=True)
    (folder / name).write_bytes(content)
    subprocess.run(["chown", "-R", f"--reference={site.folder_of(node)}", folder], check=True)
    return folder / name


def files_of(site, node, kind):
    return sorted(path for path in (site.folder_of(node) / kind).rglob("*") if path.is_file())


def letter(site, repository, snapshot):
    """Return the letter of a snapshot, without the cache, as on a new board."""
    restic.run(repository, ["restore", snapshot["id"], "--no-cache", "--target", str(site.root / "restored")])
    return pathlib.Path(f"{site.root}/restored{site.letter}").read_text()


def test_the_masters_backup_repairs_its_own_index_and_that_of_another_node(site, worker):
    (index,) = files_of(site, "pi2", "index")
    index.write_bytes(b"")
    add_file(site, "pi1", "index", GARBAGE)
    add_file(site, "pi2", "index", b"")
    assert not site.back_up(worker, "second")["ok"]

    assert back_up_master(site)["ok"]
    assert site.back_up(worker, "second")["ok"]
    assert [letter(site, worker, snapshot) for snapshot in restic.snapshots(worker)] == ["first", "second"]
    restic.run(worker, ["check", "--read-data"])


def test_empty_files_and_garbled_locks_are_removed_but_nothing_that_may_have_data(site, worker):
    kinds = ("locks", "keys", "snapshots", "data")
    for kind in ("snapshots", "data"):
        add_file(site, "pi2", kind, GARBAGE)
    expected = {kind: files_of(site, "pi2", kind) for kind in kinds}
    for kind in kinds:
        add_file(site, "pi2", kind, b"")
    add_file(site, "pi2", "locks", GARBAGE)

    assert back_up_master(site)["ok"]
    assert {kind: files_of(site, "pi2", kind) for kind in kinds} == expected
    assert site.back_up(worker, "second")["ok"]


def test_the_content_of_an_empty_pack_is_uploaded_again(site, worker):
    for pack in files_of(site, "pi2", "data"):
        pack.write_bytes(b"")
    assert back_up_master(site)["ok"]
    assert site.back_up(worker, "first")["ok"]
    assert letter(site, worker, restic.snapshots(worker)[-1]) == "first"


def test_a_file_whose_transfer_breaks_off_does_not_count_as_damaged():
    server = object.__new__(repair._Server)
    server._request = lambda *_: SimpleNamespace(read=io.BytesIO(b"half").read, length=4)
    with pytest.raises(OSError, match="only a part"):
        server._is_damaged(f"snapshots/{hashlib.sha256(b'halfhalf').hexdigest()}")


def test_a_garbled_snapshot_stops_neither_the_first_backup_nor_the_restore_of_another(site):
    worker = site.configure("pi2")
    for _ in range(2):
        add_file(site, "pi2", "snapshots", GARBAGE)
    assert restic.snapshots(worker) == []

    assert site.back_up(worker, "first")["ok"]
    events = []
    with job.called_by(job.Caller(report=events.append)):
        listed = restic.snapshots(worker, ["rpiomega"])
    assert [letter(site, worker, snapshot) for snapshot in listed] == ["first"]
    garbled = {path.name[:8] for path in files_of(site, "pi2", "snapshots")} - {listed[0]["id"][:8]}
    assert len(garbled) == 2
    assert {
        name for name in garbled for event in events if event["event"] == "note" and name in event["text"]
    } == garbled
