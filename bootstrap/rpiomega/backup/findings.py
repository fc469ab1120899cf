"""Findings about the backups of one node: whether they run, are recent, and have passed a restore drill."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from omega.backup.status import BackupState
from omega.repository.backup_state import backup_failed, drill_failed
from omega.system import limits
from omega.system.errors import steps
from rpiomega.output.finding import Finding, apply_hint
from rpiomega.output.report import age, count

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite

HOUR, DAY = 3600, 86400
FIRST_DRILL_DAYS = 8  # from a node's first backup, until a missing drill is a warning
BACKUP_TIMER = "rpiomega-backup.timer"
DRILL_TIMER = "rpiomega-backup-drill.timer"
FORGET_TIMER = "rpiomega-backup-forget.timer"
# Timer -> what happens without it.
TIMERS = {
    BACKUP_TIMER: "no scheduled backups run",
    DRILL_TIMER: "no scheduled restore drills run",
    FORGET_TIMER: "old snapshots are never deleted",
}


def check(name: str, facts: BackupState | None, site: AnySite) -> Iterator[Finding]:
    """Yield the findings about a node's backups.

    :param facts: None if the node was not queried
    """
    if not site.backup.enabled or not facts:
        return
    if facts.problem:
        hint = f"if the file is damaged, delete it on {name}; then rpiomega backup now {name}"
        yield Finding(name, "backup", "error", f"cannot read the backup state: {facts.problem}", hint)
        return
    if not facts.configured:
        yield Finding(name, "backup", "error", "backups are not set up on this node", apply_hint(name))
        return
    yield from _timers(name, facts, site)
    yield from _last_backup(name, facts, site)
    yield from _vanished(name, facts)
    yield from _mode_warnings(name, facts)
    yield from _skipped(name, facts)
    yield from _last_drill(name, facts, site)
    yield from _recovery_kit(name, facts)
    if name == site.master.name:
        yield from _retention(name, facts)
        yield from _exposed_keys(name, facts)


def failure_cause(result: dict[str, Any]) -> str:
    """Return in one line why a backup or drill failed: its own cause, or those of its failed groups or checks."""
    parts = [*(result.get("groups") or ()), *(result.get("checks") or ())]
    causes = [f"{part['name']}: {part.get('message', '')}" for part in parts if not part.get("ok")]
    return result.get("message") or "; ".join(causes) or "unknown cause"


def backup_hint(result: dict[str, Any]) -> str:
    """Return the hint of a failed backup: its own, or those of its failed groups. Empty if there is none."""
    hints = (group.get("hint", "") for group in result.get("groups") or () if not group.get("ok"))
    return result.get("hint") or steps(hints, "rpiomega backup status")


def drill_hint(name: str, result: dict[str, Any]) -> str:
    """Return the hints of a drill's failed checks; by default, to repeat the backup and the drill."""
    repeat = f"rpiomega backup now {name}, then rpiomega backup drill {name}"
    repeat += "; if it fails again: `rpiomega help backup when-a-drill-fails`"
    hints = (item.get("hint") or repeat for item in result.get("checks") or [] if not item.get("ok"))
    return steps(hints, "rpiomega backup status --json") or repeat


def _timers(name: str, facts: BackupState, site: AnySite) -> Iterator[Finding]:
    required = [BACKUP_TIMER]
    if site.backup.drill.every in limits.DRILL_DAYS:
        required.append(DRILL_TIMER)
    if name == site.master.name:
        required.append(FORGET_TIMER)
    for timer in required:
        unit = facts.units.get(timer)
        if not unit or unit.get("active") == "active":
            continue
        if unit.get("load") == "not-found":
            state = "not installed"
            hint = apply_hint(name)
        else:
            state = unit.get("active", "unknown")
            hint = f"on {name}: sudo systemctl enable --now {timer}"
        yield Finding(name, "backup-timer", "error", f"{timer} is {state}: {TIMERS[timer]}", hint)


