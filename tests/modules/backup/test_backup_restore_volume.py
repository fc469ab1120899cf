"""Restoring volumes of a real engine from a real repository: identical, atomic, and keeping the old data."""

import dataclasses
import json
import os
import pathlib
import subprocess
import sys
import uuid

import backup_repository
import pytest
from backup_repository import restore_fails

from omega.apps.data import store
from omega.apps.data.model import NODE
from omega.backup.restore import fetch, replacement, undo
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.repository import manifest
from omega.repository.errors import ResticError
from omega.system import files, layout
from omega.system.polling import until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="volumes are of root")
HERE = pathlib.Path(__file__).parents[1]

client, image = backup_repository.client, backup_repository.image


class Box:
    """A volume with its snapshot, and containers that use it."""

    def __init__(self, client, image, folder):
        self.client, self.image = client, image
        self.name = f"rpiomega-test-{uuid.uuid4().hex[:8]}"
        self.data = pathlib.Path(client.api.create_volume(self.name)["Mountpoint"])
        self.dirs = BackupDirs(settings=str(folder), state=str(folder / "state"), run=str(folder / "run"))
        self.repo = backup_repository.Repo(folder)
        backup_repository.fill(self.data)
        self.saved = backup_repository.picture(self.data)
        self.row = self.save()

    def save(self, **head):
        survey = manifest.scan([str(self.data)])
        at = manifest.path(self.dirs.run, f"volume:{self.name}")
        volume = {"name": self.name, "driver": "local", "options": {}, "labels": {"of": "test"}, "path": str(self.data)}
        content = {"group": f"volume:{self.name}", "mode": "pause", "volumes": [volume], **head}
        manifest.write(at, content, survey["sample"], survey["counts"])
        return self.repo.save(self.data, at, group=f"volume:{self.name}", mode="pause")

    def run(self, command="while :; do sleep 1; done", **more):
        return self.client.containers.run(
            self.image,
            ["sh", "-c", command],
            entrypoint="",
            detach=True,
            name=f"{self.name}-{uuid.uuid4().hex[:4]}",
            volumes={self.name: {"bind": "/data"}},
            network_mode="none",
            stop_signal="KILL",
            **more,
        )

    def restore(self, **wanted):
        return restore_volume.restore_volume(
            self.repo.repository, self.client, self.name, RestoreOptions(**wanted), self.dirs
        )

    def picture(self):
        return backup_repository.picture(self.data)

    def kept(self):
        """Return a picture of each kept copy, and of each download that was left."""
        assert set(os.listdir(self.data.parent)) <= {"_data", "opts.json"}
        return [backup_repository.picture(item.place_of(str(self.data))) for item in store.read_all(NODE)]

    def kill_restore(self, moment):
        repository, dirs = (json.dumps(dataclasses.asdict(one)) for one in (self.repo.repository, self.dirs))
        arguments = [moment, self.name, repository, dirs, layout.APP_DATA, layout.APP_RUNTIME]
        command = [sys.executable, str(HERE / "backup_volume_killed.py"), *arguments]
        killed = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
        assert killed.returncode == -9, killed.stderr

    def empty(self):
        """Give the volume other data."""
        files.remove_tree(str(self.data))
        self.data.mkdir()
        (self.data / "later").write_text("made after the snapshot")
        return self.picture()

    def clear(self):
        for container in self.client.containers.list(all=True, filters={"volume": self.name}):
            container.remove(force=True)


@pytest.fixture(scope="module")
def made(client, image, tmp_path_factory):
    box = Box(client, image, tmp_path_factory.mktemp("volume"))
    yield box
    box.clear()
    client.api.remove_volume(box.name)


@pytest.fixture
def box(made):
    yield made
    made.clear()
    files.remove_tree(made.dirs.restore_journals)
    for checkpoint in store.read_all(NODE):  # they may be in the root of this machine's Docker
        files.remove_tree(checkpoint.location)


def seen_in(container, path="/data/later"):
    return container.exec_run(["sh", "-c", f"[ -e {path} ] && echo there || echo gone"]).output.decode().strip()


def test_a_volume_is_restored_with_all_metadata_and_the_old_data_is_kept(box):
    changed = box.empty()
    report = box.restore()
    assert box.picture() == box.saved
    assert backup_repository.picture(report.kept) == changed
    assert box.kept() == [changed]
    assert not replacement.is_interrupted(box.dirs)


