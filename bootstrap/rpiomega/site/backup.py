"""The `backup` section of the site file."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import (
    BackupBucket,
    BackupMode,
    Folder,
    Name,
    Pattern,
    ResticVersion,
    SavedPath,
    Section,
    Sha256,
    TimeOfDay,
    Url,
    VolumeName,
)


class Keep(Section):
    """Snapshot retention. restic counts back from the newest snapshot of a group, not from today."""

    daily: int = Field(7, ge=1, le=3650, description="Number of days with one snapshot each.")
    weekly: int = Field(4, ge=0, le=520, description="Number of weeks with one snapshot each.")
    monthly: int = Field(6, ge=0, le=120, description="Number of months with one snapshot each.")


class DrillSchedule(Section):
    """Restore tests: the newest snapshots are restored to a scratch directory and verified."""

    every: Literal["weekly", "monthly", "off"] = Field("weekly", description='Schedule; `"off"`: only on demand.')


class Restic(Section):
    """The upstream restic binary, which is installed if the distribution's package is older than 0.17."""

    version: ResticVersion = Field("0.20.0", description="Version of the upstream binary.")
    sha256: dict[Literal["amd64", "arm64", "arm"], Sha256] = Field(
        {},
        description="SHA-256 of the upstream `.bz2` file for each architecture; required for a non-default `version`.",
    )
    mirror: Url = Field(
        "",
        description="Base URL of `vVERSION/restic_VERSION_linux_ARCHITECTURE.bz2`; empty: restic's GitHub releases.",
    )


class NodeBackup(Section):
    """Backup settings of one node."""

    paths: list[SavedPath] = Field([], description="Directories to back up in addition to `backup.paths`.")


class Backup(Section):
    """Encrypted backups to a disk at home, a Backblaze B2 bucket or both, with one restic repository per node."""

    disk: Folder = Field("", description="Directory on a mounted disk or NAS share, such as `/mnt/usb`; empty: none.")
    node: Name = Field("", description="Node at home on which `disk` is mounted; unset: the master.")
    bucket: BackupBucket = Field(
        "", description="Bucket for a copy away from home, which `rpiomega backup init` creates; empty: none."
    )
    schedule: TimeOfDay = Field("00:30", description="Daily start in the node's time zone, delayed by up to an hour.")
    keep: Keep = Keep()
    paths: list[SavedPath] = Field(
        [],
        description="Directories to back up on every node, in addition to `/home`, `/etc`, volumes and writable bind "
        "mounts.",
    )
    exclude: list[Pattern] = Field([], description="restic exclude patterns for the directories.")
    volumes: dict[VolumeName, BackupMode] = Field(
        {},
        description="Backup mode per volume name or bind mount path: `hot` (copy while in use), `pause` (pause its "
        "containers; the default), `dump` (run the service's dump command) "
        'or `"no"`. Overrides the label `rpiomega.backup`.',
    )
    immutable: int = Field(
        0,
        ge=0,
        le=3000,
        description="Days for which not even the account owner can delete an upload; 0: the owner can, the cluster's "
        "keys cannot.",
    )
    hidden_days: int = Field(
        30,
        ge=1,
        le=3650,
        description="Days for which the bucket retains pruned, hidden or overwritten files, and the disk "
        "all snapshots, to survive an attack.",
    )
    max_age: int = Field(
        36, ge=26, le=8760, description="Hours without a new snapshot after which a backup is overdue."
    )
    upload: int = Field(0, ge=0, le=10_000_000, description="Upload limit to the bucket in KiB/s; 0: unlimited.")
    drill: DrillSchedule = DrillSchedule()
    ping: Url = Field(
        "",
        description="Health check URL, requested after each backup (`/start` before, `/fail` on failure); empty: none.",
    )
    restic: Restic = Restic()

    @property
    def enabled(self) -> bool:
        """Return whether there is a backup target: a disk, a bucket or both."""
        return bool(self.disk or self.bucket)