def _last_backup(name: str, facts: BackupState, site: AnySite) -> Iterator[Finding]:
    last = facts.state.get("last") or {}
    succeeded_at = facts.state.get("success") or 0
    failed = backup_failed(facts.state)
    command = f"rpiomega backup now {name}"
    hint = f"{backup_hint(last)}; then {command}" if failed and backup_hint(last) else command
    seconds = facts.now - succeeded_at if succeeded_at else 0
    if seconds < -limits.CLOCK_SKEW:
        yield _future_date(name, "backup-age", "the last backup", succeeded_at, command)
        return
    last_success = f"the last successful backup is {age(seconds)} old" if succeeded_at else "never backed up"
    if succeeded_at and seconds <= site.backup.max_age * HOUR:
        if failed:
            message = f"the last backup failed: {failure_cause(last)}; {last_success}"
            yield Finding(name, "backup-failed", "warning", message, hint)
        yield from _outdated_copies(name, facts, site)
        return
    if facts.running == "backup" and not failed:
        message = f"a backup is running; {last_success}" if succeeded_at else "the first backup is running"
        yield Finding(name, "backup-running", "note", message, f"{command} (shows its progress)")
        return
    message = f"{last_success} (backup.max_age is {site.backup.max_age} h)" if succeeded_at else last_success
    if failed:
        message += f"; the last run failed: {failure_cause(last)}"
    yield Finding(name, "backup-age" if succeeded_at else "backup-never", "error", message, hint)


def _outdated_copies(name: str, facts: BackupState, site: AnySite) -> Iterator[Finding]:
    """Yield an error for a target that has fallen behind the other, which has a recent backup."""
    for target, result in facts.state.get("targets", {}).items():
        succeeded_at = result.get("success")
        if succeeded_at and facts.now - succeeded_at > site.backup.max_age * HOUR:
            message = f"the last successful backup to the {target} is {age(facts.now - succeeded_at)} old"
            yield Finding(name, "backup-copy", "error", message, f"rpiomega backup now {name}")


def _vanished(name: str, facts: BackupState) -> Iterator[Finding]:
    hint = f"find the cause: `rpiomega help backup when-snapshots-vanish`; then rpiomega backup acknowledge {name}"
    for target, number in facts.state.get("vanished", {}).items():
        message = f"the {target} has lost {count(number, 'snapshot')} that retention would have kept"
        yield Finding(name, "backup-vanished", "error", message, hint)


def _mode_warnings(name: str, facts: BackupState) -> Iterator[Finding]:
    hint = f"correct its backup mode (`rpiomega help backup`) or start the service; then rpiomega backup now {name}"
    for group in (facts.state.get("last") or {}).get("groups") or []:
        for warning in group.get("warnings") or []:
            yield Finding(name, "backup-mode", "warning", f"{group['name']} may be inconsistent: {warning}", hint)


def _skipped(name: str, facts: BackupState) -> Iterator[Finding]:
    """Yield a finding for data that the last backup skipped. Data that the owner excluded has no hint."""
    for item in (facts.state.get("last") or {}).get("skipped") or []:
        if item.get("hint"):
            message = f"{item['name']} is not backed up: {item['why']}"
            yield Finding(name, "backup-skipped", "warning", message, item["hint"])


def _future_date(name: str, check: str, subject: str, timestamp: float, command: str) -> Finding:
    """Return the error for a time stamp in the future, which would hide that later backups or drills are overdue."""
    date = time.strftime("%Y-%m-%d %H:%M", time.localtime(timestamp))
    message = f"{subject} is dated in the future ({date}): the clock is or was wrong"
    return Finding(name, check, "error", message, f"if `rpiomega doctor {name}` finds the clock right: {command}")


