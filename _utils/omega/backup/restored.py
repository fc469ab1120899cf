"""Records in state.json what was restored on this node, for `rpiomega restore cluster` and `rpiomega replace`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from omega.backup import state


def record(path: str, run: str, time: float, failed: Iterable[str]) -> None:
    """Record the run that the node was restored from. It counts as the last successful backup until there is a new one.

    :param path: path of state.json
    :param time: Unix time of that run
    :param failed: items that could not be restored, such as ``volume db_data``
    """
    last_success = state.read(path)["success"] or time or None
    state.update(path, restored={"run": run, "time": time, "failed": sorted(failed)}, success=last_success)


def clear_failure(path: str, name: str) -> None:
    """Remove `name` from the list of items that could not be restored."""
    entry: dict[str, Any] = state.read(path).get("restored") or {}
    if name in (entry.get("failed") or ()):
        record(path, entry["run"], entry["time"], [item for item in entry["failed"] if item != name])
