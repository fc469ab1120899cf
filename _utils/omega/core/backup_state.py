"""The types in state.json, the record of a node's backups. `omega.backup.state` writes the file."""

from typing import Annotated, Any, Optional

from omega.core.schema import Keys, Timestamp, decode

GroupOrCheck = Annotated[
    dict[str, Any],
    Keys(
        {"name": str},
        message=str,
        hint=str,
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
    ),
]
Restored = Annotated[dict[str, Any], Keys({}, time=Timestamp, failed=list[str])]
CurrentRun = Annotated[dict[str, Any], Keys({"id": str, "started": Timestamp})]
PastRun = Annotated[dict[str, Any], Keys({"ended": Timestamp, "ok": bool})]
_TYPES: dict[str, Any] = {
    "last": Optional[JobResult],
    "drill": Optional[JobResult],
    "success": Optional[Timestamp],
    "history": list[PastRun],
    "proven": Optional[Timestamp],
    "current": Optional[CurrentRun],
    "restored": Optional[Restored],
    "stored": Optional[int],
    "files": dict[str, int],
    "key": str,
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
