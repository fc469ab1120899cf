"""Applies the retention policy on the master: decides which snapshots to forget, then runs forget and prune.

`restic forget --keep-within-*` counts back from the latest snapshot of a group, not from today (restic manual,
"Removing backup snapshots"). A single snapshot dated in the future, from a board with a wrong clock or from an
attacker, would expire all others. Nothing is therefore forgotten in a repository that has such a snapshot.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from omega.apps.data.model import LIFETIME
from omega.backup import repositories
from omega.backup.app_catalog import AppCatalog
from omega.backup.disk_retention import DiskRetention
from omega.repository import catalog, restic
from omega.repository.backup_targets import DISK
from omega.repository.catalog import CHECKPOINT_TAG, DELETED_TAG, EXPIRING_TAG, PRECOPY_TAG, TAG
from omega.repository.errors import ResticError
from omega.repository.restic import Repository
from omega.repository.snapshots import is_transferred
from omega.system import files, limits
from omega.system.errors import Failure
from omega.system.service_data import is_anonymous

PRECOPY_MAX_AGE = 86400  # seconds after which no running backup needs a pre-copy


def plan(
    snapshots: Sequence[dict[str, Any]],
    keep: Mapping[str, int],
    now: float,
    command: str = "restic",
    moved: Collection[str] = (),
) -> list[list[str]]:
    """Return the argument lists of the `restic forget` calls for one repository, one call per group.

    restic's own `--group-by tags` is unusable here, because the run tag puts every snapshot into its own group.

    :param snapshots: output of `restic snapshots --json`
    :param keep: ``daily``, ``weekly`` and ``monthly``: for how many days, weeks and months to keep one snapshot each
    :param now: Unix time
    :param command: shell command prefix for this repository, used in hints
    :param moved: see `expired_groups`
    :raises ResticError: future: a snapshot is more than limits.CLOCK_SKEW ahead of `now`
    """
    transferred = [snapshot["id"] for snapshot in snapshots if is_transferred(snapshot)]
    snapshots = [snapshot for snapshot in snapshots if not is_transferred(snapshot)]
    future = [snapshot for snapshot in snapshots if catalog.time_of(snapshot) > now + limits.CLOCK_SKEW]
    if future:
        newest = max(future, key=catalog.time_of)
        clock = catalog.format_time(now)
        name = str(newest["id"])[:8]
        more = f", with {len(future) - 1} more" if len(future) > 1 else ""
        cause = (
            f"snapshot {name} of {newest.get('hostname', 'unknown')} is dated {str(newest['time'])[:16]}{more}, "
            f"but the master's time is {clock}: nothing was deleted, because all other snapshots would count as expired"
        )
        hint = (
            "check `timedatectl` on the master and on that node; if the node's clock was wrong, remove the snapshot "
            f"by running this on the master: `{command} forget {name}`"
        )
        raise ResticError("future", cause, hint)
    policy = ["--keep-within-daily", f"{keep['daily']}d"]
    # restic durations have no unit for weeks.
    if keep.get("weekly"):
        policy += ["--keep-within-weekly", f"{keep['weekly'] * 7}d"]
    if keep.get("monthly"):
        policy += ["--keep-within-monthly", f"{keep['monthly']}m"]
    names = groups(snapshots)
    obsolete = [*stale_precopies(snapshots, now), *expired_groups(snapshots, keep, now, moved), *transferred]
    obsolete += expired_checkpoints(snapshots, now)
    handled = {catalog.group_of(snapshot) for snapshot in snapshots if snapshot["id"] in obsolete}
    calls = [
        ["forget", "--tag", f"{TAG},group={name}", "--group-by", "host", *policy]
        for name in names
        if name not in handled
    ]
    return [*calls, ["forget", *obsolete]] if obsolete else calls


def groups(snapshots: Sequence[dict[str, Any]]) -> list[str]:
    """Return the group names of rpiomega's snapshots. Snapshots created by other programs are ignored."""
    names = [catalog.group_of(snapshot) for snapshot in snapshots if TAG in (snapshot.get("tags") or [])]
    return sorted({group for group in names if group})


def stale_precopies(snapshots: Sequence[dict[str, Any]], now: float) -> list[str]:
    """Return the IDs of the pre-copies that neither the next one nor a checkpoint may need as its parent."""
    precopies = sorted((item for item in snapshots if PRECOPY_TAG in (item.get("tags") or [])), key=catalog.time_of)
    newest = {tuple(item.get("paths") or ()): item["id"] for item in precopies}
    stale = []
    for snapshot in precopies:
        is_needed = snapshot["id"] in newest.values() or EXPIRING_TAG in snapshot["tags"]
        if catalog.time_of(snapshot) < now - PRECOPY_MAX_AGE - (LIFETIME if is_needed else 0):
            stale.append(str(snapshot["id"]))
    return stale


