"""
Saves a `ShadowCopy` with restic, under the paths of its original. The functions raise Failure or OSError.

Large data is uploaded while the app runs, as a pre-copy. That snapshot is inconsistent, but it is the `Base` of the
shadow copy: restic takes the content of each placeholder from its parent snapshot, and reads only the other files.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from omega.apps.data.aside import require_no_link
from omega.apps.data.shadow import Base
from omega.apps.migrate.tree import flush
from omega.apps.model.trees import outermost
from omega.repository import catalog, confinement, manifest, restic
from omega.repository.catalog import PRECOPY_TAG
from omega.repository.errors import ResticError
from omega.repository.restic import Repository
from omega.system import layout
from omega.system.service_data import within

# Less than this is copied whole, which takes less time than two more runs of restic.
SMALL_SIZE = 16_000_000  # bytes
SMALL_COUNT = 2000  # files
_NEEDED = (layout.BACKUP_CONFIG, "/var/cache/rpiomega")  # by restic; no backup has them, so a copy would hide them

Events = list[dict[str, Any]]
OnStatus = Callable[[dict[str, Any]], Any]


def is_small(count: int, size: int) -> bool:
    """Return whether so many files and bytes need no pre-copy."""
    return count <= SMALL_COUNT and size <= SMALL_SIZE


def live_parent(snapshots: Sequence[dict[str, Any]], paths: Sequence[str]) -> dict[str, Any] | None:
    """
    Return the snapshot, of some in their order, from which a run on the live files can take the most.

    That of a shadow copy has other inodes, so restic would read all files again.
    """
    related = [item for item in snapshots if set(paths).intersection(item["paths"])]

    def rank(snapshot: dict[str, Any]) -> tuple[bool, int]:
        return PRECOPY_TAG in (snapshot.get("tags") or ()), len(set(paths).intersection(snapshot["paths"]))

    return max(reversed(related), key=rank, default=None)


def selection(paths: Sequence[str], patterns: Sequence[str], parent: str = "") -> list[str]:
    """Return the last arguments of `restic backup`."""
    options = ["--no-scan", *(f"--exclude={pattern}" for pattern in patterns)]
    # Without either option, restic searches all snapshots for a parent, and fails if one of them is garbled.
    options += ["--parent", parent] if parent else ["--force"]
    return [*options, "--", *paths]


def precopy(
    repository: Repository,
    paths: Sequence[str],
    patterns: Sequence[str],
    parent: dict[str, Any] | None,
    options: Sequence[str],
    on_status: OnStatus,
    flushed: int,
) -> tuple[Base, dict[str, Any]]:
    """Upload the files of a running app. Return the base and restic's summary. `flushed`: from `prepare_reread`."""
    command = ["backup", "--tag", PRECOPY_TAG, *options, *selection(paths, patterns, parent["id"] if parent else "")]
    try:
        summary = summary_of(restic.run(repository, command, on_status))
    except ResticError as error:
        if error.kind != "unreadable":  # the shadow copy decides
            raise
        summary = summary_of(error.events)
    base = Base(snapshot_id(summary), flushed)

    def add(entry: dict[str, Any]) -> None:
        if entry.get("type") == "file":
            ctime, mtime = (_nanoseconds(entry.get(key, "")) for key in ("ctime", "mtime"))
            base.add(entry["path"], entry.get("inode", 0), ctime, entry.get("size", 0), mtime)

    restic.run(repository, ["ls", "--no-lock", base.snapshot], add)
    return base, summary


def prepare_reread(paths: Sequence[str], patterns: Sequence[str], parents: Sequence[dict[str, Any] | None]) -> int:
    """Before runs of restic on live files, make it notice the writes through mmap. Return `flush`."""
    if times := [catalog.time_of(parent) for parent in parents if parent]:
        manifest.touch_recent(paths, min(times), patterns)
    return flush(paths)


@contextlib.contextmanager
def in_place(places: Mapping[str, str]) -> Iterator[None]:
    """Show this thread and its children a shadow copy in place of its original. `places`: as in `ShadowCopy`."""
    binds = {root: places[root] for root in outermost(places)}
    for path in filter(os.path.isdir, _NEEDED):
        for root in [root for root in binds if root != path and within(path, root)]:
            mount_point = binds[root] + path.removeprefix(root)
            require_no_link(mount_point)
            os.makedirs(mount_point, exist_ok=True)
            binds[path] = path
    with confinement.private_binds(binds):
        yield


def upload(repository: Repository, arguments: Sequence[str], placeholders: int, on_status: OnStatus) -> dict[str, Any]:
    """Within `in_place`: run `restic backup`, with the base as its parent if there are placeholders."""
    options = ["--ignore-inode"] if "--parent" in arguments else []
    summary = summary_of(restic.run(repository, ["backup", *options, *arguments], on_status))
    if summary.get("files_unmodified", 0) < placeholders:
        cause = f"snapshot {snapshot_id(summary)[:8]} lacks the content of files that its parent should have had"
        raise ResticError("damaged", cause, "see `rpiomega help backup backup-repair`")
    return summary


def summary_of(events: Events) -> dict[str, Any]:
    """Return the summary in the output of `restic backup`; {} if it has none."""
    return next((event for event in events if event.get("snapshot_id")), {})


def snapshot_id(summary: dict[str, Any]) -> str:
    """Return the ID in a summary. Raise ResticError if it has none."""
    if not summary.get("snapshot_id"):
        raise ResticError("failed", "restic created no snapshot", "see `rpiomega backup status`")
    return str(summary["snapshot_id"])


def _nanoseconds(text: str) -> int:
    """Parse Go's RFC3339Nano without losing a digit. A time that Python cannot represent matches no file."""
    rest = text[19:].replace("Z", "+00:00")
    fraction, zone = rest[1:-6], rest[-6:]
    try:
        seconds = int(datetime.fromisoformat(text[:19] + zone).timestamp())
    except (ValueError, OverflowError):
        return -1
    return seconds * 10**9 + int(fraction.ljust(9, "0"))
