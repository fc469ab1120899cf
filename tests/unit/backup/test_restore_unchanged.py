"""Restoring over an unchanged file, a missing volume, or a crash-looping container."""

import os
import shutil
from types import SimpleNamespace

import docker
import pytest

from omega.apps.data import kept
from omega.apps.data.model import NODE, REPLACED
from omega.backup import quiesce
from omega.backup.facts import BackupContainer
from omega.backup.restore import fetch, volume_users
from omega.backup.restore import file as restore_file
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import EngineError
from omega.system import files, layout
from omega.system.errors import Failure


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Return a directory whose snapshot is as the directory is now; `restore_file` finds it there."""
    home, saved = tmp_path / "home", tmp_path / "saved"
    (home / "below").mkdir(parents=True)
    (home / "below/notes").write_text("as it was saved")
    (home / "link").symlink_to("below/notes")
    shutil.copytree(home, saved, symlinks=True)

    def into(repository, row, path, target, on_event=None):
        made = os.path.join(target, os.path.basename(path))
        return shutil.copytree(saved, made, symlinks=True)

    row = {"id": "1", "time": "2026-01-02T12:00:00Z", "source": None}
    monkeypatch.setattr(
        restore_file, "_find_path", lambda repository, names, at, ids: (row, names[0], {"files": 3, "bytes": 15})
    )
    monkeypatch.setattr(fetch, "restore_into", into)
    return home


@pytest.fixture
def dirs(tmp_path, monkeypatch):
    dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))
    for name in ("APP_DATA", "APP_RUNTIME", "REPLACED"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    return dirs


def replaced():
    return [item for item in kept.read_all() if item.reason == REPLACED]


def change_text(home):
    (home / "below/notes").write_text("as it is today!")  # as long as the other


def change_mode(home):
    (home / "below/notes").chmod(0o600)


def change_link(home):
    (home / "link").unlink()
    (home / "link").symlink_to("below")


def add_file(home):
    (home / "below/new").touch()


@pytest.mark.parametrize("change", [None, change_text, change_mode, change_link, add_file])
def test_only_differing_files_are_kept(home, tmp_path, dirs, change):
    if change:
        change(home)
    report = restore_file.restore_file(None, str(home), RestoreOptions(), dirs=dirs)
    assert [item.path + str(home) for item in replaced()] == ([report.kept] if change else [])
    assert (home / "below/notes").read_text() == "as it was saved"
    assert report.actions[0].startswith("skip") == (not change)


def test_kept_deletes_only_the_replaced_copy_that_it_is_given(home, dirs):
    copies = []
    for change in (change_text, add_file):
        change(home)
        copies.append(restore_file.restore_file(None, str(home), RestoreOptions(), dirs=dirs).kept)
    kept.delete(NODE, replaced()[0].checkpoint)
    assert [item.path + str(home) for item in replaced()] == copies[1:]
    assert [os.path.exists(path) for path in (*copies, home / "below/notes")] == [False, True, True]


def test_kept_does_not_follow_a_link_that_has_replaced_the_parent_of_a_copy(tmp_path, dirs):
    (tmp_path / "shared").mkdir()
    copy = str(tmp_path / "shared/notes.before-restore-1")  # of an earlier release
    os.mkdir(layout.REPLACED)
    os.symlink(copy, f"{layout.REPLACED}/before-restore-1")
    files.write(copy, "text")
    (tmp_path / "shared").rename(tmp_path / "private")
    (tmp_path / "shared").symlink_to("private")
    with pytest.raises(Failure):
        kept.delete_replaced(replaced()[0].name)
    assert os.path.exists(copy)


def test_a_missing_volume_is_detected_with_an_older_swarm_leader():
    """Such a leader does not know the call by which a newer manager looks for the volume (seen: 20.10 and 26.1)."""
    said = "rpc error: code = Unimplemented desc = unknown method ListVolumes for service docker.swarmkit.v1.Control"

    def inspect_volume(name):
        raise docker.errors.APIError(said if name == "books" else "no space left")

    client = SimpleNamespace(api=SimpleNamespace(inspect_volume=inspect_volume))
    assert restore_volume.inspect(client, "books") is None
    with pytest.raises(EngineError, match="no space left"):
        restore_volume.inspect(client, "pages")


def test_a_crash_looping_container_blocks_neither_backup_nor_restore(tmp_path, monkeypatch):
    def pause(container):
        response = SimpleNamespace(status_code=409)
        raise docker.errors.APIError("", response, f"Container {container} is restarting, wait until it is running")

    mounts = [{"Type": "volume", "Name": "db", "Destination": "/db"}]
    shown = {"State": {"Status": "restarting", "Pid": 0}, "Mounts": mounts, "Config": {}}
    row = {"Id": "c1", "Names": ["/app"], "State": "restarting", "Mounts": mounts}
    api = SimpleNamespace(
        pause=pause, inspect_container=lambda _: shown, containers=lambda **_: [row], restart=lambda *_, **__: None
    )
    dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))
    client, data = SimpleNamespace(api=api), tmp_path / "_data"
    with quiesce.paused(
        client, [BackupContainer("c1", "app", "restarting")], dirs.pause_journal, "1", ["db"]
    ) as paused:
        data.mkdir()
    assert (paused.names, paused.problem, quiesce.pending(dirs.pause_journal)) == ([], "", [])

    monkeypatch.setattr(volume_users, "RESTART_TIMEOUT", 0)
    volume_users.restart(client, "db", str(data))  # would raise if it waited for the container