def _last_drill(name: str, facts: BackupState, site: AnySite) -> Iterator[Finding]:
    drill = facts.state.get("drill") or {}
    passed_at = facts.state.get("proven")
    max_days = limits.DRILL_DAYS.get(site.backup.drill.every)
    command = f"rpiomega backup drill {name}"
    if drill_failed(facts.state):
        message = f"the last restore drill failed: {failure_cause(drill)}"
        yield Finding(name, "drill-failed", "error", message, drill_hint(name, drill))
    elif drill.get("disk_unavailable"):
        yield Finding(name, "drill-missed", "warning", "the last restore drill did not reach the backup disk", command)
    elif passed_at and facts.now - passed_at < -limits.CLOCK_SKEW:
        yield _future_date(name, "drill-age", "the last restore drill", passed_at, command)
    elif max_days and not passed_at and facts.state.get("success"):
        severity = "note" if _has_only_new_backups(facts) else "warning"
        yield Finding(name, "drill-never", severity, "no restore drill has tested the backups yet", command)
    elif max_days and passed_at and facts.now - passed_at > max_days * DAY:
        message = (
            f"the last restore drill is {age(facts.now - passed_at)} old; drills should run {site.backup.drill.every}"
        )
        yield Finding(name, "drill-age", "warning", message, command)


def _has_only_new_backups(facts: BackupState) -> bool:
    """Return whether the node's backups are too new to have met the weekly drill."""
    ages = [facts.now - run["ended"] for run in facts.state.get("history", [])]
    return bool(ages) and max(ages) < FIRST_DRILL_DAYS * DAY


def _retention(name: str, facts: BackupState) -> Iterator[Finding]:
    """Yield a finding for each node whose old snapshots the master's weekly job could not delete."""
    for node, result in (facts.retention.get("nodes") or {}).items():
        if not result.get("ok"):
            message = f"cannot delete old snapshots of {node}: {result.get('message') or 'unknown cause'}"
            hint = result.get("hint") or f"on {name}: sudo journalctl -u rpiomega-backup-forget"
            yield Finding(name, "backup-forget", "warning", message, hint)


def _exposed_keys(name: str, facts: BackupState) -> Iterator[Finding]:
    if "recovery" in facts.exposed_keys:
        message = "the B2 keys and the recovery phrase of the stolen master still open all backups"
        yield Finding(name, "backup-key", "error", message, "rpiomega backup init")
    elif facts.exposed_keys:
        keys = ", ".join(path.removeprefix("nodes/").removesuffix("/key") for path in facts.exposed_keys)
        message = f"B2 keys that an old board or a former role knows are not revoked: {keys}"
        yield Finding(name, "backup-key", "warning", message, "rpiomega backup init")


def _recovery_kit(name: str, facts: BackupState) -> Iterator[Finding]:
    kit = facts.kit
    if kit is None:
        return
    hint = "rpiomega backup kit, print it, then: rpiomega backup kit --check FILE"
    if kit.problem:
        yield Finding(name, "backup-kit", "error", kit.problem, "rpiomega backup init")
    elif not kit.checked:
        message = "the recovery kit was never checked; without it, losing the master loses the backups"
        yield Finding(name, "backup-kit", "warning", message, hint)
    elif kit.stale:
        message = "the recovery kit is out of date and may not open all backups"
        yield Finding(name, "backup-kit", "warning", message, hint)


def backup_cells(facts: BackupState | None) -> tuple[str, str]:
    """Return the ages of a node's last successful backup and drill, for a table; empty if `facts` is None."""
    if not facts:
        return "", ""
    return _job_cell(facts, "backup", "success", "last"), _job_cell(facts, "drill", "proven", "drill")


def _job_cell(facts: BackupState, job: str, success_key: str, result_key: str) -> str:
    succeeded_at = facts.state.get(success_key)
    result = facts.state.get(result_key)
    if not succeeded_at:
        cell = "never"
    elif succeeded_at - facts.now > limits.CLOCK_SKEW:
        cell = "in the future"
    else:
        cell = age(facts.now - succeeded_at)
    if facts.running == job:
        return f"{cell}, running"
    return f"{cell}, failed" if result and not result.get("ok") else cell
