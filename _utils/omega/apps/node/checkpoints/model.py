"""The types that the plans, the app's node and `omega.backup.checkpoint` share."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from omega.apps.trees import Tree
from omega.core.schema import Matches, Timestamp

# The kinds of checkpoints.
POOL = "pool"
BACKUP = "backup"
COPY = "copy"
PLACES = {POOL: "a snapshot in the pool", BACKUP: "the node's backups", COPY: "a copy on the node"}
Kind = Annotated[str, Matches("(pool|backup|copy)?")]
LIFETIME = 14 * 86400  # seconds


@dataclass(frozen=True)
class Checkpoint:
    """
    The saved data of an app.

    :param version: the ID of the `AppVersion` that wrote the data
    :param created: the Unix time of the last pass
    :param location: where the owner finds the files
    :param is_failed: that version has failed, and this is what it left
    :param snapshot: restic's ID, for the kind BACKUP
    :param mount_points: those above and in the `trees` when they were saved
    """

    app: str
    id: Annotated[str, Matches("[0-9]+")]
    kind: Kind
    version: str
    created: Timestamp
    trees: list[Tree] = field(default_factory=list)
    location: str = ""
    is_failed: bool = False
    snapshot: str = ""
    mount_points: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Proposal:
    """
    How a node would save an app's data.

    :param kind: "" if the app has no data, or if there is a `problem`
    :param uncovered: {path or volume that would be neither saved nor returned: the reason}
    """

    kind: Kind = ""
    problem: str = ""
    uncovered: dict[str, str] = field(default_factory=dict)

    def notes(self) -> list[str]:
        """Return a line for the owner about each of `uncovered`."""
        return [f"note: a rollback leaves {path} as it is: {reason}" for path, reason in self.uncovered.items()]
