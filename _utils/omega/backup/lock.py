"""The lock that backups, restores and drills share."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from omega.backup.settings import BackupDirs
from omega.core import files, job
from omega.repository.errors import RestoreError

LOCK_TIMEOUT = 60.0


@contextlib.contextmanager
def run_lock(dirs: BackupDirs, timeout: float = LOCK_TIMEOUT) -> Iterator[None]:
    """Hold the lock that allows only one backup, restore or drill at a time on this node.

    :param timeout: seconds to wait for the lock
    :raises RestoreError: busy
    """
    dirs.create()
    busy = RestoreError("busy", "another backup, restore or drill is running", "see `rpiomega backup status`")
    if files.locked(dirs.lock):
        job.progress("waiting for the running backup, drill or restore")
    with open(dirs.lock, "a", encoding="utf-8") as handle:
        files.lock(handle, timeout, lambda seen: busy)
        try:
            yield
        finally:
            files.remove(dirs.progress)
