"""The health of the backup disk, for `status` and the metrics.

The probe reads only what the kernel has in memory, so a sleeping disk stays asleep. A fault that only a write reveals
is reported by the next backup: see `omega.repository.backup_state.missed_disk`.
"""

from __future__ import annotations

import os
import shutil
import socket
import urllib.parse
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from omega.repository import backup_disk
from omega.repository.errors import DISK_HINTS, ResticError
from omega.system import mount_health, mounts

MIN_FREE_BYTES = 50_000_000  # a few of restic's packs
MAX_RESERVE = 5_000_000_000  # bytes for the next backups; on a small disk, a tenth of it
TCP_TABLES = Path("/proc/net")
_TCP_LISTEN = "0A"  # the kernel's include/net/tcp_states.h


@dataclass(frozen=True)
class DiskHealth:
    """The result of `probe`.

    :param fault: why the disk takes no backups: absent, hanging, read_only, errors, full or not_served; "" if it does
    :param free: bytes; like `size`, 0 if unknown
    :param shared: the paths with data that are on the same device as the backups
    """

    fault: str = ""
    free: int = 0
    size: int = 0
    shared: list[str] = field(default_factory=list)


def probe(disk: str, data_paths: Sequence[str] = ()) -> DiskHealth:
    """Return the health of the disk at a path, within `mount_health.TIMEOUT`; at once while an earlier probe hangs.

    :param data_paths: the candidates for `DiskHealth.shared`
    """
    try:
        health = mount_health.call_with_timeout(disk, lambda: _examine(disk, data_paths), mount_health.TIMEOUT)
    except OSError:
        return DiskHealth("errors")
    return health or DiskHealth("hanging")


def spare_space(url: str) -> int:
    """On any node: return the bytes that the disk of a repository can spare for other data than backups.

    :raises ResticError: unreachable
    """
    host = urllib.parse.urlsplit(url.removeprefix("rest:")).hostname
    try:
        with socket.create_connection((host, backup_disk.SPACE_PORT), mount_health.TIMEOUT) as connection:
            free, size = map(int, connection.recv(64).split())
    except (OSError, ValueError) as error:
        cause = f"{host} does not tell the free space of the backup disk ({error})"
        raise ResticError("unreachable", cause, DISK_HINTS["unreachable"]) from None
    return max(0, free - MIN_FREE_BYTES - min(size // 10, MAX_RESERVE))


def _examine(disk: str, data_paths: Sequence[str]) -> DiskHealth:
    if backup_disk.mount_problem(disk) or mount_health.is_unplugged(disk):
        return DiskHealth("absent")
    usage = shutil.disk_usage(disk)
    shared = [path for path in data_paths if os.path.exists(path) and _drive(path) == _drive(disk)]
    return DiskHealth(_fault(disk, usage.free), usage.free, usage.total, shared)


def _fault(disk: str, free: int) -> str:
    if mounts.is_read_only(disk):
        return "read_only"
    if mount_health.is_damaged(disk):
        return "errors"
    if free < MIN_FREE_BYTES:
        return "full"
    return "" if _is_listening(backup_disk.PORT) else "not_served"


def _drive(path: str) -> Path:
    device = mount_health.block_device(path)
    return device.parent if (device / "partition").exists() else device


def _is_listening(port: int) -> bool:
    """Read the kernel's tables: the server would log each connection that ends without a TLS handshake."""
    rows = [line.split() for table in TCP_TABLES.glob("tcp*") for line in table.read_text().splitlines()]
    return any(row[1].endswith(f":{port:04X}") and row[3] == _TCP_LISTEN for row in rows)
