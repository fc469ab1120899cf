"""Where the cluster's backups are, and findings about the backup disk: one for the cluster, not one for each node."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from omega.backup.status import BackupState
from omega.repository import backup_disk
from omega.repository.backup_state import missed_disk
from omega.repository.disk_health import DiskHealth
from omega.system import limits
from omega.system.units import size
from rpiomega.output.finding import Finding, apply_hint

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite

_GUIDE = "`rpiomega help backup when-the-disk-fails`"
_REPAIR_HINT = f"on {{node}}: sudo dmesg | tail; then repair or replace the disk: {_GUIDE}"
_SPACE_HINT = f"delete other files on it or kept snapshots (`rpiomega kept ls`), or keep fewer backups: {_GUIDE}"
# `DiskHealth.fault` -> its description and its hint
_FAULTS = {
    "absent": ("is not mounted", "check its cable and power; then on {node}: sudo mount -a"),
    "hanging": ("does not respond", "check its cable and power, or the NAS; on {node}: sudo dmesg | tail"),
    "read_only": ("is read-only", _REPAIR_HINT),
    "errors": ("has errors", _REPAIR_HINT),
    "full": ("is full", _SPACE_HINT),
    "not_served": (
        "is not served",
        f"{apply_hint('{node}')}; if that does not help, on {{node}}: sudo journalctl -u {backup_disk.UNIT}",
    ),
}


def summary(site: AnySite, states: Mapping[str, BackupState]) -> str:
    """Return in one line where the backups are, and whether there is a copy away from home.

    :param states: by node, of those that were queried and have answered
    """
    if not site.backup.enabled:
        return f"none; {backup_disk.SETUP_HINT}"
    if not site.backup.disk:
        return f"in the bucket {site.backup.bucket}"
    at_home = f"on {site.backup_node}:{site.backup.disk}"
    health = states.get(site.backup_node, BackupState()).disk
    if health and health.size:
        at_home += f" ({size(health.free)} free)"
    if not site.backup.bucket:
        return f"{at_home}; no copy away from home (`rpiomega help backup`)"
    targets = {name: facts.state.get("targets") or {} for name, facts in sorted(states.items())}
    if waiting := [name for name, results in targets.items() if not results.get("bucket", {}).get("success")]:
        return f"{at_home}; no copy away from home yet of {', '.join(waiting)}"
    return f"{at_home}, and in the bucket {site.backup.bucket}"


def disk_of(site: AnySite, node: str) -> str:
    """Return the path of the backup disk if a node has it; otherwise ""."""
    return site.backup.disk if node == site.backup_node else ""


def check(site: AnySite, states: Mapping[str, BackupState], offline: Collection[str] = ()) -> Iterator[Finding]:
    """Yield the findings about the backup disk.

    :param states: as for `summary`
    :param offline: the nodes that seem to be off
    """
    node = site.backup_node
    if not node:
        return
    subject = f"the backup disk {site.backup.disk}"
    if node in offline:
        effect = "backups go only to the bucket" if site.backup.bucket else "the backups of all nodes have stopped"
        hint = f"switch {node} on, or move the disk: `rpiomega help backup mount-a-disk`"
        yield Finding(node, "backup-stopped", "warning", f"while {node} is offline with {subject}, {effect}", hint)
        return
    health = DiskHealth()
    if node in states and states[node].configured:
        health = states[node].disk or DiskHealth("not_served")
    missed = sorted(name for name, facts in states.items() if missed_disk(facts.state))
    repeat = f"rpiomega backup now {' '.join(missed)}"
    if health.fault:
        description, hint = _FAULTS.get(health.fault, _FAULTS["errors"])
        hint = hint.format(node=node)
        if missed:
            hint += f"; then {repeat}"
        yield Finding(node, "backup-disk", "error", f"{subject} {description}", hint)
        return
    if missed:
        cause = states[missed[0]].state["targets"]["disk"].get("message")
        message = f"the last backup of {', '.join(missed)} did not reach {subject}: {cause}"
        yield Finding(node, "backup-disk-missed", "warning", message, f"{repeat}; if it fails again: {_GUIDE}")
    if limits.is_nearly_full(health.free, health.size):
        message = f"{subject} is nearly full: {size(health.free)} of {size(health.size)} are free"
        yield Finding(node, "backup-disk-space", "warning", message, _SPACE_HINT)
    if health.shared and not site.backup.bucket:
        message = f"on the same disk as its only backup: {', '.join(health.shared)}"
        hint = "use another disk for the backups, or add a bucket: `rpiomega help backup`"
        yield Finding(node, "backup-same-disk", "warning", message, hint)
