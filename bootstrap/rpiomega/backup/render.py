"""Prints the status of backups and their snapshots, as tables and as JSON."""

from __future__ import annotations

import json
import time
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from rpiomega.backup.sizes import StoredSize
from rpiomega.health.finding import Finding, print_findings
from rpiomega.health.status.render import backup_cells
from rpiomega.node.backup import BackupState
from rpiomega.remote.report import count, printable, size

BACKUP = "rpiomega-backup.timer"
Facts = dict[str, BackupState]  # by node


def node(facts: BackupState | None) -> dict[str, Any]:
    """Return a node's backups as JSON data; the times are seconds since 1970, None for never or unknown."""
    if not facts:
        return {"known": False, "error": "the node was not reached"}
    state = facts.state
    last, success, proven = state.get("last") or {}, state.get("success"), state.get("proven")
    groups = last.get("groups") or []
    return {
        "known": True,
        "configured": facts.configured,
        "running": facts.running,
        "success": success,
        "age": round(facts.now - success) if success else None,
        "proven": proven,
        "proven_age": round(facts.now - proven) if proven else None,
        "next": (facts.units.get(BACKUP) or {}).get("next") or None,
        "bytes_added": sum(group.get("bytes_added") or 0 for group in groups),
        "bytes_total": sum(group.get("bytes_total") or 0 for group in groups),
        "last": last or None,
        "drill": state.get("drill") or None,
    }


def status(
    out: Console, names: list[str], facts: Facts, findings: list[Finding], sizes: dict[str, StoredSize] | None = None
) -> None:
    """Print a line for each node, its groups and what is not saved, the repository sizes, then what is wrong."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("NODE", "BACKUP", "PROVEN", "NEXT", "ADDED", "TOTAL", "GROUPS"):
        table.add_column(column)
    known = {name: node(facts.get(name)) for name in names}
    for name, found in known.items():
        groups = (found.get("last") or {}).get("groups") or []
        good = sum(bool(group.get("ok")) for group in groups)
        row = [size(found["bytes_added"]), size(found["bytes_total"]), f"{good}/{len(groups)}"] if groups else [""] * 3
        table.add_row(name, *backup_cells(facts.get(name)), _when(found.get("next")), *row)
    out.print(table)
    for name, found in known.items():
        for line in lines(found.get("last") or {}):
            out.print(f"{name}: {line}", markup=False, highlight=False, soft_wrap=True)
    if sizes and facts:
        _print_sizes(out, sizes)
    print_findings(out, findings)


def _print_sizes(out: Console, sizes: dict[str, StoredSize]) -> None:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("REPOSITORY", "STORED", "HIDDEN"):
        table.add_column(column)
    for name, stored in sizes.items():
        if stored.problem:
            table.add_row(Text(printable(name)), Text(printable(f"unknown: {stored.problem}")))
        else:
            table.add_row(Text(printable(name)), size(stored.bytes or 0), size(stored.hidden_bytes or 0))
    out.print(table)


def lines(last: dict[str, Any], failed: bool = True) -> list[str]:
    """Return a line for each group that a run saved or (with `failed`) did not save, and for what it left out."""
    found = []
    for group in last.get("groups") or []:
        if group.get("ok"):
            found.append(_saved(group))
        elif failed:
            hint = f"; next: {group['hint']}" if group.get("hint") else ""
            found.append(f"{group['name']} FAILED: {group.get('cause') or 'no cause is known'}{hint}")
        found += [f"{group['name']}: warning: {text}" for text in group.get("warnings") or []]
    found += [f"{one['name']} is not saved: {one['why']}" for one in last.get("skipped") or []]
    return [printable(line) for line in found]


def _saved(group: dict[str, Any]) -> str:
    paused = group.get("paused_seconds") or 0
    rest = f", paused {paused:.1f} s" if paused else ""
    added, total = size(group.get("bytes_added") or 0), size(group.get("bytes_total") or 0)
    files = count(group.get("files") or 0, "file")
    name = ", ".join([group["name"], *(group.get("volumes") or ())[1:]])  # a group is named by its first volume
    return f"{name} ({group.get('mode', '')}): {added} added, {total} in {files}{rest}{_stopped(group)}"


def ended(what: str, result: dict[str, Any]) -> str:
    """Return in one line how a run went, and how much of it ended well."""
    seconds = max((result.get("ended") or 0) - (result.get("started") or 0), 0)
    if what == "drill":
        head = "proven" if result.get("ok") else "not proven"
        return f"{head} in {seconds:.0f} s, {_good(result.get('checks') or [], 'check')} passed"
    groups = result.get("groups") or []
    if not groups and not result.get("ok"):
        return "nothing was saved"
    added = size(sum(group.get("bytes_added") or 0 for group in groups))
    total = size(sum(group.get("bytes_total") or 0 for group in groups))
    paused = max((group.get("paused_seconds") or 0 for group in groups), default=0)
    rest = f", longest pause {paused:.1f} s" if paused else ""
    rest += printable("".join(map(_stopped, groups)))
    return f"saved in {seconds:.0f} s: {_good(groups, 'group')}, {added} added of {total}{rest}"


def _good(rows: list[dict[str, Any]], noun: str) -> str:
    """Return how many rows are ok: ``3 groups``, or ``2 of 3 groups`` where some are not."""
    good = sum(bool(row.get("ok")) for row in rows)
    return f"{good} of " * (good < len(rows)) + count(len(rows), noun)


def _stopped(group: dict[str, Any]) -> str:
    """Return for how long the services of a group had no replicas, "" if none was stopped."""
    names = ", ".join(group.get("stopped") or [])
    return f", {names} stopped for {group.get('stopped_seconds') or 0:.1f} s" if names else ""


def _when(epoch: int | None) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(epoch)) if epoch else ""


def as_json(names: list[str], facts: Facts, findings: list[Finding], sizes: dict[str, StoredSize] | None = None) -> str:
    """Return the status as one JSON document."""
    nodes = {name: node(facts.get(name)) for name in names}
    stored = {
        name: {"bytes": entry.bytes, "hidden_bytes": entry.hidden_bytes, "problem": entry.problem}
        for name, entry in (sizes or {}).items()
    }
    found = {"nodes": nodes, "stored": stored, "findings": [one.as_dict() for one in findings]}
    return json.dumps(found, indent=2)


def snapshots(out: Console, found: dict[str, list[dict[str, Any]]]) -> None:
    """Print the snapshots of each node, the newest last."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("NODE", "TIME", "GROUP", "MODE", "SNAPSHOT", "RUN"):
        table.add_column(column)
    for name, listed in found.items():
        for one in sorted(listed, key=lambda snapshot: snapshot["time"]):
            # Anybody with a node's key can write any text into the tags: print no markup of rich, no control codes.
            tags = [Text(printable(str(one[key]))) for key in ("group", "mode")]
            last = [Text(printable(str(text))) for text in (one["id"][:8], one["run"])]
            table.add_row(name, _local(one["time"]), *tags, *last)
    out.print(table)
    if found and not any(found.values()):
        out.print("no snapshots", highlight=False)


def _local(epoch: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(epoch))
