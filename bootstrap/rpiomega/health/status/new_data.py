"""Findings about the data that has come to a node since its last backup; see `omega.backup.first_backup`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from omega.backup.status import BackupState
from omega.system.service_data import HERE, Data
from rpiomega.health.status.view import ClusterView, NodeEntry
from rpiomega.output.finding import Finding, apply_hint
from rpiomega.output.report import age

OVERDUE = 3600  # seconds after its request, unless the node is busy with backups
PENDING = "first-backup"  # the check of the note that a first backup is pending or running


def check(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the findings of all nodes whose backup state is known."""
    for node in cluster.swarm_nodes:
        backup = cluster.backups.get(node.name)
        if not backup:
            continue
        missing = []
        for name, data in _data_by_owner(cluster, node).items():
            if finding := _first_backup(node.name, name, backup):
                yield finding
            else:
                missing += [str(item) for item in data if not _is_covered(item, backup)]
        # Without groups, the node has had no backup or a failed one, which `doctor.backup` reports.
        if missing and (backup.state.get("last") or {}).get("groups"):
            message = f"not in the last backup: {', '.join(dict.fromkeys(missing))}"
            yield Finding(node.name, "backup-incomplete", "warning", message, f"rpiomega backup now {node.name}")


def first_backup_state(backup: BackupState, name: str) -> str:
    """Return ``running``, ``pending`` or ``overdue`` if an app or stack awaits its first backup on a node, else ""."""
    request = next((request for request in backup.requests if request.name == name), None)
    report = backup.state.get("first_backups", {}).get(name, {})
    if not request or report.get("unavailable"):  # that attempt has failed, although it will be repeated
        return ""
    if backup.is_taking_first_backup and request == backup.requests[0]:
        return "running"
    is_queued = backup.is_taking_first_backup or backup.running
    return "pending" if is_queued or backup.now - request.time < OVERDUE else "overdue"


def names_in(groups: list[dict[str, Any]]) -> set[str]:
    """Return the volumes and folders of the groups, or the skipped items, in the result of a backup."""
    return {name for group in groups for name in (group["name"].removeprefix("volume:"), *(group.get("volumes") or ()))}


def _data_by_owner(cluster: ClusterView, node: NodeEntry) -> dict[str, list[Data]]:
    """Return {app, stack or single service: its data on this node}."""
    owners: dict[str, list[Data]] = {}
    for name, service in cluster.services.items():
        for data in service.data:
            if data.source and node.data.get(data.label) == HERE:
                owners.setdefault(service.stack or name, []).append(data)
    return owners


def _first_backup(node: str, name: str, backup: BackupState) -> Finding | None:
    """Return the finding about the first backup of an app or stack; None if it has succeeded, or none was asked for."""
    subject = f"the first backup of {name}"
    command = f"rpiomega backup now {node}"
    state = first_backup_state(backup, name)
    if state == "overdue":
        message = f"{subject} has not run for more than {age(OVERDUE)}"
        hint = f"{command}; if that happens again: {apply_hint(node)}"
        return Finding(node, "first-backup-overdue", "warning", message, hint)
    if state:
        return Finding(node, PENDING, "note", f"{subject} is {state}", "the node takes it by itself; you need not wait")
    report = backup.state.get("first_backups", {}).get(name, {})
    if report.get("message"):
        hint = f"{report['hint']}; then {command}" if report.get("hint") else command
        return Finding(node, "first-backup-failed", "warning", f"{subject} failed: {report['message']}", hint)
    if report.get("deferred"):
        message = f"{subject} waits for the nightly backup: {report['deferred']}"
        return Finding(node, "first-backup-deferred", "note", message, f"to take it now: {command}")
    return None


def _is_covered(data: Data, backup: BackupState) -> bool:
    """Return whether the last backup or a first backup has dealt with this data. Other findings report failures."""
    runs = [backup.state.get("last") or {}, *backup.state.get("first_backups", {}).values()]
    return any(data.source in names_in([*run.get("groups", ()), *run.get("skipped", ())]) for run in runs)
