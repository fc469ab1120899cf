"""Prints the status of backups and their snapshots, as tables and as JSON."""

from __future__ import annotations

import json
import time
from collections.abc import Collection
from dataclasses import asdict
from typing import Any

from rich.console import Console

from omega.apps.records.placement_history import AppBackup
from omega.backup.status import BackupState
from omega.system import rfc3339
from rpiomega.backup.findings import backup_cells
from rpiomega.output import terminal
from rpiomega.output.finding import Finding
from rpiomega.output.finding_list import print_findings
from rpiomega.output.report import MAX_LISTED_NODES, age, aligned, count, size

BACKUP_TIMER = "rpiomega-backup.timer"
States = dict[str, BackupState]  # by node name; an unreachable node is missing


def status_json(names: list[str], states: States, findings: list[Finding]) -> str:
    """Return the status as a JSON document with the keys ``nodes`` and ``findings``."""
    nodes = {name: _node_status(states.get(name)) for name in names}
    return json.dumps({"nodes": nodes, "findings": [finding.as_dict() for finding in findings]}, indent=2)


def print_status(
    console: Console, names: list[str], states: States, findings: list[Finding], named: Collection[str] = ()
) -> None:
    """Print a row for each node, the groups of its last backup, and the findings.

    :param named: the nodes that get a row of their own even in a large cluster, like those with a problem
    """
    exceptions = {*named, *(finding.node for finding in findings)}
    others = [name for name in names if name not in exceptions and _is_complete(states.get(name))]
    if len(names) <= MAX_LISTED_NODES:
        others = []
    table = terminal.table("NODE", "BACKUP", "DRILL", "NEXT", "ADDED", "TOTAL", "SNAPSHOTS", "STORED")
    nodes = {name: _node_status(states.get(name)) for name in names if name not in others}
    for name, node in nodes.items():
        groups = (node.get("last") or {}).get("groups") or []
        next_run = time.strftime("%Y-%m-%d %H:%M", time.localtime(node["next"])) if node.get("next") else ""
        totals = ["", "", ""]
        if groups:
            totals = [size(node["bytes_added"]), size(node["bytes_total"]), f"{_count_ok(groups)}/{len(groups)}"]
        stored = size(node["stored"]) if node.get("stored") else ""
        table.add_row(name, *backup_cells(states.get(name)), next_run, *totals, stored)
    if others:
        table.add_row(*_summary_row([states[name] for name in others]))
    console.print(table)
    for name, node in nodes.items():
        lines = [*_target_lines(states.get(name)), *group_lines(node.get("last") or {})]
        lines += _first_backup_lines(node)
        for line in lines + drill_lines(node.get("drill") or {}):
            console.print(f"{name}: {line}", highlight=False, soft_wrap=True)
    print_findings(console, findings)


def _first_backup_lines(node: dict[str, Any]) -> list[str]:
    reports = node.get("first_backups", {})
    return [f"first backup of {name}: {line}" for name, report in reports.items() for line in group_lines(report)]


def _is_complete(backup: BackupState | None) -> bool:
    """Return whether a node's last backup has succeeded without a warning."""
    last = (backup.state.get("last") or {}) if backup else {}
    return bool(last.get("ok")) and not group_lines(last, brief=True)


def _summary_row(backups: list[BackupState]) -> list[str]:
    """Return one row of the status for several nodes: their oldest backup and drill, and the sums."""
    last_saved = min(backups, key=lambda backup: backup.state.get("success") or 0)
    last_proven = min(backups, key=lambda backup: backup.state.get("proven") or 0)
    groups = [group for backup in backups for group in backup.state["last"].get("groups") or []]
    return [
        count(len(backups), "other"),
        backup_cells(last_saved)[0],
        backup_cells(last_proven)[1],
        "",
        size(_total(groups, "bytes_added")),
        size(_total(groups, "bytes_total")),
        f"{_count_ok(groups)}/{len(groups)}",
        size(_total([backup.state for backup in backups], "stored")),
    ]


def print_snapshots(console: Console, by_node: dict[str, list[dict[str, Any]]]) -> None:
    """Print the snapshots of each node, oldest first."""
    rows = [("NODE", "TIME", "CONTENT", "MODE", "SNAPSHOT", "TARGET")]
    for name, snapshots in by_node.items():
        for snapshot in sorted(snapshots, key=lambda snapshot: snapshot["time"]):
            created = rfc3339.local(snapshot["time"])
            target = snapshot.get("target") or ""
            rows.append((name, created, snapshot["group"], snapshot["mode"], snapshot["id"][:8], target))
    for line in aligned(rows):
        console.print(line, highlight=False, soft_wrap=True)
    if by_node and not any(by_node.values()):
        console.print("no snapshots", highlight=False)


def print_app_backups(console: Console, backups: list[AppBackup]) -> None:
    """Print the backups of one app."""
    table = terminal.table("TIME", "NODE", "TARGET", "SIZE", "NOTE")
    for backup in backups:
        created = rfc3339.local(backup.time)
        note = f"without {', '.join(backup.missing)}" if backup.missing else ""
        table.add_row(created, backup.node, backup.target, size(backup.size), note)
    console.print(table)


