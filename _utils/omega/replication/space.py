"""
Share the free space of this node's pool between its own apps and the copies that it receives.

Apps have no quotas, because btrfs's quota groups slow down each snapshot's deletion (btrfs-quota(8)). Instead, a
ballast file holds some space back. An upload that is too large fails at the ballast, which is then deleted: the other
apps continue, and the full app has room to delete files.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from omega.apps.run.replicas import ReplicationError
from omega.system import files, layout, limits, process, units

# Shares of the pool:
RESERVE = 0.1  # what copies leave to this node's own apps
OVERDRAFT = 0.02  # by which each copy may grow into the reserve, so that a large app does not block the small ones
BALLAST = 0.05  # the part of the reserve that is in the ballast file

EXHAUSTED = 8e6  # bytes: btrfs refuses writes before the available space is zero
SYNC_TIMEOUT = 20.0  # seconds
FULL_HINT = "delete files of an app or kept snapshots (`rpiomega kept ls`), or increase `replication.size`"
log = logging.getLogger(__name__)

deleted = threading.Event()  # set after a deletion, for `reclaim`
_lock = threading.Lock()
_expected: dict[Budget, int] = {}  # the bytes that each running stream has yet to write


@dataclass(frozen=True)
class Change:
    """The bytes of file content that a snapshot has `added` to its parent, and those `freed` by deleting the parent."""

    added: int = 0
    freed: int = 0

    @property
    def growth(self) -> int:
        """The bytes by which the copy is larger in the end; negative if it is smaller."""
        return self.added - self.freed


def total_bytes() -> int:
    """Return the size of the pool."""
    return shutil.disk_usage(layout.POOL).total


def free_bytes() -> int:
    """Return the free space, including the ballast. btrfs subtracts a write only when it has reached the card."""
    return shutil.disk_usage(layout.POOL).free + _ballast_bytes()


def spare_bytes() -> float:
    """Return the free space without the RESERVE; negative if the reserve is in use."""
    return free_bytes() - RESERVE * total_bytes()


def used() -> float:
    """Return the share of the pool that is not free."""
    return 1 - free_bytes() / total_bytes()


def size_hint(more_bytes: float) -> str:
    """Return a hint with the pool size at which so much more data causes no warning."""
    needed = (total_bytes() - free_bytes() + more_bytes) / limits.POOL_USED_RATIO
    return f"{FULL_HINT} to at least {needed // 2**30 + 1:.0f}G"


def reclaim() -> None:
    """If space is short, let btrfs free what was deleted now. By itself, it takes up to a minute."""
    if not deleted.is_set() or used() < limits.POOL_USED_RATIO:
        return
    deleted.clear()
    _commit()
    process.run(["btrfs", "subvolume", "sync", layout.POOL], SYNC_TIMEOUT)  # waits for the cleaner
    _commit()


class Ballast:
    """The ballast file. It is only allocated, so it costs the card no writes."""

    def __init__(self) -> None:
        self._was_exhausted = False

    def adjust(self) -> None:
        """Delete the file if the pool was exhausted at this call and the last; create it if there is room again."""
        is_exhausted = shutil.disk_usage(layout.POOL).free < EXHAUSTED
        # Not at once: the writer that has filled the pool must get its error first, or it takes this space too.
        if is_exhausted and self._was_exhausted:
            _drop_ballast()
        self._was_exhausted = is_exhausted

        size = int(BALLAST * total_bytes())
        with _lock:
            if _ballast_bytes() < size and used() < limits.POOL_USED_RATIO and not _expected:
                with open(_ballast_path(), "ab") as file:
                    os.posix_fallocate(file.fileno(), 0, size)
                _commit()


class Budget:
    """Decides which streams of one app this node has room for."""

    def __init__(self) -> None:
        self._overdrawn = 0.0  # bytes by which the copy has grown into the reserve

    @contextlib.contextmanager
    def admit(self, change: Change, stream: Iterable[bytes]) -> Iterator[Iterator[bytes]]:
        """
        Set space aside during the block, and yield the stream to store.

        :raises ReplicationError: the change does not fit; from the stream, if this node's apps have taken the space
        """
        with _lock:
            free = max(free_bytes() - sum(_expected.values()), 0)
            floor = self._floor(change, free)
            if free - change.added < floor:
                cause = f"the pool is too full for {units.size(change.added)} of changes"
                raise ReplicationError("pool", cause, size_hint(change.added))
            if free - change.added < _ballast_bytes() + EXHAUSTED:
                _drop_ballast()
            _expected[self] = change.added
        try:
            # With a tolerance, because a `Change` lacks the metadata, and each aborted stream wears the card.
            yield self._watch(stream, floor / 2)
        finally:
            with _lock:
                del _expected[self]
        self._overdrawn = self._overdrawn_after(change, free)

    def _overdrawn_after(self, change: Change, free: int) -> float:
        reserve_in_use = RESERVE * total_bytes() - (free - change.growth)
        return max(min(self._overdrawn + change.growth, reserve_in_use), 0)

    def _floor(self, change: Change, free: int) -> float:
        """Return the bytes that a change must leave free while its parent still exists."""
        reserve = RESERVE * total_bytes()
        overdraft = OVERDRAFT * total_bytes()
        needs_reserve = free - change.added < reserve
        if needs_reserve and change.growth <= 0:  # this is how a full pool heals
            return min(overdraft, free / 2)
        if needs_reserve and self._overdrawn_after(change, free) <= overdraft:
            return overdraft
        return reserve

    def _watch(self, stream: Iterable[bytes], floor: float) -> Iterator[bytes]:
        for block in stream:
            if free_bytes() < floor:
                raise ReplicationError("pool", "the pool is full", FULL_HINT)
            _expected[self] = max(_expected[self] - len(block), 0)
            yield block


def _commit() -> None:
    """Bring `free_bytes` up to date, and wake the kernel's cleaner of deleted subvolumes."""
    process.run(["btrfs", "filesystem", "sync", layout.POOL], SYNC_TIMEOUT)


def _ballast_path() -> str:
    return f"{layout.POOL}/.ballast"


def _ballast_bytes() -> int:
    with contextlib.suppress(FileNotFoundError):
        return os.path.getsize(_ballast_path())
    return 0


def _drop_ballast() -> None:
    if _ballast_bytes():
        log.warning("the pool is nearly full: releasing its last %s", units.size(_ballast_bytes()))
        files.remove(_ballast_path())
        _commit()
