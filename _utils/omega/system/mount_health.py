"""Probe a mounted disk or share, without waking a disk that sleeps, and without hanging on a share that does."""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import threading
import time
from collections.abc import Callable, Hashable
from concurrent import futures
from pathlib import Path
from typing import Any, TypeVar

from omega.system import mounts

ABSENT = "absent"
UNPLUGGED = "unplugged"
HANGING = "hanging"
FAILING = "failing"
STALE = "stale"
READ_ONLY = "read_only"
DAMAGED = "damaged"

TIMEOUT = 20.0  # seconds; a NAS may have to spin up
SYS = Path("/sys")
Result = TypeVar("Result")
_calls: dict[Hashable, tuple[float, futures.Future[Any]]] = {}  # the start and the result of the last call of each key


def call_with_timeout(key: Hashable, function: Callable[[], Result], timeout: float) -> Result | None:
    """
    Return the result of a function that may block in the kernel, or raise its error. None: it has timed out.

    :param key: while a call with this key hangs, later ones share its thread and its start time
    :param timeout: seconds
    """

    def work(future: futures.Future[Result]) -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - raised in the caller's thread
            future.set_exception(error)

    call = _calls.get(key)
    if call is None or call[1].done():
        call = (time.monotonic(), futures.Future())
        _calls[key] = call
        # The thread of an executor would keep the process from exiting.
        threading.Thread(target=work, args=[call[1]], daemon=True).start()
    started, result = call
    futures.wait([result], max(0.0, started + timeout - time.monotonic()))
    return result.result() if result.done() else None


def probe(point: str, timeout: float) -> str:
    """Return ABSENT, UNPLUGGED, HANGING (for `timeout` seconds), FAILING, STALE or READ_ONLY; "" if it is healthy."""
    if point not in mounts.known("1"):  # an app's supervisor has its own mount namespace
        return ABSENT
    try:
        state = call_with_timeout((point, mounts.device_number(point)), lambda: _examine(point), timeout)
    except PermissionError:  # a share may admit only the app's user
        state = ""
    except OSError as error:
        state = STALE if error.errno in (errno.ESTALE, errno.ENOTCONN) else FAILING
    if mounts.known("1").get(point, "autofs") == "autofs":
        return ABSENT
    return HANGING if state is None else state


def _examine(point: str) -> str:
    os.statvfs(point)  # triggers an automount; unlike stat, it always asks the server of a share
    if is_unplugged(point):
        return UNPLUGGED
    if _is_shut_down(point):
        return FAILING
    return READ_ONLY if mounts.is_read_only(point) else ""


def _is_shut_down(point: str) -> bool:
    """Before Linux 6.15, ext4 does not show a shutdown among its options (fs/ext4/xattr.c, ext4_xattr_get)."""
    try:
        if _ext4_directory(point).exists():
            os.getxattr(point, "user.rpiomega")
    except OSError as error:
        return error.errno == errno.EIO
    return False


def block_device(path: str) -> Path:
    """Return the directory in /sys of a path's block device. It does not exist for a NAS or btrfs, whose major is 0."""
    number = os.stat(path).st_dev
    return (SYS / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve()


def _ext4_directory(path: str) -> Path:
    return SYS / "fs/ext4" / block_device(path).name


def is_unplugged(path: str) -> bool:
    """Return whether the mount of a path has outlived its device."""
    return os.major(os.stat(path).st_dev) != 0 and not block_device(path).exists()


def is_damaged(path: str) -> bool:
    """Return whether ext4 has found errors in the file system of a path since the last fsck."""
    count = _ext4_directory(path) / "errors_count"
    return count.exists() and int(count.read_text()) > 0


class DeviceProbe:
    """Reads a block of a disk, because a file system learns of a dead device only when it writes its journal."""

    def __init__(self, point: str) -> None:
        self._point = point
        self._counters = ""  # of the device's requests, after the last successful probe

    def probe(self, timeout: float) -> str:
        """Return HANGING (for `timeout` seconds), FAILING, DAMAGED or "". Leaves a disk alone that nobody has used."""
        try:
            state = call_with_timeout((self, mounts.device_number(self._point)), self._examine, timeout)
        except OSError as error:
            return FAILING if error.errno in (errno.EIO, errno.ENXIO, errno.ENOMEDIUM) else ""
        return HANGING if state is None else state

    def _examine(self) -> str:
        device = block_device(self._point)
        counters = device / "stat"
        was_used = self._counters not in ("", counters.read_text())
        if was_used and not read_uncached(f"/dev/{device.name}"):
            return FAILING
        self._counters = counters.read_text()
        return DAMAGED if is_damaged(self._point) else ""


def read_uncached(path: str, offset: int = 0) -> int:
    """Read a page of a file or device past the page cache (open(2), O_DIRECT). Return its length; raise OSError."""
    with contextlib.ExitStack() as stack:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECT | os.O_NOATIME)
        stack.callback(os.close, descriptor)
        aligned_buffer = stack.enter_context(mmap.mmap(-1, mmap.PAGESIZE))
        return os.preadv(descriptor, [aligned_buffer], offset)
