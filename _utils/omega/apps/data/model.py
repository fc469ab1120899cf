"""The types that the plans and the app's node share."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Optional

from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.system import rfc3339, units
from omega.system.errors import Failure
from omega.system.schema import Matches, Name, Timestamp
from omega.system.service_data import within

# The kinds of checkpoints.
POOL = "pool"
BACKUP = "backup"
COPY = "copy"
ASIDE = "aside"
PLACES = {
    POOL: "a snapshot in the pool",
    BACKUP: "the node's backups",
    COPY: "a copy on the node",
    ASIDE: "another folder of the same disk",
}
Kind = Annotated[str, Matches("(pool|backup|copy|aside)?")]

# Why a checkpoint exists.
UPDATE = "before-update"
ROLLBACK = "before-rollback"
RESTORE = "before-restore"
FAILED = "failed"
MOVED = "moved"
IMPORTED = "imported"
DISPLACED = "displaced"
INCOMING = "incoming"
FAILOVER = "failover"
REPLACED = "replaced"
DUMP = "dump"
CONTENTS = {
    UPDATE: "the data from before an update",
    ROLLBACK: "the data from before a rollback",
    RESTORE: "the data from before a restore",
    FAILED: "what a failed version wrote",
    MOVED: "the data from before a move",
    IMPORTED: "the app's data from an earlier or undone import",
    DISPLACED: "files that earlier data has displaced",
    INCOMING: "the copy for an unfinished restore or move",
    FAILOVER: "writes that a failover or a restore has left behind",
    REPLACED: "a file or a stack's data from before a restore",
    DUMP: "a database's dump from before a restore",
}
Reason = Annotated[str, Matches("|".join(CONTENTS))]

NODE = "_node"  # in place of an app, for what belongs to none. No app can have this name
LIFETIME = 14 * 86400  # seconds


@dataclass(frozen=True)
class Checkpoint:
    """
    The saved data of an app, or of the NODE.

    :param version: the ID of the `AppVersion` that wrote the data; "" for loose files, on which no version can start
    :param created: the Unix time of the data
    :param trees: named without links. None spans two file systems
    :param location: where the owner finds the files; "" for a draft, whose data is incomplete
    :param release: the `HistoryEntry.time` of the release that has saved it
    :param snapshot: restic's ID, for the kind BACKUP, unless it `is_pending`
    :param mount_points: those above the `trees` when they were saved
    :param folders: {path of a tree: the directory that has it under its full path}, for the kinds COPY and ASIDE
    :param counts: {path of a tree: the number of its files}, for DISPLACED and REPLACED
    :param origin: the node that the data is from, for INCOMING
    """

    app: Name
    id: Annotated[str, Matches("[0-9]{1,12}")]
    kind: Kind
    version: str
    created: Timestamp
    trees: list[Tree] = field(default_factory=list)
    location: str = ""
    reason: Reason = UPDATE
    release: float = 0.0
    snapshot: str = ""
    mount_points: list[str] = field(default_factory=list)
    folders: dict[str, str] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    origin: Name = ""

    @property
    def name(self) -> str:
        """Its name in `rpiomega kept`."""
        return f"{self.reason}-{self.id}"

    @property
    def record(self) -> str:
        """The file with these fields, on its node."""
        return f"{naming.kept_of(self.app)}/{self.id}.json"

    @property
    def is_pending(self) -> bool:
        """Whether it belongs in the backups, but is still a shadow copy on its node."""
        return self.kind == BACKUP and bool(self.location) and not self.snapshot

    @property
    def expires(self) -> Optional[float]:
        """The Unix time at which its node deletes it; None if it may have the only copy of a write."""
        if self.reason == INCOMING:  # the backup, or the node of the move, has it too
            return int(self.id) + LIFETIME
        # The app went on with this data. Without a `release`, as in the first format, it may precede a rollback.
        if self.reason == UPDATE and self.release:
            return self.created + LIFETIME
        return None

    @property
    def contents(self) -> str:
        """What it has, such as "312 files in /srv/photos"."""
        counts = [f"{units.count(number, 'file')} in {path}" for path, number in self.counts.items()]
        return ", ".join(counts) or CONTENTS[self.reason]

    def place_of(self, path: str) -> str:
        """Return where the `folders` have a path of the `trees`."""
        root = max((root for root in self.folders if within(path, root)), key=len)
        return self.folders[root] + path

    def places(self, trees: list[Tree]) -> dict[str, str]:
        """Return the `place_of` each tree by its path. Raise Failure if a node's answer lacks one."""
        if any(tree.path not in self.folders for tree in trees):
            raise Failure(f"the node has no place for the data of {self.app}", "rpiomega doctor")
        return {tree.path: self.place_of(tree.path) for tree in trees}

    def describe(self) -> str:
        """Return a phrase that follows the word "kept"."""
        until = f" until {rfc3339.local(self.expires)}" if self.expires else ""
        return f"{self.contents} as {self.name}{until}, in {self.location}"


@dataclass(frozen=True)
class DataPlan:
    """
    What a release would do with an app's data.

    :param kind: of the checkpoint; "" if there is nothing to save, or a `problem`
    :param trees: what it saves, and all that it may replace
    :param untouched: {path that the app can write, but that is not its own: the reason}
    :param unsaved: {path or volume of the app's own data that `trees` lacks: the reason}
    :param libraries: those to which a backup adds the files that they lack
    """

    kind: Kind = ""
    problem: str = ""
    trees: list[Tree] = field(default_factory=list)
    untouched: dict[str, str] = field(default_factory=dict)
    unsaved: dict[str, str] = field(default_factory=dict)
    libraries: list[Tree] = field(default_factory=list)

    def notes(self) -> list[str]:
        """Return a line for the owner about each of `untouched`."""
        return [f"note: {path} stays as it is: {reason}" for path, reason in self.untouched.items()]
