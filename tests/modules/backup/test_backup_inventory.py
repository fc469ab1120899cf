"""Snapshots that vanish are noticed, and those that real restic's retention removes are not."""

import datetime
import time

import backup_site
import restic_repository

from omega.backup import inventory, retention

bare = backup_site.bare
KEEP = {"daily": 3, "weekly": 2, "monthly": 2}


def test_erased_snapshots_are_reported_until_they_are_acknowledged(bare):
    bare.run(keep=KEEP)
    (snapshot,) = (bare.root / "repository/snapshots").iterdir()
    snapshot.unlink()
    for _ in range(2):
        assert bare.run(keep=KEEP)["ok"]
        assert bare.state()["vanished"] == {"bucket": 1}
    assert inventory.acknowledge(bare.dirs) == 1
    bare.run(keep=KEEP)
    assert not bare.state()["vanished"]


def test_neither_retention_nor_the_return_of_another_disk_is_a_loss(bare):
    def count(snapshots):
        inventory.record(bare.dirs, bare.settings, bare.repository, snapshots, time.time())
        return inventory.acknowledge(bare.dirs)

    bare.write_settings(keep=KEEP)
    bare.run()
    (real,) = bare.snapshots()
    now = datetime.datetime.now(datetime.timezone(datetime.timedelta(hours=9)))
    for step in range(1, 50):
        date = now - datetime.timedelta(hours=step * step)
        restic_repository.add_snapshot(bare.root / "repository", {**real, "time": date.isoformat()})
    count(bare.snapshots())
    assert retention.forget(bare.repository, KEEP)["removed"] > 30
    kept = bare.snapshots()
    assert count(kept) == 0
    assert count([{**real, "id": "on another disk"}]) >= 3
    assert count(kept) == 0
