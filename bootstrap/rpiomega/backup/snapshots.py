"""Lists and filters the snapshots in a node's repository."""

from __future__ import annotations

from typing import Any

from omega.core.rfc3339 import seconds
from rpiomega.remote.node import Node

LIST_TIMEOUT = 900.0  # seconds


def fetch(node: Node) -> list[dict[str, Any]]:
    """Return the snapshots in a node's repository, as `backup.list` describes them. Raise CallError."""
    # Detached, so that Ctrl-C does not wait for a slow repository.
    return list(node.call("backup.list", local=True, detach=True, timeout=LIST_TIMEOUT))


def select(listed: list[dict[str, Any]], volume: str = "", until: float | None = None) -> list[dict[str, Any]]:
    """Return snapshots as {"id", "time" (seconds since 1970), "group", "mode", "run", "paths"}, oldest first.

    :param listed: the result of `fetch`
    :param volume: only the snapshots that contain this volume
    :param until: only each group's newest snapshot up to this time, in seconds since 1970; None: all
    """
    snapshots = sorted(map(_normalize, listed), key=lambda snapshot: snapshot["time"])
    if volume:
        snapshots = [snapshot for snapshot in snapshots if _contains_volume(snapshot, volume)]
    if until is None:
        return snapshots
    newest = {snapshot["group"]: snapshot for snapshot in snapshots if snapshot["time"] <= until}
    return sorted(newest.values(), key=lambda snapshot: snapshot["time"])


def _normalize(entry: dict[str, Any]) -> dict[str, Any]:
    tags = {key: entry.get(key) or "" for key in ("group", "mode", "run")}
    return {"id": entry["id"], "time": seconds(entry["time"]), **tags, "paths": entry.get("paths") or []}


def _contains_volume(snapshot: dict[str, Any], volume: str) -> bool:
    """A group of several volumes is named after the first; the others appear in its paths."""
    in_paths = any(volume in (path, *path.split("/")) for path in snapshot["paths"])
    return snapshot["group"] == f"volume:{volume}" or in_paths
