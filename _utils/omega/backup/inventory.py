"""
Notices snapshots that vanish from this node's repositories, other than by `omega.backup.retention`.

Each backup compares the snapshots with those that it saw last. The count stays in state.json until the owner has
acknowledged it, because the next backup succeeds in an empty repository too.
"""

from __future__ import annotations

import contextlib
import datetime
import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from omega.backup import state
from omega.backup.settings import BackupDirs, BackupSettings
from omega.repository import catalog
from omega.repository.backup_targets import DISK
from omega.repository.restic import Repository
from omega.system import files, formats, rfc3339, schema

DAY = 86400
MAX_DISKS = 4  # that take turns
# {a key of `backup.keep`: (the least number of days in its period, the format that names a period)}
_PERIODS = {"daily": (1, "%Y-%m-%d"), "weekly": (7, "%G-%V"), "monthly": (28, "%Y-%m")}


@dataclass(frozen=True)
class ListedSnapshot:
    """What retention knows of a snapshot. `time`: RFC 3339, in the time zone by which restic counts the days."""

    id: str
    group: str
    time: str

    def period(self, form: str) -> tuple[str, str]:
        """Return its group, and its day, week or month."""
        return self.group, datetime.date.fromisoformat(self.time[:10]).strftime(form)


def is_retained(
    snapshot: ListedSnapshot, present: Sequence[ListedSnapshot], keep: Mapping[str, int], grace_days: int, now: float
) -> bool:
    """Return whether retention is sure to keep a snapshot beside those `present`. `grace_days`: of `DiskRetention`."""
    taken = rfc3339.seconds(snapshot.time)
    if taken > now:  # retention tells the owner to remove it
        return False
    days = (now - taken) / DAY + 0.1  # clocks differ, and a day may have 23 hours
    later = [other for other in present if other.group == snapshot.group and rfc3339.seconds(other.time) >= taken]
    for key, (length, form) in _PERIODS.items():
        if days < length * keep.get(key, 0) and all(other.period(form) != snapshot.period(form) for other in later):
            return True
    return days < grace_days


def record(
    dirs: BackupDirs, settings: BackupSettings, repository: Repository, snapshots: Sequence[dict[str, Any]], now: float
) -> None:
    """Remember a repository's snapshots, and count those that have vanished. The caller holds the run lock."""
    path = os.path.join(dirs.state, f"snapshots-{repository.target}.json")
    on_disk = repository.target == DISK
    name = os.path.basename(repository.url) if on_disk else repository.url  # the disk may move to another node
    listings: list[list[ListedSnapshot]] = []  # one for each disk, the most recent first
    with contextlib.suppress(ValueError, KeyError):
        stored = formats.SNAPSHOT_INVENTORY.loads(files.read(path) or "", path)
        listings = schema.decode(dict[str, list[list[ListedSnapshot]]], stored, path)[name]

    present = [ListedSnapshot(item["id"], catalog.group_of(item), item["time"]) for item in snapshots]
    related = [listing for listing in listings if set(listing) & set(present)]
    missing = set(next(iter(related or listings), [])) - set(present)
    grace_days = settings.hidden_days if on_disk else 0
    if count := sum(is_retained(snapshot, present, settings.keep, grace_days, now) for snapshot in missing):
        vanished = state.read(dirs.state_file).get("vanished", {})
        vanished[repository.target] = vanished.get(repository.target, 0) + count
        state.update(dirs.state_file, vanished=vanished)

    listings = [present, *(listing for listing in listings if listing and listing not in related)]
    files.write(path, formats.SNAPSHOT_INVENTORY.dumps({name: listings[:MAX_DISKS]}, default=asdict), 0o600)


def acknowledge(dirs: BackupDirs) -> int:
    """Reset the number of vanished snapshots, and return it."""
    count: int = sum(state.read(dirs.state_file).get("vanished", {}).values())
    state.update(dirs.state_file, vanished={})
    return count
