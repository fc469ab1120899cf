"""A real backup is verified by a drill and restored, using the run's own manifests."""

import backup_site

from omega.backup.restore import drill
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions

daemon, node = backup_site.daemon, backup_site.node


def prove(node):
    return drill.Drill(node.repository, node.dirs, node.client, parts=1).run()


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
