"""A real backup is verified by a drill, restored, and verified again, using the run's own manifests."""

import os
import sqlite3

import backup_repository
import backup_site
import pytest

from omega.restore import drill
from omega.restore import file as restore_file
from omega.restore import volume as restore_volume
from omega.restore.common import RestoreOptions

daemon, node = backup_site.daemon, backup_site.node


def prove(node):
    return drill.Drill(node.repository, node.dirs, node.client, parts=1).run()


@pytest.mark.long
def test_a_run_is_verified_and_restored(node):
    first, second, dumped = node.volume(), node.volume(), node.volume()
    backup_repository.fill(node.path(first))
    with sqlite3.connect(node.path(second) / "one.db") as database:
        database.execute("create table t (x)")
    check = f"[ -e /{first.name}/program ] && [ -e $RPIOMEGA_RESTORED/{second.name}/one.db ]"
    service = node.container(volumes=[first, second], labels={"rpiomega.backup.check": check})
    labels = {
        "rpiomega.backup": "dump",
        "rpiomega.backup.dump": f"echo rows of {dumped.name}",
        "rpiomega.backup.restore": f'read line; echo "$line" >/{dumped.name}/restored',
        "rpiomega.backup.check": 'read line <$RPIOMEGA_RESTORED/dump && [ -n "$line" ]',
    }
    node.container(volumes=[dumped], labels=labels)
    report = node.run()
    assert report["ok"], report
    proven = prove(node)
    assert proven["message"] == ""
    joint = f"volume:{min(first.name, second.name)}"
    assert {"files", joint, f"volume:{dumped.name}", "repository"} <= {one["name"] for one in proven["checks"]}

    service.remove(force=True)
    saved = backup_repository.picture(node.path(first))
    for volume in (first, second):
        for path in node.path(volume).iterdir():
            os.system(f"rm -rf '{path}'") if path.is_dir() else path.unlink()
        restore_volume.restore_volume(node.repository, node.client, volume.name, RestoreOptions(), node.dirs)
    assert backup_repository.picture(node.path(first)) == saved
    assert (node.path(second) / "one.db").stat().st_size > 0
    restore_volume.restore_volume(node.repository, node.client, dumped.name, RestoreOptions(force=True), node.dirs)
    assert (node.path(dumped) / "restored").read_text() == f"rows of {dumped.name}\n"
    (node.home / "letter.txt").unlink()
    restore_file.restore_file(node.repository, str(node.home / "letter.txt"), RestoreOptions(), None, node.dirs)
    assert (node.home / "letter.txt").read_text() == "dear"
    assert node.run()["ok"]
    assert prove(node)["ok"]
    assert [name for name in os.listdir(node.dirs.state) if name.startswith(("drill-", "restore-"))] == []


def test_a_stopped_database_is_saved_verified_and_restored_from_its_files(node):
    volume = node.volume()
    rows = node.path(volume) / "rows"
    rows.write_text("kept")
    check = "read line <$RPIOMEGA_RESTORED/dump"
    labels = {"rpiomega.backup": "dump", "rpiomega.backup.dump": "date", "rpiomega.backup.check": check}
    node.container(volumes=[volume], labels=labels).stop(timeout=0)
    report = node.run()
    assert report["ok"], report
    assert prove(node)["message"] == ""
    rows.write_text("changed")
    restore_volume.restore_volume(node.repository, node.client, volume.name, RestoreOptions(), node.dirs)
    assert rows.read_text() == "kept"
