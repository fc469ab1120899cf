"""Describes what a node's backups will do with new data. The decision is that of the node's own planner."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from omega.backup.calls import PlannedBackup, PlannedGroup, read_backup_plan
from omega.system.service_data import within

if TYPE_CHECKING:
    from omega.plans.cluster import Cluster, SiteFacts


def read(cluster: Cluster, node: str, volumes: list[str]) -> list[str]:
    """Return the lines for these volume names and bind mounts. Raise NodeError."""
    plan = cluster.query(node, read_backup_plan, volumes)
    return list(dict.fromkeys(_lines(plan)))  # the groups of one container have the same warnings


def same_disk_warnings(site: SiteFacts, node: str, volumes: list[str]) -> list[str]:
    """Return a line for each bind mount below `backup.disk` that has no other backup. `status` compares the devices."""
    if not site.only_backup_disk:
        return []
    disk_node, disk = site.only_backup_disk
    shared = [path for path in volumes if node == disk_node and within(path, disk)]
    return [f"warning: {path} is on the backup disk: if that fails, no backup of it is left" for path in shared]


def _lines(plan: PlannedBackup) -> Iterator[str]:
    for group in plan.groups:
        yield f"backups will save {', '.join(group.volumes)} {_method(group)}"
        for warning in group.warnings:
            yield f"note: {warning}"
    for skipped in plan.skipped:
        yield f"no backup of {skipped.name.removeprefix('volume:')}: {skipped.why}"
    for failed in plan.failed:
        hint = failed.hint or "see `rpiomega help backup`"
        yield f"warning: the backup of {failed.name.removeprefix('volume:')} will fail: {failed.message}; {hint}"


def _method(group: PlannedGroup) -> str:
    if group.mode == "dump":
        return f"as a dump by {', '.join(group.containers)}"
    if group.from_snapshot:
        return "from a snapshot"
    if group.paused:
        return f"with {', '.join(group.paused)} paused"
    return "without a pause"
