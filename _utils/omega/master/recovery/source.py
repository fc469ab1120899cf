"""Selects the snapshot to restore a lost cluster's Consul or swarm state from, and creates the report."""

from __future__ import annotations

from typing import Any

from omega.backup import history, state
from omega.backup.restore import node as restore_node
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.restic import Repository


def select_snapshot(repository: Repository, group: str, options: RestoreOptions, dirs: BackupDirs) -> dict[str, Any]:
    """Return a group's snapshot from the run that a node restore selects, or else the latest snapshot before that run.

    :param group: ``consul`` or ``swarm``
    :raises RestoreError: not_found
    :raises ResticError: the repository cannot be read
    """
    snapshots = history.snapshots(repository)
    first = state.read(dirs.state_file).get("first")
    _, groups = restore_node.select_run(snapshots, catalog.parse_time(options.at), first)
    last = max(map(catalog.time_of, groups.values()))
    return (
        groups.get(group)
        or catalog.select(snapshots, lambda snapshot: catalog.group_of(snapshot) == group, group, last)[0]
    )


def new_report(what: str, options: RestoreOptions, snapshot: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return a report without actions, in the format of `omega.backup.restore.common.RestoreReport`."""
    origin = (
        {"snapshot": snapshot["id"], "time": catalog.time_of(snapshot)} if snapshot else {"snapshot": "", "time": 0.0}
    )
    empty: dict[str, Any] = {"target": "", "kept": "", "files": 0, "bytes": 0, "in_use": [], "left": [], "actions": []}
    return {"what": what, "dry_run": options.dry_run, **origin, **empty}
