"""The backup plan of a node: the groups to save, the skipped items and the items that cannot be saved."""

from __future__ import annotations

import os
from dataclasses import dataclass, field

from omega.apps.model import naming
from omega.backup.facts import BackupContainer, BackupFacts, Volume, paths_below, unsupported_reason
from omega.backup.settings import BackupSettings
from omega.repository import manifest
from omega.repository.restic import escape_pattern
from omega.system import layout
from omega.system.service_data import RUNTIME_MOUNT_TREES, is_share, within

# Backed up on the master as the group `salt`.
MASTER_PATHS = ("/etc/salt", "/var/lib/salt", layout.SECRETS, "/srv/rpiomega")
# The repository's own credentials, caches and temporary dumps.
ALWAYS_EXCLUDED = (layout.BACKUP_CONFIG, "/var/cache/rpiomega", layout.BACKUP_STATE)
# Never service data, even if a container mounts them: restored on another board, they could lock the owner out.
NODE_PATHS = (
    *ALWAYS_EXCLUDED,
    "/etc/ssh",
    "/etc/salt",
    "/etc/rpiomega",
    "/var/lib/salt",
    "/opt/rpiomega",
    "/opt/saltstack",
)
# The operating system runs or obeys files in these trees, except in _DATA_TREES.
_SYSTEM_TREES = (
    *("/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/proc"),
    *("/root", "/run", "/sbin", "/snap", "/sys", "/usr", "/var"),
)
_DATA_TREES = ("/var/www", "/var/tmp", *RUNTIME_MOUNT_TREES)
# Not backed up: a restore's downloads, and the copies that earlier releases have left inside a mount point.
STAGING = ".rpiomega-restoring"
KEPT = ".before-restore-"


@dataclass(frozen=True)
class BackupGroup:
    """The content of one snapshot: the data that is saved while the same containers are paused."""

    name: str
    mode: str  # hot, pause, dump
    paths: tuple[str, ...] = ()
    volumes: tuple[Volume, ...] = ()
    exclude: tuple[str, ...] = ()
    containers: tuple[BackupContainer, ...] = ()  # the containers that use the volumes
    dump: str = ""  # dump command
    warnings: tuple[str, ...] = ()  # reported to the user; the group is still saved
    is_library: bool = False  # its files are named by a database of an earlier group


@dataclass(frozen=True)
class SkippedItem:
    """An item that is not backed up. A `hint` makes it a finding: the user did not opt out of backing it up."""

    name: str
    why: str
    hint: str = ""


@dataclass(frozen=True)
class FailedItem:
    """An item that should be backed up but cannot be."""

    name: str
    mode: str
    message: str
    hint: str = ""


@dataclass(frozen=True)
class BackupPlan:
    """The groups to save, the skipped items and the items that cannot be saved."""

    groups: tuple[BackupGroup, ...] = ()
    skipped: tuple[SkippedItem, ...] = ()
    failed: tuple[FailedItem, ...] = ()
    binds: dict[str, str] = field(default_factory=dict)  # {bind mount: mount point of its disk}, kept for the next run


@dataclass
class PlanDraft:
    """The input of the planning, and the BackupPlan so far."""

    facts: BackupFacts
    settings: BackupSettings
    binds: dict[str, str]
    groups: list[BackupGroup] = field(default_factory=list)
    skipped: list[SkippedItem] = field(default_factory=list)
    failed: list[FailedItem] = field(default_factory=list)
    separate: list[str] = field(default_factory=list)  # paths of volume groups, which the group `files` excludes
    opted_out: list[str] = field(default_factory=list)  # excluded bind mounts, and the backup disk's repositories

    def kept_data(self, folder: str) -> list[str]:
        """Return the patterns for what `rpiomega kept` may have below a backed-up directory."""
        patterns = []
        tops = [*self.facts.mounts, *(claim.path for claim in self.facts.claims)]
        if any(within(top, folder) for top in tops):
            patterns.append(layout.KEPT_ON_DISK)  # at any depth, since each btrfs subvolume has its own
        if within(self.facts.app_data, folder):
            patterns.append(f"{escape_pattern(self.facts.app_data)}/{os.path.basename(naming.kept_of('*'))}")
        return patterns

    def skip_foreign_mounts(self, folder: str, separate: list[str]) -> list[str]:
        """Record the remote and virtual mount points below a backed-up directory as skipped, and return them.

        :param separate: paths below the directory that are already excluded
        """
        points = []
        mounts = self.facts.mounts
        excluded = manifest.exclude_matcher(self.settings.exclude)
        for point in paths_below(folder, mounts):
            reason = unsupported_reason(mounts[point])
            if reason and not any(within(point, path) for path in (self.facts.docker_root, *separate)):
                unexpected = is_share(mounts[point]) and not excluded(point)
                self.skipped.append(
                    SkippedItem(point, reason, f"add {point} to `backup.exclude`" if unexpected else "")
                )
                points.append(point)
        return points


def is_system_location(path: str) -> bool:
    """Return whether data at this path is restored only if the owner names the path."""
    in_system = path == "/" or any(within(path, tree) for tree in _SYSTEM_TREES)
    return in_system and not any(within(path, tree) for tree in _DATA_TREES)


def mount_hint(point: str) -> str:
    """Return the hint for a disk that is not mounted."""
    return f"run `mount {point}` and check `dmesg`"
