"""
Validates the output of `restic snapshots --json`. Root on a node can write any snapshot to that node's repository.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable
from typing import Any

from omega.system import rfc3339

TRANSFER_HOST = "transfer:"  # begins the host name of a snapshot from `omega.backup.restore.transfer`
_FAR_FUTURE = "2999-01-01T00:00:00Z"


def is_clean_path(path: object) -> bool:
    """Return whether a value is an absolute path below `/`, without `..`, repeated slashes or a trailing slash."""
    if not isinstance(path, str) or "\0" in path or path == "/" or path.startswith("//"):
        return False
    return path.startswith("/") and posixpath.normpath(path) == path


def is_transferred(snapshot: dict[str, Any]) -> bool:
    """Return whether a snapshot is a temporary copy for the restore of an app that has moved."""
    return str(snapshot.get("hostname", "")).startswith(TRANSFER_HOST)


def validated(entries: Iterable[dict[str, Any]], tags: Collection[str] = ()) -> list[dict[str, Any]]:
    """Return the snapshots that have all of these tags, oldest first. restic has already checked the fields' types.

    A malformed snapshot loses its tags and paths, so no restore selects it. It stays in an unfiltered list, because
    retention must see every snapshot that restic sees. The same goes for another node's snapshot; see `is_transferred`.
    """
    snapshots = [snapshot for snapshot in map(_sanitized, entries) if set(tags) <= set(snapshot.get("tags") or ())]
    if tags:
        snapshots = [snapshot for snapshot in snapshots if not is_transferred(snapshot)]
    return sorted(snapshots, key=lambda snapshot: (rfc3339.seconds(snapshot["time"]), snapshot["time"]))


def _sanitized(snapshot: dict[str, Any]) -> dict[str, Any]:
    if not "1000" < snapshot["time"] < _FAR_FUTURE:  # Python cannot represent every date that Go can
        return {**snapshot, "time": _FAR_FUTURE, "tags": [], "paths": []}
    paths = snapshot.get("paths")
    if not paths or not all(map(is_clean_path, paths)) or any("\0" in tag for tag in snapshot.get("tags") or ()):
        return {**snapshot, "tags": [], "paths": []}
    return snapshot
