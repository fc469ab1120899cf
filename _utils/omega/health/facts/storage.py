"""Facts about free space, read-only file systems and fsync latency."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Optional

from omega.agent.board import Board
from omega.apps.data import kept
from omega.system import layout, limits, mount_health, mounts
from omega.system.errors import Failure

FOLDERS = ("/", "/etc", "/var", layout.DEFAULT_DOCKER_ROOT, layout.DEFAULT_CONTAINERD_ROOT, "/boot", "/boot/firmware")
BLOCK = b"\0" * 4096
WRITES = 24
TIMEOUT = 3.0


@dataclass(frozen=True)
class FileSystem:
    """
    A file system's space.

    :param inodes: the free inodes in percent; None for FAT and btrfs, which do not count them
    :param is_system: the system or Docker is on it; otherwise it has only the owner's data
    :param kept: as from `omega.apps.data.kept.names_on`
    """

    free_mb: int
    total_mb: int
    inodes: Optional[int]
    read_only: bool
    is_system: bool = True
    kept: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class WriteLatency:
    """The duration of small synchronous writes, or the `error` that prevented them."""

    median_ms: float = 0.0
    slowest_ms: float = 0.0
    error: str = ""


def file_systems(board: Board, folders: Sequence[str] = ()) -> dict[str, FileSystem]:
    """Return the file systems by path. A directory with its own read-only mount is listed separately.

    :param folders: paths in addition to FOLDERS, such as Docker's data root
    """
    by_path = {}
    seen = set()
    for folder in (*FOLDERS, *folders):
        path = board.path(folder)
        if not os.path.isdir(path):
            continue
        state = _measure(path)
        key = os.stat(path).st_dev, state.read_only
        if key not in seen:
            seen.add(key)
            by_path[folder] = state
    if board.live:
        by_path |= dict(_data_disks(list(by_path)))
        with contextlib.suppress(OSError, Failure):  # the space matters more; `kept ls` has the error
            by_path = {path: replace(state, kept=kept.names_on(path)) for path, state in by_path.items()}
    return by_path


def _data_disks(system_paths: list[str]) -> Iterator[tuple[str, FileSystem]]:
    """Yield the other file systems that the alert DiskFull watches. `status` reports one that fails with its apps."""
    table = mounts.table()
    points = [mounts.mount_point(os.path.realpath(path), table) for path in system_paths]
    seen = {table[point].device for point in (*points, layout.POOL) if point in table}
    for point, mount in sorted(table.items()):
        if not is_watched(mount) or mount.device in seen:
            continue
        seen.add(mount.device)
        with contextlib.suppress(OSError):
            state = mount_health.call_with_timeout((__name__, point), functools.partial(_measure, point), TIMEOUT)
            if state and state.total_mb:
                yield point, replace(state, is_system=False)


def is_watched(mount: mounts.MountedFileSystem) -> bool:
    """Return whether the alert DiskFull watches a mount."""
    is_ignored_kind = re.search(limits.IGNORED_FILE_SYSTEMS, mount.kind)
    return not (is_ignored_kind or re.search(limits.IGNORED_MOUNT_POINTS, mount.point))


def _measure(path: str) -> FileSystem:
    state = os.statvfs(path)
    return FileSystem(
        free_mb=state.f_bavail * state.f_frsize // 1_000_000,
        total_mb=state.f_blocks * state.f_frsize // 1_000_000,
        inodes=round(100 * state.f_favail / state.f_files) if state.f_files else None,
        read_only=mounts.is_read_only(path),
    )


def write_latency(board: Board) -> WriteLatency:
    """Write 4 KiB and fsync, at most WRITES times and TIMEOUT seconds.

    /var/tmp is on the card even if /tmp is in memory. The file has no name, so nothing is left behind.
    """
    durations: list[float] = []  # seconds
    try:
        with tempfile.TemporaryFile(dir=board.path("/var/tmp"), buffering=0) as stream:
            while len(durations) < WRITES and sum(durations) < TIMEOUT:
                began = time.monotonic()
                stream.write(BLOCK)
                os.fsync(stream.fileno())
                durations.append(time.monotonic() - began)
    except OSError as error:
        return WriteLatency(error=error.strerror or str(error))
    return WriteLatency(round(statistics.median(durations) * 1000, 1), round(max(durations) * 1000, 1))
