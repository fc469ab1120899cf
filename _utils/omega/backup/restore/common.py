"""The options, the report and the progress that all kinds of restore share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.apps.data.model import Checkpoint
from omega.backup.progress import Progress
from omega.backup.settings import BackupDirs


@dataclass(frozen=True)
class RestoreOptions:
    """The options that all kinds of restore share."""

    at: str | float | None = None  # restore the latest backup up to this time; see `catalog.parse_time`
    dry_run: bool = False  # report the actions without performing them
    force: bool = False  # restore data that is in use; does not apply to files
    named: tuple[str, ...] = ()  # the system locations that a volume may be restored to; see `Destinations`
    snapshots: tuple[str, ...] = ()  # for a file: choose only among these IDs; see `history.snapshots`


@dataclass
class RestoreReport:
    """The result of a restore or dry run. `actions` lists the steps in order."""

    what: str
    snapshot: str
    time: float
    target: str
    dry_run: bool
    files: int = 0
    bytes: int = 0
    kept: str = ""  # where the replaced data is
    in_use: list[str] = field(default_factory=list)
    hint: str = ""  # the next step if the restore is refused because of `in_use`
    stopped: list[str] = field(default_factory=list)  # services whose tasks swarm did not restart
    actions: list[str] = field(default_factory=list)
    seconds: float = 0.0

    def add_kept(self, checkpoint: Checkpoint | None, path: str) -> None:
        """Name the checkpoint that has the former data of a path, if there was any."""
        if checkpoint:
            self.kept = checkpoint.place_of(path)
            self.actions.append(f"kept {checkpoint.describe()}")

    def as_dict(self) -> dict[str, Any]:
        """Return the report as JSON-serializable data."""
        return asdict(self)


def progress_callback(dirs: BackupDirs, group: str, total: int) -> Callable[[dict[str, Any]], None]:
    """Start reporting the progress of a restore of `total` bytes. Return the callback for restic's status messages."""
    progress = Progress(dirs.progress)
    progress.at("restore", group, total)
    return progress.event
