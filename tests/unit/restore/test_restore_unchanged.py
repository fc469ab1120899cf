"""Restoring over an unchanged file, a missing volume, or a crash-looping container."""

import json
import os
import shutil
from types import SimpleNamespace

import docker
import pytest

from omega.backup import quiesce
from omega.backup.facts import Container
from omega.backup.settings import BackupDirs
from omega.docker.engine import EngineError
from omega.restore import fetch
from omega.restore import file as restore_file
from omega.restore import volume as restore_volume
from omega.restore.common import RestoreOptions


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
def test_only_differing_files_are_kept(home, tmp_path, change):
    if change:
        change(home)
    dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))
    report = restore_file.restore_file(None, str(home), RestoreOptions(), dirs=dirs)
    kept = [path.name for path in tmp_path.iterdir() if ".before-restore-" in path.name]
    assert bool(kept) == bool(report.kept) == bool(change)
    assert (home / "below/notes").read_text() == "as it was saved"
    assert report.actions[0].startswith("skip") == (not change)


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
    with quiesce.paused(client, [Container("c1", "app", "restarting")], dirs.pause_journal, "1", ["db"]) as paused:
        data.mkdir()
    assert (paused.names, paused.problem, quiesce.pending(dirs.pause_journal)) == ([], "", [])

    monkeypatch.setattr(restore_volume, "RESTART_TIMEOUT", 0)
    journal = {"data": str(data), "kept": "", "made": "", "staging": "", "inode": data.stat().st_ino, "begun": "now"}
    (tmp_path / "state/restores").mkdir(parents=True)
    (tmp_path / "state/restores/db.json").write_text(json.dumps(journal))
    assert restore_volume.finish(client, "db", dirs).startswith("complete")
