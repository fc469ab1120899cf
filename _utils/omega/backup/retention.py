"""Which snapshots are forgotten, on the master: a decision from the list of snapshots, then restic's forget and prune.

`restic forget --keep-within-*` counts from the newest snapshot of a group, not from today (restic's manual, "Removing
backup snapshots"): after one snapshot with a date in the future, from a board without a clock or from an attacker, all
others would count as too old. So nothing is forgotten in a repository with such a snapshot.
"""

from __future__ import annotations

import datetime
import json
import os
import time
from collections.abc import Mapping, Sequence
from typing import Any

from omega.backup import pick, repositories, restic
from omega.backup.pick import TAG
from omega.backup.restic import Repository
from omega.backup.restic_errors import ResticError
from omega.backup.save import WARM
from omega.core import files, rfc3339
from omega.core.errors import KindOfFailure
from omega.core.service_data import is_anonymous

AHEAD = 3600  # seconds that clocks may differ
WARM_AGE = 86400  # seconds after which a snapshot that a run made before a pause is a leftover
RECORD = "/var/lib/rpiomega/backup/forget.json"


class RetentionError(KindOfFailure):
    """A repository is not pruned. `kind`: future (a snapshot is later than now)."""


def plan(
    snapshots: Sequence[Mapping[str, Any]], keep: Mapping[str, int], now: float, command: str = "restic"
) -> list[list[str]]:
    """Return the arguments of each call of `restic forget` for one repository, one call a group of snapshots. Pure.

    restic's own --group-by tags would make a group of each snapshot, as each has a tag of its run.

    :param snapshots: as `restic snapshots --json` shows them
    :param keep: daily, weekly, monthly: for how many days, weeks, months one snapshot each stays
    :param now: seconds since the epoch
    :param command: of restic for this repository, as a person types it
    :raises RetentionError: "future": a snapshot is later than now and AHEAD; nothing may be forgotten
    """
    late = [snapshot for snapshot in snapshots if rfc3339.seconds(str(snapshot["time"])) > now + AHEAD]
    if late:
        newest = max(late, key=lambda snapshot: rfc3339.seconds(str(snapshot["time"])))
        clock = datetime.datetime.fromtimestamp(now, datetime.timezone.utc).strftime("%Y-%m-%d %H:%M UTC")
        name, more = str(newest["id"])[:8], f", with {len(late) - 1} more" if len(late) > 1 else ""
        cause = (
            f"snapshot {name} of {newest.get('hostname', 'unknown')} is dated {str(newest['time'])[:16]}{more}, "
            f"and it is {clock} here: no snapshot was deleted, because all others would count as too old"
        )
        hint = (
            "see `timedatectl` on the master and on that node; if the node's clock was wrong, remove the snapshot, on "
            f"the master: `{command} forget {name}`"
        )
        raise RetentionError("future", cause, hint)
    policy = ["--keep-within-daily", f"{keep['daily']}d"]
    # restic's durations have no weeks.
    policy += ["--keep-within-weekly", f"{keep['weekly'] * 7}d"] if keep.get("weekly") else []
    policy += ["--keep-within-monthly", f"{keep['monthly']}m"] if keep.get("monthly") else []
    names = groups(snapshots)
    left = [*leftovers(snapshots, now), *ended(snapshots, keep, now)]
    gone = {pick.group_of(dict(snapshot)) for snapshot in snapshots if snapshot["id"] in left}
    calls = [
        ["forget", "--tag", f"{TAG},group={name}", "--group-by", "host", *policy] for name in names if name not in gone
    ]
    return [*calls, ["forget", *left]] if left else calls


