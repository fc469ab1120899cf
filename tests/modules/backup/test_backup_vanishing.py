"""Temporary files that vanish fail neither a backup nor its drill. Unreadable files and lost sources do."""

import json
import shutil

import pytest
from backup_site import Node

from omega.backup import save
from omega.backup.restore.drill import Drill
from omega.repository import restic
from omega.repository.errors import ResticError

VANISHED = "incomplete metadata for /data/f: xattr.list /data/f: no such file or directory"  # from restic 0.18.0


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path, None).init()


def around_restic(monkeypatch, before=lambda: None, after=lambda: None):
    """Change the files after the manifest is written: before restic starts, or as it ends."""
    upload = save._GroupBackup._upload_live

    def disturbed(*arguments):
        before()
        upload(*arguments)
        after()

    monkeypatch.setattr(save._GroupBackup, "_upload_live", disturbed)


def back_up_with_errors(tmp_path, messages):
    """Run a stand-in for restic that reports these errors, and exits as after an incomplete snapshot."""
    events = [{"message_type": "error", "error": {"message": text}, "during": "archival"} for text in messages]
    lines = "\n".join(map(json.dumps, events))
    program = tmp_path / "restic"
    program.write_text(f'#!/bin/sh\ncat >&2 <<END\n{lines}\nEND\necho \'{{"snapshot_id": "a"}}\'\nexit 3\n')
    program.chmod(0o755)
    return restic.run(restic.Repository("", "", program=str(program)), ["backup"])


def test_files_that_vanish_while_restic_reads_them_are_no_error(tmp_path):
    assert back_up_with_errors(tmp_path, [VANISHED] * 300) == [{"snapshot_id": "a"}]


@pytest.mark.parametrize("messages", [[], ["read /data/db: input/output error", *[VANISHED] * 300]])
def test_vanished_files_hide_no_other_error(tmp_path, messages):
    with pytest.raises(ResticError) as caught:
        back_up_with_errors(tmp_path, messages)
    assert caught.value.kind == "unreadable"


def test_the_drill_does_not_miss_temporary_files(node, monkeypatch):
    cache = node.home / "cache"

    def fill():
        cache.mkdir()
        for number in range(30):
            (cache / str(number)).write_bytes(bytes(100_000))

    fill()
    around_restic(monkeypatch, before=lambda: shutil.rmtree(cache), after=fill)
    assert node.run()["ok"]
    report = Drill(node.repository, node.dirs).run()
    assert report["ok"], report


def test_a_source_that_is_deleted_fails_the_backup(node, monkeypatch):
    around_restic(monkeypatch, after=lambda: shutil.rmtree(node.home))
    assert not node.run()["ok"]


def test_a_disk_that_is_unmounted_fails_the_backup(node, monkeypatch):
    disk = node.home / "photos"
    disk.mkdir()
    known = save.mounts.known()
    table = {**known, str(disk): "ext4"}
    monkeypatch.setattr(save.mounts, "known", lambda: table)
    around_restic(monkeypatch, before=lambda: table.pop(str(disk)))
    assert str(disk) in node.run()["message"]