def group_lines(result: dict[str, Any], brief: bool = False) -> list[str]:
    """Return a line for each group of a backup, each warning, and each item that the backup skipped.

    :param brief: only the warnings, and the skipped items that the owner has not excluded
    """
    lines = []
    for group in result.get("groups") or []:
        if group.get("ok") and not brief:
            lines.append(_describe_group(group))
        elif not brief:
            hint = f"; next: {group['hint']}" if group.get("hint") else ""
            lines.append(f"{group['name']} FAILED: {group.get('message') or 'unknown cause'}{hint}")
        lines += [f"{group['name']}: warning: {text}" for text in group.get("warnings") or []]
    skipped = [item for item in result.get("skipped") or [] if item.get("hint") or not brief]
    return lines + [f"{item['name']} is not saved: {item['why']}" for item in skipped]


def drill_lines(result: dict[str, Any]) -> list[str]:
    """Return the notes of a drill: which apps have started from their backups, and what it had to omit."""
    noted = [check for check in result.get("checks") or [] if check.get("note")]
    return [item["note"] if item["name"].startswith("app:") else f"{item['name']}: {item['note']}" for item in noted]


def summary(job: str, result: dict[str, Any]) -> str:
    """Return the result of a ``backup`` or a ``drill`` in one line."""
    seconds = max((result.get("ended") or 0) - (result.get("started") or 0), 0)
    if job == "drill":
        outcome = "the backup can be restored" if result.get("ok") else "the drill failed"
        return f"{outcome}: {_describe_count(result.get('checks') or [], 'check')} passed in {seconds:.0f} s"
    groups = result.get("groups") or []
    if not groups and not result.get("ok"):
        return "nothing was saved"
    added = size(_total(groups, "bytes_added"))
    total = size(_total(groups, "bytes_total"))
    paused = max((group.get("paused_seconds") or 0 for group in groups), default=0)
    pause = f", longest pause {paused:.1f} s" if paused else ""
    return f"saved in {seconds:.0f} s: {_describe_count(groups, 'snapshot')}, {added} added of {total}{pause}"


def _node_status(backup: BackupState | None) -> dict[str, Any]:
    """Return a node's status as JSON data. Times are Unix time, sizes are bytes; None means never or unknown."""
    if not backup:
        return {"known": False, "error": "the node was not reached"}
    state = backup.state
    last = state.get("last") or {}
    success = state.get("success")
    proven = state.get("proven")
    groups = last.get("groups") or []
    return {
        "known": True,
        "configured": backup.configured,
        "running": backup.running,
        "success": success,
        "age": round(backup.now - success) if success else None,
        "proven": proven,
        "proven_age": round(backup.now - proven) if proven else None,
        "next": (backup.units.get(BACKUP_TIMER) or {}).get("next") or None,
        "bytes_added": _total(groups, "bytes_added"),
        "bytes_total": _total(groups, "bytes_total"),
        "stored": state.get("stored"),
        "targets": state.get("targets") or {},
        "disk": asdict(backup.disk) if backup.disk else None,
        "last": last or None,
        "first_backups": state.get("first_backups") or {},
        "drill": state.get("drill") or None,
    }


def _target_lines(backup: BackupState | None) -> list[str]:
    """Return a line for each target of a node that has two; the table shows only the better one."""
    if not backup or len(backup.state.get("targets", {})) < 2:
        return []
    lines = []
    for target, result in backup.state["targets"].items():
        line = f"{target}: no backup yet"
        if succeeded_at := result.get("success"):
            line = f"{target}: {age(backup.now - succeeded_at)} old, {size(result.get('stored') or 0)} stored"
        if not result.get("ok", True):
            line += "; the last backup FAILED"
        lines.append(line)
    return lines


def _describe_group(group: dict[str, Any]) -> str:
    paused = group.get("paused_seconds") or 0
    pause = f", paused {paused:.1f} s" if paused else ""
    added = size(group.get("bytes_added") or 0)
    total = size(group.get("bytes_total") or 0)
    files = count(group.get("files") or 0, "file")
    name = ", ".join([group["name"], *(group.get("volumes") or ())[1:]])  # a group is named after its first volume
    return f"{name} ({group.get('mode', '')}): {added} added, {total} in {files}{pause}"


def _describe_count(items: list[dict[str, Any]], noun: str) -> str:
    """Return ``3 checks`` if all items succeeded, otherwise ``2 of 3 checks``."""
    succeeded = _count_ok(items)
    total = count(len(items), noun)
    return total if succeeded == len(items) else f"{succeeded} of {total}"


def _count_ok(items: list[dict[str, Any]]) -> int:
    return sum(bool(item.get("ok")) for item in items)


def _total(groups: list[dict[str, Any]], key: str) -> int:
    return sum(group.get(key) or 0 for group in groups)