def groups(snapshots: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names of the groups of this project's snapshots; snapshots of other programs are left alone."""
    ours = [pick.group_of(dict(snapshot)) for snapshot in snapshots if TAG in (snapshot.get("tags") or [])]
    return sorted({group for group in ours if group})


def leftovers(snapshots: Sequence[Mapping[str, Any]], now: float) -> list[str]:
    """Return the IDs of snapshots that a run made before a pause, and then did not remove because it was ended."""
    return [
        str(snapshot["id"])
        for snapshot in snapshots
        if WARM in (snapshot.get("tags") or []) and rfc3339.seconds(str(snapshot["time"])) < now - WARM_AGE
    ]


def ended(snapshots: Sequence[Mapping[str, Any]], keep: Mapping[str, int], now: float) -> list[str]:
    """
    Return the IDs of all snapshots of anonymous volumes whose newest snapshot is older than the longest time in `keep`.

    Each deployment makes a new anonymous volume, and `--keep-within` counts from the newest snapshot of a group, so
    restic would keep them for ever. Ages are counted up to the node's newest snapshot: a node that is off keeps all.
    """
    span = 86400 * max(keep["daily"], 7 * keep.get("weekly", 0), 31 * keep.get("monthly", 0))
    found: dict[str, list[Mapping[str, Any]]] = {}
    for snapshot in snapshots:
        if pick.group_of(dict(snapshot)).startswith("volume:"):
            found.setdefault(pick.group_of(dict(snapshot)), []).append(snapshot)
    end = min(now, max((rfc3339.seconds(str(row["time"])) for row in snapshots), default=now))
    nameless = [one for one in found.values() if all(map(_nameless, one))]
    old = [one for one in nameless if max(rfc3339.seconds(str(row["time"])) for row in one) < end - span]
    return [str(row["id"]) for one in old for row in one]


def _nameless(snapshot: Mapping[str, Any]) -> bool:
    """Return whether a snapshot contains only anonymous volumes."""
    names = [str(tag).partition("=")[2] for tag in snapshot.get("tags") or () if str(tag).startswith("volume=")]
    return bool(names) and all(map(is_anonymous, names))


def forget(repository: Repository, keep: Mapping[str, int], now: float | None = None) -> dict[str, int]:
    """Forget and prune in one repository; return {"kept", "removed"}, numbers of snapshots.

    :raises RetentionError: as `plan`
    :raises ResticError: restic failed
    """
    restic.unlock(repository)
    before = restic.snapshots(repository)
    calls = plan(before, keep, time.time() if now is None else now, restic.typed(repository))
    for arguments in calls:
        restic.run(repository, arguments)
    after = len(restic.snapshots(repository)) if calls else len(before)
    if calls:
        restic.run(repository, ["prune"])  # also what an interrupted run has left
    return {"kept": after, "removed": len(before) - after}


def forget_all(folder: str = restic.FOLDER, record: str = RECORD, program: str = "restic") -> dict[str, dict[str, Any]]:
    """Forget and prune in the repositories of all nodes; a failure of one does not stop the others.

    :param folder: /etc/rpiomega/backup of the master
    :param record: file for the outcome: {"version": 1, "ended": epoch, "nodes": what is returned}
    :return: {node: {"ok", "kept", "removed", "at"}} or {node: {"ok": False, "kind", "cause", "hint", "at"}}; at: when
        it last went well, seconds since the epoch, 0: never
    :raises ResticError: bad_request: this node does not maintain the repositories
    """
    keep = repositories.settings(folder)["keep"]
    before = _record(record).get("nodes") or {}
    done: dict[str, dict[str, Any]] = {}
    os.makedirs(os.path.dirname(record), mode=0o700, exist_ok=True)
    nodes = repositories.known(folder, program)
    # The oldest first, and each noted at once: whatever ends a run, the next one begins with those that are left.
    for name in sorted(nodes, key=lambda one: (before.get(one, {}).get("at", 0), one)):
        found: dict[str, Any]
        try:
            found = {"ok": True, **forget(nodes[name], keep)}
        except (ResticError, RetentionError) as error:
            found = {"ok": False, "kind": error.kind, "cause": error.cause, "hint": error.hint}
        now = int(time.time())
        done[name] = {**found, "at": now if found["ok"] else before.get(name, {}).get("at", 0)}
        noted = {one: done.get(one) or before[one] for one in nodes if one in done or one in before}
        text = json.dumps({"version": 1, "ended": now, "nodes": noted})
        files.write(record, text + "\n", 0o600)
    return done


def _record(path: str) -> dict[str, Any]:
    try:
        return dict(json.loads(files.read(path) or "{}"))
    except (ValueError, TypeError):
        return {}
