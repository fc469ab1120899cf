"""Selects snapshots by group, volume, path and time. A snapshot is one object of `restic snapshots --json`."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterable
from datetime import datetime, timezone
from typing import Any

from omega.repository.errors import RestoreError
from omega.repository.manifest import NAME as MANIFEST
from omega.system import rfc3339
from omega.system.service_data import within

TAG = "rpiomega"  # on every snapshot that rpiomega creates, in addition to group=, run= and mode=
PRECOPY_TAG = "rpiomega-warm"  # in place of TAG: an inconsistent snapshot; see omega.apps.data.shadow_upload
CHECKPOINT_TAG = "rpiomega-checkpoint"  # in place of TAG: see omega.apps.data.snapshots
EXPIRING_TAG = "rpiomega-expiring"  # on a checkpoint that may be forgotten by its age
DELETED_TAG = "rpiomega-deleted="  # in place of TAG, before the ID of a checkpoint that its node has deleted


def parse_time(value: str | float | None, now: float | None = None) -> float | None:
    """Convert a time given by the user to Unix time. Return None for an empty value.

    :param value: Unix time or ISO 8601. A date alone means the end of that day; the default time zone is the node's.
    :param now: Unix time to use instead of the clock
    :raises RestoreError: bad_request: the value is invalid or in the future
    """
    if value in (None, ""):
        return None
    text = str(value).strip()
    current = now or time.time()
    try:
        seconds = float(text) if re.fullmatch(r"\d{9,}(\.\d+)?", text) else rfc3339.typed(text, current)
    except ValueError:
        hint = "use 2026-11-28, '2026-11-28 14:00' or 2026-11-28T14:00:00Z"
        raise RestoreError("bad_request", f"invalid time {text!r}", hint) from None
    if seconds > current + 60:
        raise RestoreError("bad_request", f"{text} is in the future", "see `date` on this node")
    return seconds


def time_of(snapshot: dict[str, Any]) -> float:
    """Return the Unix time at which a snapshot was taken."""
    return rfc3339.seconds(str(snapshot["time"]))


def format_time(seconds: float) -> str:
    """Format a Unix time for messages: 2026-11-28 14:00:00Z."""
    return datetime.fromtimestamp(seconds, timezone.utc).strftime("%Y-%m-%d %H:%M:%SZ")


def file_timestamp(seconds: float) -> str:
    """Format a Unix time for file names: 20261128T140000Z."""
    return datetime.fromtimestamp(seconds, timezone.utc).strftime("%Y%m%dT%H%M%SZ")


def group_of(snapshot: dict[str, Any]) -> str:
    """Return a snapshot's group, or "" if it has no group tag."""
    return tag(snapshot, "group")


def mode_of(snapshot: dict[str, Any]) -> str:
    """Return a snapshot's backup mode, or "" if it has no mode tag."""
    return tag(snapshot, "mode")


def tag(snapshot: dict[str, Any], name: str) -> str:
    """Return the value of a snapshot's NAME=VALUE tag, or "" if it has no such tag."""
    return next((item[len(name) + 1 :] for item in snapshot.get("tags") or () if item.startswith(f"{name}=")), "")


def escape_tag(text: str) -> str:
    """Escape a tag value. restic splits tags at commas, which a bind mount path may contain."""
    return text.replace(",", "%2C")


def has_volume(snapshot: dict[str, Any], name: str) -> bool:
    """Return whether a snapshot contains a volume or its dump."""
    return f"volume={escape_tag(name)}" in (snapshot.get("tags") or ())


def volumes_of(snapshot: dict[str, Any]) -> list[str]:
    """Return the names of the volumes and bind mounts in a snapshot."""
    tags = [item for item in snapshot.get("tags") or () if item.startswith("volume=")]
    return [item.removeprefix("volume=").replace("%2C", ",") for item in tags]


def size_of(snapshot: dict[str, Any]) -> int:
    """Return the total size in bytes of a snapshot's files, from restic's summary."""
    return int((snapshot.get("summary") or {}).get("total_bytes_processed") or 0)


def data_paths(snapshot: dict[str, Any]) -> list[str]:
    """Return the paths that a snapshot contains, except its manifest."""
    return [path for path in snapshot.get("paths") or () if not path.endswith(f"/{MANIFEST}")]


def covers(snapshot: dict[str, Any], path: str) -> bool:
    """Return whether a path is within the snapshot's paths and was not excluded."""
    included = any(within(path, root) for root in snapshot.get("paths") or ())
    return included and not any(within(path, root) for root in excluded_paths(snapshot))


def is_literal(pattern: str) -> bool:
    """Return whether an exclude pattern is an absolute path without wildcards."""
    return bool(re.fullmatch(r"/(\\.|[^*?\[\\])+", pattern))


def excluded_paths(snapshot: dict[str, Any]) -> list[str]:
    """Return the literal paths that a snapshot excludes, such as bind mounts that have their own snapshots."""
    patterns = snapshot.get("excludes") or ()
    if any(pattern.startswith("!") for pattern in patterns):  # a negation may undo earlier patterns
        patterns = patterns[max(number for number, pattern in enumerate(patterns) if pattern.startswith("!")) :]
    literal = [pattern for pattern in patterns if is_literal(pattern)]
    return [os.path.normpath(re.sub(r"\\(.)", r"\1", pattern)) for pattern in literal]


def excluded_below(snapshot: dict[str, Any], path: str) -> list[str]:
    """Return the excluded paths below `path`, relative to it. A restore must leave them in place."""
    return [os.path.relpath(other, path) for other in excluded_paths(snapshot) if other != path and within(other, path)]


def select(
    snapshots: Iterable[dict[str, Any]], matches: Callable[[dict[str, Any]], bool], subject: str, at: float | None
) -> list[dict[str, Any]]:
    """Return the matching snapshots taken at or before `at`, newest first.

    :param subject: the file or volume to name in errors
    :raises RestoreError: not_found: no snapshot matches, or all matches are newer than `at`
    """
    matching = sorted((snapshot for snapshot in snapshots if matches(snapshot)), key=time_of, reverse=True)
    if not matching:
        raise RestoreError("not_found", "not in any snapshot of this node", "see `rpiomega backup list`", subject)
    older = [snapshot for snapshot in matching if at is None or time_of(snapshot) <= at]
    if not older:
        first = format_time(time_of(matching[-1]))
        raise RestoreError("not_found", f"the oldest snapshot is from {first}", "use a later --at", subject)
    return older


def latest_by_group(snapshots: Iterable[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return {group: its latest snapshot}, ignoring snapshots without a group tag."""
    latest: dict[str, dict[str, Any]] = {}
    for snapshot in sorted(snapshots, key=time_of):
        if group_of(snapshot):
            latest[group_of(snapshot)] = snapshot
    return latest


def volume_path(snapshot: dict[str, Any], name: str) -> str | None:
    """Return the path of a named volume's data in a snapshot, or None if the snapshot has no such path."""
    return next((path for path in snapshot.get("paths") or () if path.endswith(f"/volumes/{name}/_data")), None)


def normalize_path(path: str) -> str:
    """Return an absolute path without ``..``, repeated slashes or a trailing slash.

    :raises RestoreError: bad_request: the path is relative or is ``/``
    """
    if not path.startswith("/") or "\0" in path:
        raise RestoreError("bad_request", "not an absolute path", "use the form /DIRECTORY/FILE", path or "path")
    clean = os.path.normpath(path).replace("//", "/")
    if clean == "/":
        raise RestoreError("bad_request", "cannot restore the root directory", "name a directory below it", path)
    return clean
