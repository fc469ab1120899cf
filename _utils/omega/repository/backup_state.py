"""The types in state.json, the record of a node's backups. `omega.backup.state` writes the file."""

from typing import Annotated, Any, Optional

from omega.system.schema import Keys, Timestamp, decode

GroupOrCheck = Annotated[
    dict[str, Any],
    Keys(
        {"name": str},
        message=str,
        hint=str,
        note=str,
        warnings=list[str],
        volumes=list[str],
        files=int,
        bytes_added=float,
        bytes_total=float,
        paused_seconds=float,
    ),
]
Skipped = Annotated[dict[str, Any], Keys({"name": str, "why": str}, hint=str, volumes=list[str])]
JobResult = Annotated[
    dict[str, Any],
    Keys(
        {},
        message=str,
        hint=str,
        started=Timestamp,
        ended=Timestamp,
        groups=list[GroupOrCheck],
        checks=list[GroupOrCheck],
        skipped=list[Skipped],
        deferred=str,  # why a first backup was left to the nightly one
    ),
]
Restored = Annotated[dict[str, Any], Keys({}, time=Timestamp, failed=list[str])]
CurrentRun = Annotated[dict[str, Any], Keys({"id": str, "started": Timestamp})]
PastRun = Annotated[dict[str, Any], Keys({"ended": Timestamp, "ok": bool})]
TargetState = Annotated[
    dict[str, Any],
    Keys(
        {},
        repository=str,
        stored=int,  # bytes
        measured=Timestamp,  # of `stored`, to which the later runs have added their uploads
        success=Timestamp,  # of the last complete backup
        ok=bool,  # this and the following keys describe the last run
        unavailable=bool,  # the target was absent, full or failing
        message=str,
        hint=str,
        snapshots=dict[str, str],  # {group: snapshot ID}
    ),
]
_TYPES: dict[str, Any] = {
    "last": Optional[JobResult],
    "first_backups": dict[str, JobResult],  # of apps and stacks, since `last`; see omega.backup.first_backup
    "drill": Optional[JobResult],
    "success": Optional[Timestamp],
    "history": list[PastRun],
    "proven": Optional[Timestamp],
    "current": Optional[CurrentRun],
    "restored": Optional[Restored],
    "stored": Optional[int],
    "files": dict[str, int],
    "targets": dict[str, TargetState],
    "vanished": dict[str, int],  # {target: snapshots}; see omega.backup.inventory
    "binds": dict[str, str],
}
StateFile = Annotated[dict[str, Any], Keys({}, **_TYPES)]


def invalid_keys(state: dict[str, Any]) -> list[str]:
    """Return the keys whose value has the wrong type. Unknown keys are ignored."""
    invalid = []
    for key, value in state.items():
        try:
            decode(_TYPES.get(key, Any), value, key)
        except ValueError:
            invalid.append(key)
    return invalid


def missed_disk(state: dict[str, Any]) -> bool:
    """Return whether the backup disk did not take the last backup, through no fault of the node's data."""
    return bool(state.get("targets", {}).get("disk", {}).get("unavailable"))


def backup_failed(state: dict[str, Any]) -> bool:
    """Return whether the last backup failed for another reason than `missed_disk`, which all nodes share."""
    if missed_disk(state):
        return not state["targets"].get("bucket", {}).get("ok", True)
    return bool(state.get("last")) and not state["last"].get("ok")


def drill_failed(state: dict[str, Any]) -> bool:
    """Return whether the last drill failed for another reason than an unavailable backup disk."""
    drill = state.get("drill") or {}
    return bool(drill) and not drill.get("ok") and not drill.get("disk_unavailable")
