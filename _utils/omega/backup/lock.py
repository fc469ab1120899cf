"""The lock that backups, restores and drills share."""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Iterator

from omega.backup.settings import BackupDirs
from omega.repository.errors import RestoreError
from omega.system import files, job

LOCK_TIMEOUT = 60.0


class Postponed(BaseException):
    """A backup gives way. Like KeyboardInterrupt, this passes all handlers of errors."""


@contextlib.contextmanager
def run_lock(dirs: BackupDirs, timeout: float = LOCK_TIMEOUT, *, is_urgent: bool = True) -> Iterator[None]:
    """Hold the lock that allows only one backup, restore or drill at a time on this node.

    :param timeout: seconds to wait for the lock. The holder of `background_lock` always gets the time to give way
    :param is_urgent: a running backup gives way too, as it does for a restore
    :raises RestoreError: busy
    """
    dirs.create()
    busy = RestoreError("busy", "another backup, restore or drill is running", "see `rpiomega backup status`")
    with open(dirs.lock, "a", encoding="utf-8") as handle:
        with open(f"{dirs.lock}.{'needed' if is_urgent else 'wanted'}", "a", encoding="utf-8") as marker:
            fcntl.flock(marker, fcntl.LOCK_SH)
            if files.locked(dirs.background_lock):
                timeout = max(timeout, LOCK_TIMEOUT)
            elif files.locked(dirs.lock):
                job.progress("waiting for the running backup, drill or restore")
            files.lock(handle, timeout, lambda seen: busy)
        try:
            yield
        finally:
            files.remove(dirs.progress)


@contextlib.contextmanager
def background_lock(dirs: BackupDirs) -> Iterator[bool]:
    """Take the run lock if nobody has or wants it, and yield whether that was so. Leave soon after `is_wanted`."""
    dirs.create()
    with open(dirs.background_lock, "a", encoding="utf-8") as marker, open(dirs.lock, "a", encoding="utf-8") as handle:
        # In this order, either `run_lock` sees the marker, or this function sees that the lock is wanted.
        is_held = files.try_lock(marker) and not is_wanted(dirs) and files.try_lock(handle)
        try:
            yield is_held
        finally:
            if is_held:
                files.remove(dirs.progress)


def is_wanted(dirs: BackupDirs) -> bool:
    """Return whether a process waits in `run_lock`."""
    return files.locked(f"{dirs.lock}.wanted") or is_needed(dirs)


def is_needed(dirs: BackupDirs) -> bool:
    """Return whether a process waits in `run_lock`, and is urgent."""
    return files.locked(f"{dirs.lock}.needed")