def test_kept_restore_undoes_the_restore_of_a_volume_that_is_in_use(box):
    changed = box.empty()
    container = box.run()
    box.restore(force=True)
    (checkpoint,) = store.read_all(NODE)
    assert f"restart {container.name}" in undo.undo(box.client, checkpoint.id, True, box.dirs).actions
    assert seen_in(container) == "gone"
    undo.undo(box.client, checkpoint.id, False, box.dirs)
    assert (box.picture(), box.kept(), seen_in(container)) == (changed, [box.saved], "there")


def test_a_dry_run_shows_the_plan_and_writes_nothing(box):
    box.empty()
    container = box.run()
    before = backup_repository.picture(box.data.parent)
    report = box.restore(dry_run=True)
    assert backup_repository.picture(box.data.parent) == before
    assert report.in_use == [container.name]
    assert [line.split()[0] for line in report.actions] == ["restore", "pause", "keep", "restart"]


def test_a_volume_in_use_is_untouched_without_force(box):
    changed = box.empty()
    container = box.run()
    with restore_fails("in_use") as refused:
        box.restore()
    assert container.name in refused.value.message and "--force" in refused.value.hint
    assert box.picture() == changed
    assert box.kept() == []


def test_with_force_its_containers_see_the_restored_data(box):
    box.empty()
    container, paused = box.run(), box.run()
    paused.pause()
    assert seen_in(container) == "there"
    box.restore(force=True)
    container.reload()
    paused.reload()
    assert (container.status, paused.status) == ("running", "paused")
    paused.unpause()
    for one in (container, paused):
        assert seen_in(one) == "gone"
        assert seen_in(one, "/data/program") == "there"
    assert box.picture() == box.saved


def test_a_missing_volume_is_created_from_the_manifest(box):
    box.clear()
    box.client.api.remove_volume(box.name)
    box.restore()
    assert box.picture() == box.saved
    assert box.client.api.inspect_volume(box.name)["Labels"] == {"of": "test"}


def test_a_damaged_backup_leaves_the_volume_unchanged(box):
    changed = box.empty()
    packs = {pack: pack.read_bytes() for pack in box.repo.packs()}
    for pack, content in packs.items():
        pack.write_bytes(bytes(len(content)))
    try:
        with pytest.raises(ResticError):
            box.restore()
    finally:
        for pack, content in packs.items():
            pack.write_bytes(content)
    assert (box.picture(), box.kept()) == (changed, [])


def test_no_space(box, monkeypatch):
    changed = box.empty()
    monkeypatch.setattr(fetch, "MARGIN", 1 << 60)
    with restore_fails("no_space"):
        box.restore()
    assert box.picture() == changed


def test_a_volume_on_a_separate_disk_is_not_touched(box):
    before = box.empty()
    assert os.system(f"mount --bind {box.data} {box.data}") == 0
    try:
        with restore_fails("mounted"):
            box.restore(dry_run=True)
    finally:
        assert os.system(f"umount {box.data}") == 0
    assert box.picture() == before


def test_no_snapshot_exists_for_the_volume_or_the_time(box):
    with restore_fails("not_found"):
        restore_volume.restore_volume(box.repo.repository, box.client, "other", RestoreOptions(), box.dirs)
    with restore_fails("not_found"):
        box.restore(at="2020-01-01")


MOMENTS = (
    "during_the_restore",
    "after_the_journal",
    "while_paused",
    "before_the_exchange",
    "after_the_exchange",
    "between_two_steps",
    "after_the_swap",
    "before_the_restart",
)


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
def test_a_volume_restore_is_atomic_when_killed_at_any_point(box, moment):
    changed = box.empty()
    container = box.run()
    box.kill_restore(moment)
    if moment != "between_two_steps":
        assert box.picture() in (changed, box.saved)
    done = replacement.finish(box.client, box.dirs)
    new = moment in ("after_the_exchange", "between_two_steps", "after_the_swap", "before_the_restart")
    assert box.picture() == (box.saved if new else changed)
    if moment != "during_the_restore":
        assert ("complete" if new else "roll back") in done[0]
    assert replacement.finish(box.client, box.dirs) == []
    container.reload()
    assert container.status == "running", "no container stays paused"
    until(lambda: seen_in(container) == ("gone" if new else "there"), 30, "the container to see the volume's data")
    assert box.kept() == ([changed] if new else [])


def test_the_next_restore_of_a_volume_finishes_the_interrupted_one_first(box):
    box.empty()
    box.kill_restore("after_the_swap")
    report = box.restore()
    assert report.actions[0].startswith("complete")
    assert box.picture() == box.saved
    assert len(box.kept()) == 2
