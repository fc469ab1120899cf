"""
The master's list of the nodes that have had an app, which decides whose backups of the app count.

Any node can write a snapshot that looks like the app's, and a former node may still back up an outdated copy. The list
has no secrets, and outlives `rm --volumes`, as the backups do.
"""

from __future__ import annotations

import os
import time
from dataclasses import asdict, dataclass

from omega.system import files, formats, schema
from omega.system.errors import Failure

MANAGERS = "*"  # the node of a replicated app, which fails over without the master
FIRST_SUFFIX = ".stays"  # of the first release's file, which counts until the app moves again


@dataclass(frozen=True)
class Assignment:
    """An app was on `node` from the Unix time `since` until the next assignment."""

    node: str
    since: float = 0.0


@dataclass(frozen=True)
class AppBackup:
    """
    The snapshots of an app from one backup run.

    :param node: the node that made them
    :param repository: that node's name, or NODE.GENERATION for a retired repository
    :param target: ``disk`` or ``bucket``
    :param time: the Unix time of the last snapshot
    :param snapshots: their IDs, with those of the paths that only earlier versions have
    :param size: in bytes
    :param missing: the volumes and paths that only the backup before has, as after a run that failed halfway
    """

    node: str
    repository: str
    target: str
    time: float
    snapshots: list[str]
    size: int
    missing: list[str]


def newest_backup(backups: list[AppBackup], at: float) -> AppBackup | None:
    """Return the last of an app's backups up to a Unix time; 0: the last of all."""
    return next((backup for backup in reversed(backups) if not at or backup.time <= at), None)


def read(path: str) -> list[Assignment]:
    """
    Return the assignments in the file of `record_store.placement_history_path`, oldest first.

    Raise Failure if it is damaged.
    """
    if not os.path.exists(path):
        path = path.removesuffix(".placements") + FIRST_SUFFIX
    text = files.read(path)
    if text is None:
        return []
    try:
        assignments = formats.PLACEMENT_HISTORY.loads(text, path)
        return list(schema.decode(list[Assignment], assignments, "assignments"))
    except ValueError:
        hint = "delete it; `rpiomega restore app --from NODE` still finds a former node's backups"
        raise Failure(f"on the master, {path} is damaged", hint) from None


def add(path: str, node: str, secrets: str) -> None:
    """Record that an app is on a node now. The file gets the owner of the folder `secrets`."""
    assignments = read(path)
    if not assignments:
        assignments.append(Assignment(node))  # its earlier backups count too, for a master that has lost its records
    elif assignments[-1].node != node:
        assignments.append(Assignment(node, time.time()))
    else:
        return
    files.write(path, formats.PLACEMENT_HISTORY.dumps(assignments, default=asdict), 0o600, secrets)


def node_at(assignments: list[Assignment], moment: float) -> str:
    """Return the node of an app at a Unix time; "" if it had none."""
    return next((assignment.node for assignment in reversed(assignments) if assignment.since <= moment), "")
