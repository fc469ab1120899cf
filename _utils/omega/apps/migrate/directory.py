"""A directory of an app during a move: its state, and its copy in the `staging` directory of `store.open_incoming`."""

from __future__ import annotations

import contextlib
import os
import signal
from dataclasses import dataclass, field
from typing import IO, Optional

from omega.apps.data import aside
from omega.apps.migrate import tree
from omega.apps.model.trees import Tree
from omega.system import files, mounts

LOCK_TIMEOUT = 10  # seconds


@dataclass(frozen=True)
class DirectoryState:
    """
    A directory on one node. Sizes are in bytes.

    :param real: its path without links
    :param free: the free space of its file system
    :param is_file: the path exists, but is no directory
    :param mount_points: the directory itself and those below it, which a move can neither rename nor delete
    :param obstacle: the first `tree.obstacle` to a copy, with its hint; or ""
    """

    real: str
    free: int
    is_file: bool = False
    has_data: bool = False
    size: int = 0
    mount_points: list[str] = field(default_factory=list)
    obstacle: str = ""


def read_state(path: str) -> DirectoryState:
    """Return the state of a directory, which need not exist."""
    path = os.path.realpath(path)
    free = files.free_bytes(path)
    if not os.path.isdir(path):
        return DirectoryState(path, free, is_file=os.path.exists(path))
    size = 0
    obstacle = ""
    for entry, status in tree.walk(path):
        size += status.st_blocks * 512
        if obstacle:
            continue
        if failure := tree.obstacle(path, entry, status, tree.attribute_names(f"{path}/{entry}")):
            obstacle = f"{failure.message}: {failure.hint}"
    has_data = Tree(path).has_files()
    return DirectoryState(path, free, has_data=has_data, size=size, mount_points=mounts.inside(path), obstacle=obstacle)


def list_changes(path: str, since: Optional[int], copied: Optional[list[str]], excluded: list[str]) -> tree.Changes:
    """Return `tree.changes` of a directory."""
    return tree.changes(os.path.realpath(path), since, set(excluded), copied)


def checksum_original(path: str, changes: tree.Changes, excluded: list[str]) -> tree.Checksum:
    """Return `tree.checksum` of a directory, without what a pass skips."""
    path = os.path.realpath(path)
    return tree.checksum(path, set(changes.files), tree.find_directories(path, changes.skipped).union(excluded))


def checksum_copy(staging: str, changes: tree.Changes) -> tree.Checksum:
    """Return the same of the staged copy, as it is stored on the disk."""
    return tree.checksum(staging, set(changes.files), tree.find_directories(staging, changes.skipped), uncached=True)


def lock_file_of(staging: str) -> str:
    """Return the file that `prepare` locks."""
    return f"{staging}{files.TEMPORARY}.lock"


def prepare(staging: str) -> IO[str]:
    """
    Prepare for a copy, and return a locked file that the caller keeps open. Raise Failure.

    The files of an interrupted copy are reused. A process that still holds the lock belongs to a caller that has
    disappeared, and is killed.
    """
    aside.require_no_link(staging)
    mounts.require_none_inside(staging)
    os.makedirs(staging, mode=0o700, exist_ok=True)
    lock = open(lock_file_of(staging), "w", encoding="ascii")  # noqa: SIM115 - the caller closes it
    if holder := files.holder(lock.name):
        with contextlib.suppress(ProcessLookupError):
            os.kill(holder, signal.SIGKILL)
    files.lock(lock, LOCK_TIMEOUT)
    return lock
