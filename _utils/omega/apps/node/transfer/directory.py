"""
A directory of an app during a move: its state, and the functions that install a copy and retire the original.

The copy is written to a staging directory beside the target, then renamed. An origin file names the source node: until
the app runs here, the directory on that node is the valid one.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
from dataclasses import dataclass, field
from typing import IO, Optional

from omega.apps import naming
from omega.apps.node.transfer import tree
from omega.core import files, mounts
from omega.core.errors import Failure

LOCK_TIMEOUT = 10  # seconds


@dataclass(frozen=True)
class DirectoryState:
    """
    A directory on one node. Sizes are in bytes.

    :param free: the free space of its file system
    :param is_file: the path exists, but is no directory
    :param staged: the size of an unfinished copy
    :param copied_from: the source node, if the data is a copy whose move is unfinished
    :param modified: that copy has been written to
    :param mount_points: the directory itself and those below it, which a move can neither rename nor delete
    """

    free: int
    is_file: bool = False
    has_data: bool = False
    size: int = 0
    staged: int = 0
    copied_from: str = ""
    modified: bool = False
    mount_points: list[str] = field(default_factory=list)


def read_state(path: str) -> DirectoryState:
    """Return the state of a directory, which need not exist."""
    path = os.path.realpath(path)
    free = files.free_bytes(path)
    staged, _ = _usage(_staging_directory(path))
    if not os.path.isdir(path):
        return DirectoryState(free, is_file=os.path.exists(path), staged=staged)

    size, last_change = _usage(path)
    origin = json.loads(files.read(_origin_file(path)) or "{}")
    is_copy = origin.get("inode") == os.stat(path).st_ino
    return DirectoryState(
        free,
        has_data=bool(os.listdir(path)),
        size=size,
        staged=staged,
        copied_from=origin["source"] if is_copy else "",
        modified=is_copy and last_change > os.stat(_origin_file(path)).st_mtime_ns,
        mount_points=mounts.inside(path),
    )


def list_changes(path: str, since: Optional[int], final: bool) -> tree.Changes:
    """Return `tree.changes` of a directory. `final`: the app is stopped."""
    return tree.changes(os.path.realpath(path), since, sync=not final)


def checksum_original(path: str, changed: list[str]) -> tree.Checksum:
    """Return `tree.checksum` of a directory."""
    return tree.checksum(os.path.realpath(path), set(changed))


def checksum_copy(path: str, changed: list[str]) -> tree.Checksum:
    """Return `tree.checksum` of the staged copy, as it is stored on the disk."""
    tree.drop_cache(_staging_directory(path), set(changed))
    return tree.checksum(_staging_directory(path), set(changed))


def prepare(path: str) -> tuple[str, IO[str]]:
    """
    Prepare for a copy; return the staging directory, and a locked file that the caller keeps open.

    The files of an interrupted copy are reused. A process that still holds the lock belongs to a caller that has
    disappeared, and is killed.

    :raises Failure: the directory has other data, or a mount point
    """
    path = os.path.realpath(path)
    staging = _staging_directory(path)
    mounts.require_none_inside(path)
    mounts.require_none_inside(staging)
    os.makedirs(staging, mode=0o700, exist_ok=True)
    lock = open(f"{_work_directory(path)}/lock", "w", encoding="ascii")  # noqa: SIM115 - the caller closes it
    if holder := files.holder(lock.name):
        with contextlib.suppress(ProcessLookupError):
            os.kill(holder, signal.SIGKILL)
    files.lock(lock, LOCK_TIMEOUT)

    os.makedirs(path, exist_ok=True)
    if os.listdir(path):
        state = read_state(path)
        if not state.copied_from or state.modified:
            raise _other_data(path)
        files.remove_tree(staging)
        os.rename(path, staging)
        os.mkdir(path, 0o755)
        files.sync_folder(os.path.dirname(path))
    files.remove(_origin_file(path))
    return staging, lock


def install(path: str, source: str) -> None:
    """Rename the staged copy from the node `source` to `path`. Raise Failure if that directory has data."""
    path = os.path.realpath(path)
    if os.listdir(path):
        raise _other_data(path)
    os.rename(_staging_directory(path), path)
    files.sync_folder(os.path.dirname(path))
    origin = {"source": source, "inode": os.stat(path).st_ino}
    files.write(_origin_file(path), json.dumps(origin), 0o600)


def finalize(path: str) -> None:
    """Remove the record that a directory is a copy: from now on it is the valid one."""
    with contextlib.suppress(OSError):
        files.remove_tree(_work_directory(path))


def retire(path: str) -> str:
    """Rename a directory to PATH.moved, and return its new path; "" if it does not exist. Raise Failure."""
    path = os.path.realpath(path)
    if not os.path.exists(path):
        return ""
    mounts.require_none_inside(path)
    new_path = files.free_name(f"{path}.moved")
    os.rename(path, new_path)
    return new_path


def retire_copy(path: str) -> None:
    """Undo `install`, and keep what the app has written since. Leave any other data alone."""
    if read_state(path).copied_from:
        retire(path)
        finalize(path)


def _other_data(path: str) -> Failure:
    return Failure(f"{path} already has data", "rename or remove it first")


def _work_directory(path: str) -> str:
    return naming.move_directory_of(os.path.realpath(path))


def _staging_directory(path: str) -> str:
    return f"{_work_directory(path)}/data"


def _origin_file(path: str) -> str:
    return f"{_work_directory(path)}/origin"


def _usage(directory: str) -> tuple[int, int]:
    """Return (allocated bytes, newest ctime in nanoseconds) of a directory tree; zeros if it does not exist."""
    size = 0
    last_change = 0
    if os.path.isdir(directory):
        for _, status in tree.walk(directory):
            size += status.st_blocks * 512
            last_change = max(last_change, status.st_ctime_ns)
    return size, last_change
