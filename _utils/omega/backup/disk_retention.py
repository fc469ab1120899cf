"""Keeps a node from deleting its history on the backup disk by way of the master's retention.

A node can add snapshots with any date. The policy keeps the last snapshot of each period, so forged ones would displace
the real ones (restic manual, "Security considerations in append-only mode"). The bucket retains pruned files, but the
disk does not. So recent snapshots all stay, and an older date counts only if the master saw the snapshot at the time.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any

from omega.repository import catalog, restic
from omega.repository.errors import ResticError
from omega.repository.restic import Repository
from omega.repository.snapshots import is_transferred, validated
from omega.system import files, formats, limits


@dataclass(frozen=True)
class SeenSnapshots:
    """The IDs of a repository's snapshots at the Unix time of its last retention run."""

    time: float = 0.0
    ids: list[str] = field(default_factory=list)

    def is_plausible(self, snapshot: dict[str, Any], now: float) -> bool:
        """Return whether a snapshot was there at the last run, or is dated since."""
        is_new = self.time - limits.CLOCK_SKEW <= catalog.time_of(snapshot) <= now + limits.CLOCK_SKEW
        return is_new or snapshot["id"] in self.ids


@dataclass(frozen=True)
class DiskRetention:
    """`record`: the file of all SeenSnapshots; `grace_days`: the age below which the policy removes no snapshot."""

    record: str
    grace_days: int

    def restrict(self, repository: Repository, calls: list[list[str]], now: float) -> list[list[str]]:
        """Return the calls of `retention.plan` with IDs in place of each policy, and record the snapshots as seen.

        With a policy, restic would also count the snapshots that a node adds in the meantime.

        :raises ResticError: future: a snapshot with an implausible date would displace others
        """
        policies = [call for call in calls if "--group-by" in call]
        if not policies:
            return calls
        records = formats.SEEN_SNAPSHOTS.loads(files.read(self.record) or "{}", self.record)
        identity = restic.repository_id(repository)  # not the URL: a disk may move, or take turns with another
        seen = SeenSnapshots(**records.get(identity, {}))
        expired = [name for policy in policies for name in self._expired(repository, policy, seen, now)]
        restricted = [call for call in calls if call not in policies]
        if expired:
            restricted.append(["forget", *expired])
        # Only now: the policies have waited for a running backup, whose snapshot has the time of its start.
        ids = [snapshot["id"] for snapshot in restic.snapshots(repository) if seen.is_plausible(snapshot, now)]
        records[identity] = asdict(SeenSnapshots(now, ids))
        files.write(self.record, formats.SEEN_SNAPSHOTS.dumps(records) + "\n", 0o600)
        return restricted

    def _expired(self, repository: Repository, policy: list[str], seen: SeenSnapshots, now: float) -> list[str]:
        expired = []
        for group in restic.run(repository, [*policy, "--dry-run"]):
            # Transferred snapshots are old, but displace none: they have a host of their own.
            kept = [item for item in validated(group.get("keep") or ()) if not is_transferred(item)]
            if forged := [item["id"][:8] for item in kept if not seen.is_plausible(item, now)]:
                cause = f"snapshots with a false date were added to the disk ({len(forged)}): nothing was deleted"
                command = f"{restic.shell_command(repository)} forget {' '.join(forged)}"
                hint = f"the node's clock was wrong, or it is compromised; to remove them, on the master: `{command}`"
                raise ResticError("future", cause, hint)
            expired += validated(group.get("remove") or ())
        return [item["id"] for item in expired if catalog.time_of(item) < now - self.grace_days * 86400]