def expired_groups(
    snapshots: Sequence[dict[str, Any]], keep: Mapping[str, int], now: float, moved: Collection[str] = ()
) -> list[str]:
    """Return the snapshot IDs of superseded volumes whose latest snapshot is older than the longest period in `keep`.

    `--keep-within` counts from the latest snapshot of a group, so restic would keep them forever. Age is measured from
    the node's latest snapshot, so an offline node loses none.

    :param moved: the volumes that another node backs up now. Anonymous ones are superseded by each deployment
    """
    span = 86400 * max(keep["daily"], 7 * keep.get("weekly", 0), 31 * keep.get("monthly", 0))
    by_group: dict[str, list[dict[str, Any]]] = {}
    for snapshot in snapshots:
        if catalog.group_of(snapshot).startswith("volume:"):
            by_group.setdefault(catalog.group_of(snapshot), []).append(snapshot)
    end = min(now, max((catalog.time_of(item) for item in snapshots), default=now))
    superseded = [group for group in by_group.values() if all(_is_superseded(item, moved) for item in group)]
    expired = [group for group in superseded if max(catalog.time_of(item) for item in group) < end - span]
    return [str(item["id"]) for group in expired for item in group]


def _is_superseded(snapshot: dict[str, Any], moved: Collection[str]) -> bool:
    names = catalog.volumes_of(snapshot)
    return bool(names) and all(is_anonymous(name) or name in moved for name in names)


def expired_checkpoints(snapshots: Sequence[dict[str, Any]], now: float) -> list[str]:
    """Return the IDs of the checkpoints that their node no longer lists, and of the markers that have said so.

    None goes within its LIFETIME, whatever a compromised node says. A node checks their age only twice a day.
    """
    markers = {}  # {its ID: that of a deleted checkpoint}
    for snapshot in snapshots:
        for tag in snapshot.get("tags") or []:
            if tag.startswith(DELETED_TAG):
                markers[snapshot["id"]] = tag.removeprefix(DELETED_TAG)
    checkpoints = {item["id"]: item for item in snapshots if CHECKPOINT_TAG in (item.get("tags") or [])}
    expired = []
    for name, snapshot in checkpoints.items():
        is_unlisted = EXPIRING_TAG in snapshot["tags"] or name in markers.values()
        if is_unlisted and catalog.time_of(snapshot) < now - LIFETIME - 86400:
            expired.append(name)
    return expired + [marker for marker, name in markers.items() if name not in checkpoints]


def forget(
    repository: Repository,
    keep: Mapping[str, int],
    now: float | None = None,
    moved: Collection[str] = (),
    disk: DiskRetention | None = None,
) -> dict[str, int]:
    """Forget and prune in one repository. Return the snapshot counts {"kept", "removed"}.

    :param disk: for a repository on the backup disk
    :raises ResticError: restic failed; see also `plan`
    """
    before = restic.snapshots(repository)
    if now is None:
        now = time.time()
    calls = plan(before, keep, now, restic.shell_command(repository), moved)
    allowed = disk.restrict(repository, calls, now) if disk else calls
    for arguments in allowed:
        restic.run(repository, arguments)
    after = len(restic.snapshots(repository)) if calls else len(before)
    if calls:
        restic.run(repository, ["prune"])  # also removes the data left by interrupted backups
    return {"kept": after, "removed": len(before) - after}


def forget_all(folder: str, record: str, program: str = "restic") -> dict[str, dict[str, Any]]:
    """Forget and prune in the repositories of all nodes, on all targets. A failure does not stop the others.

    :param folder: the master's /etc/rpiomega/backup
    :param record: file that receives ``{"ended": Unix time, "nodes": the return value}``
    :return: node -> ``{"ok": True, "kept", "removed"}`` or ``{"ok": False, "kind", "message", "hint"}``; the
        counts are summed over the targets
    :raises ResticError: bad_request: this node is not the master
    """
    settings = repositories.read_settings(folder)
    os.makedirs(os.path.dirname(record), mode=0o700, exist_ok=True)
    totals: dict[str, Counter[str]] = {}
    failures: dict[str, dict[str, Any]] = {}
    for target in restic.configured_targets(folder):
        moved = _moved_volumes(folder, program, target)
        disk = DiskRetention(f"{record}.seen", settings["hidden_days"]) if target == DISK else None
        for node, repository in repositories.all_repositories(folder, program, target=target).items():
            counts = totals.setdefault(node, Counter())
            try:
                counts.update(forget(repository, settings["keep"], moved=moved.get(node, ()), disk=disk))
            except ResticError as error:
                failures[node] = {"ok": False, "kind": error.kind, "message": error.message, "hint": error.hint}
    results = {node: failures.get(node, {"ok": True, **counts}) for node, counts in totals.items()}
    files.write(record, json.dumps({"ended": int(time.time()), "nodes": results}) + "\n", 0o600)
    return results


def _moved_volumes(folder: str, program: str, target: str) -> dict[str, set[str]]:
    try:
        return AppCatalog(folder, program=program, target=target).moved_volumes()
    except Failure:  # then they stay for now; `forget_all` reports an unreadable repository
        return {}
