"""What the workstation, and the Salt module `backup`, ask about a node's backups. The functions raise Failure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Optional

from omega.backup import history, inventory, plan_volumes, run, save, settings
from omega.backup.settings import BackupDirs
from omega.repository import catalog, restic
from omega.repository.errors import disk_errors
from omega.repository.restic import Repository
from omega.system.schema import Timestamp


@dataclass(frozen=True)
class PlannedGroup:
    """What one snapshot would save.

    :param paused: those of the `containers` that would be paused
    :param from_snapshot: the data is that of a replicated app
    """

    name: str
    mode: str
    paths: list[str]
    volumes: list[str]
    containers: list[str]
    paused: list[str]
    from_snapshot: bool
    warnings: list[str]


@dataclass(frozen=True)
class SkippedItem:
    """Data that a backup would leave out."""

    name: str
    why: str
    hint: str


@dataclass(frozen=True)
class FailedItem:
    """Data whose backup would fail."""

    name: str
    message: str
    hint: str


@dataclass(frozen=True)
class PlannedBackup:
    """What a backup would do now."""

    groups: list[PlannedGroup]
    skipped: list[SkippedItem]
    failed: list[FailedItem]


@dataclass(frozen=True)
class Snapshot:
    """A snapshot, with the `target` that a restore would read: disk or bucket."""

    id: str
    time: Timestamp
    group: str
    mode: str
    run: str
    paths: list[str]
    target: str


def read_backup_plan(volumes: list[str], dirs: Optional[BackupDirs] = None) -> PlannedBackup:
    """Return what a backup would do with these volume names and bind mounts; with everything if there are none."""
    dirs = dirs or BackupDirs()
    with disk_errors("backup"):
        plan, client = run.current_plan(dirs, settings.load(dirs.settings))
    if client is not None:
        client.close()
    if volumes:
        plan = plan_volumes.select(plan, volumes)
    groups = [
        PlannedGroup(
            name=group.name,
            mode=group.mode,
            paths=list(group.paths),
            volumes=[volume.name for volume in group.volumes],
            containers=[container.name for container in group.containers],
            paused=save.paused_containers(group),
            from_snapshot=bool(save.replicated_app(group)),
            warnings=list(group.warnings),
        )
        for group in plan.groups
    ]
    skipped = [SkippedItem(item.name, item.why, item.hint) for item in plan.skipped]
    failed = [FailedItem(item.name, item.message, item.hint) for item in plan.failed]
    return PlannedBackup(groups, skipped, failed)


def list_snapshots(volume: str) -> list[Snapshot]:
    """Return the snapshots that this node may read, oldest first; with `volume`, only those that contain it."""
    return snapshots_in(restic.node_repository(), volume)


def snapshots_in(repository: Repository, volume: str) -> list[Snapshot]:
    """Return `list_snapshots` for a repository and its earlier generations."""
    return [
        Snapshot(
            id=snapshot["short_id"],
            time=catalog.time_of(snapshot),
            group=catalog.tag(snapshot, "group"),
            mode=catalog.tag(snapshot, "mode"),
            run=catalog.tag(snapshot, "run"),
            paths=catalog.data_paths(snapshot),
            target=history.source(snapshot).target,
        )
        for snapshot in history.snapshots(repository)
        if not volume or catalog.has_volume(snapshot, volume)
    ]


def acknowledge_vanished(dirs: Optional[BackupDirs] = None) -> int:
    """End the finding about the snapshots that have vanished so far, and return their number."""
    with disk_errors("backup"):
        return inventory.acknowledge(dirs or BackupDirs())
