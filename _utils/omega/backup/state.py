"""Reads and atomically updates state.json, the persistent record of this node's last backup, drill and restore."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Mapping
from typing import Any

from omega.repository.backup_state import invalid_keys
from omega.system import files, formats

HISTORY_SECONDS = 31 * 86400  # of `history`, which `rpiomega dashboard` shows
INTERRUPTED = "interrupted before it could report a result"


def read(path: str) -> dict[str, Any]:
    """Return the content of the state file, or an empty state if the file is missing or unreadable."""
    empty: dict[str, Any] = {"last": None, "success": None, "drill": None, "proven": None}
    with contextlib.suppress(OSError):
        return {**empty, **(_load(path) or {})}
    return empty


def _load(path: str) -> dict[str, Any] | None:
    """Return the keys with valid types: {} for a missing file, None for a corrupt file. Raise NewerFormat."""
    text = files.read(path)
    if text is None:
        return {}
    try:
        content = formats.BACKUP_STATE.loads(text, path)
    except (ValueError, RecursionError):
        return None
    if not isinstance(content, dict):
        return None
    invalid = invalid_keys(content)
    return {key: value for key, value in content.items() if key not in invalid}


def update(path: str, **changes: Any) -> dict[str, Any]:
    """Atomically replace top-level keys of the state file, and return its new content."""
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with open(f"{path}.lock", "a", encoding="utf-8") as lock:
        files.lock(lock, 30)
        with contextlib.suppress(OSError):
            if _load(path) is None:
                os.replace(path, f"{path}.damaged")  # keep it for inspection, and continue
        content = {key: value for key, value in {**read(path), **changes}.items() if key != "current" or value}
        files.write(path, formats.BACKUP_STATE.dumps(content, indent=1, sort_keys=True) + "\n", 0o600)
        return content


def record_start(path: str, run: str, repositories: Mapping[str, str]) -> None:
    """Record that a run has started, so that a run that never finishes is reported too.

    :param repositories: {target: URL}. The results for any other repository are discarded
    """
    previous = read(path).get("targets") or {}
    kept = {name: entry for name, entry in previous.items() if entry.get("repository") == repositories.get(name)}
    reset: dict[str, Any] = {}
    if previous and not kept:
        reset = {"success": None, "proven": None, "drill": None, "files": {}, "stored": None, "history": []}
    targets = {name: kept.get(name, {"repository": url}) for name, url in repositories.items()}
    update(path, current={"id": run, "started": int(time.time())}, targets=targets, **reset)


def read_target(path: str, target: str) -> dict[str, Any]:
    """Return the record of one target, or {}; see `omega.repository.backup_state.TargetState`."""
    return dict((read(path).get("targets") or {}).get(target) or {})


def update_target(path: str, target: str, **changes: Any) -> None:
    """Replace keys in the record of one target. The caller must hold the run lock."""
    targets = read(path).get("targets") or {}
    update(path, targets={**targets, target: {**targets.get(target, {}), **changes}})


def record_target_result(path: str, target: str, report: dict[str, Any], all_groups: bool) -> None:
    """Record a run's result on one target. A complete backup on any target counts as the node's last success."""
    snapshots = {item["name"]: item["snapshot"] for item in report["groups"] if item["ok"]}
    result = {"ok": report["ok"], "message": report["message"], "hint": report["hint"], "snapshots": snapshots}
    result["unavailable"] = report.get("unavailable", False)
    if report["ok"] and all_groups:
        result["success"] = report["ended"]
        update(path, success=report["ended"])
    update_target(path, target, **result)


def record_first_run(path: str, now: float) -> None:
    """Record the time of this installation's first backup. Older snapshots belong to a previous installation."""
    if "first" not in read(path):
        update(path, first=now)


def record_result(path: str, report: dict[str, Any], all_groups: bool = True) -> dict[str, Any]:
    """Record the result of a run, and return the new state.

    :param report: stored as `last`
    :param all_groups: the run covered all groups; only such a run counts as the last success, and enters `history`
    """
    changes: dict[str, Any] = {"last": report, "current": None}
    saved = {item["name"]: item["files"] for item in report["groups"] if item["ok"]}
    previous = read(path)
    changes["files"] = {**previous.get("files", {}), **saved}
    if all_groups:
        recent = [run for run in previous.get("history", []) if run["ended"] > report["ended"] - HISTORY_SECONDS]
        changes["history"] = [*recent, {"ended": report["ended"], "ok": report["ok"]}]
    if all_groups and report["groups"]:
        changes["first_backups"] = {}
    if report["ok"] and all_groups:
        changes["success"] = report["ended"]
    return update(path, **changes)


def record_first_backup(path: str, name: str, report: dict[str, Any]) -> None:
    """Record the result of the first backup of an app or stack. The caller must hold the run lock."""
    previous = read(path)
    reports = previous.get("first_backups", {})
    # A stack's later request names only its new volumes, and a failure leaves the earlier snapshots valid.
    saved = {group["name"]: group for run in (reports.get(name, {}), report) for group in run.get("groups", ())}
    counts = {group["name"]: group["files"] for group in report["groups"]}
    reports[name] = {**report, "groups": list(saved.values())}
    update(path, first_backups=reports, files={**previous.get("files", {}), **counts})


def record_snapshot(path: str, target: str, group: str, snapshot: str) -> None:
    """Record a group's newer snapshot, which the drill would otherwise take for forged. Needs the run lock."""
    if snapshots := read_target(path, target).get("snapshots"):
        update_target(path, target, snapshots={**snapshots, group: snapshot})


def record_interruption(path: str) -> bool:
    """Record an unfinished run as failed, and return whether there was one. The caller must hold the run lock."""
    current = read(path).get("current")
    if not current:
        return False
    report = {"id": current["id"], "started": current["started"], "ended": int(time.time()), "ok": False}
    hint = "see `journalctl -u rpiomega-backup` and `dmesg`; the next backup starts over"
    report.update(message=INTERRUPTED, hint=hint, groups=[], skipped=[])
    for target in read(path).get("targets") or {}:  # the run may have superseded the recorded snapshots
        record_target_result(path, target, report, all_groups=False)
    record_result(path, report)
    return True


def record_restore(path: str, run: str, run_time: float, failed: list[str]) -> None:
    """Record the run that the node was restored from. It counts as the last successful backup until there is a new one.

    :param path: path of state.json
    :param run_time: Unix time of that run
    :param failed: items that could not be restored, such as ``volume db_data``
    """
    last_success = read(path)["success"] or run_time or None
    update(path, restored={"run": run, "time": run_time, "failed": sorted(failed)}, success=last_success)


def clear_restore_failure(path: str, name: str) -> None:
    """Remove `name` from the list of items that could not be restored."""
    entry: dict[str, Any] = read(path).get("restored") or {}
    if name in (entry.get("failed") or ()):
        record_restore(path, entry["run"], entry["time"], [item for item in entry["failed"] if item != name])
