"""The section ``storage``: free space, read-only file systems, the pool and the backups."""

from __future__ import annotations

import contextlib
import functools
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

from omega.agent.board import Board
from omega.apps.data import kept
from omega.apps.run import replicas
from omega.backup import status as backup_status
from omega.health.facts.model import FactsRequest, FileSystem, StorageFacts
from omega.health.facts.swarm import Engine
from omega.system import dockerd, layout, limits, mount_health, mounts
from omega.system.errors import Failure

FOLDERS = ("/", "/etc", "/var", layout.DEFAULT_DOCKER_ROOT, layout.DEFAULT_CONTAINERD_ROOT, "/boot", "/boot/firmware")
TIMEOUT = 3.0  # seconds for a data disk


def read(board: Board, request: FactsRequest, engine: Engine) -> StorageFacts:
    """Return the section."""
    docker_root = (engine.info or {}).get("DockerRootDir") or dockerd.data_root(board.read(layout.DOCKER_CONFIG))
    return StorageFacts(
        file_systems=file_systems(board, [docker_root]),
        pool=replicas.read_status() if board.live else None,
        backup=backup_status.read(board) if request.has_backups else None,
    )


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
