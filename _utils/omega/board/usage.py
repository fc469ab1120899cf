"""Reads a board's current temperature, load and memory. File formats: proc(5)."""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass
from typing import Optional

from omega.agent.board import Board
from omega.system import events, files
from omega.system.errors import Failure

CGROUPS = "/sys/fs/cgroup"
TEMPERATURES = "/sys/class/thermal/thermal_zone*/temp"


@dataclass(frozen=True)
class Usage:
    """A board's current measurements. None stands for a value that the board cannot measure.

    :param celsius: of the hottest sensor
    :param load: the load average over one minute
    :param memory_total: bytes, like `memory_available`, `swap_total` and `swap_free`
    :param uptime: seconds since boot
    """

    celsius: Optional[float] = None
    load: Optional[float] = None
    cores: Optional[int] = None
    memory_total: Optional[int] = None
    memory_available: Optional[int] = None
    uptime: Optional[float] = None
    swap_total: Optional[int] = None
    swap_free: Optional[int] = None


def read(board: Board) -> Usage:
    """Return the current measurements."""
    meminfo = re.findall(r"^(\w+): +(\d+) kB$", board.read("/proc/meminfo") or "", re.MULTILINE)
    memory = {key: int(kibibytes) * 1024 for key, kibibytes in meminfo}
    return Usage(
        celsius=temperature(board),
        load=_first_number(board, "/proc/loadavg"),
        cores=os.cpu_count(),
        memory_total=memory.get("MemTotal"),
        memory_available=memory.get("MemAvailable"),
        uptime=events.uptime(board.path("/proc")),
        swap_total=memory.get("SwapTotal"),
        swap_free=memory.get("SwapFree"),
    )


def temperature(board: Board) -> float | None:
    """Return the temperature of the hottest sensor in degrees Celsius, or None without a sensor."""
    millidegrees = [_first_number(board, path) for path in board.glob(TEMPERATURES)]
    return max((value / 1000 for value in millidegrees if value is not None), default=None)


def container_memory(board: Board, container: str) -> int:
    """Return the `group_memory` of a container."""
    # The paths of Docker's two cgroup drivers: docs.docker.com/engine/containers/runmetrics
    return sum(
        group_memory(board, group) for group in (f"system.slice/docker-{container}.scope", f"docker/{container}")
    )


def group_memory(board: Board, group: str) -> int:
    """Return the proportional set size of a cgroup's processes in bytes, which needs no memory controller."""
    total = 0
    for pid in processes(board, group):
        with contextlib.suppress(Failure):  # the process has just ended
            sizes = re.findall(r"^Pss: +(\d+) kB", board.read(f"/proc/{pid}/smaps_rollup") or "", re.MULTILINE)
            total += sum(map(int, sizes)) * 1024
    return total


def processes(board: Board, group: str) -> list[str]:
    """Return the process IDs of a cgroup, such as ``user.slice``, and of those below it."""
    found = []
    for folder, _, _ in os.walk(board.path(f"{CGROUPS}/{group}")):
        with contextlib.suppress(OSError):  # the cgroup has just ended
            found += (files.read(f"{folder}/cgroup.procs") or "").split()
    return found


def _first_number(board: Board, path: str) -> float | None:
    try:
        return float((board.read(path) or "").partition(" ")[0])
    except (ValueError, Failure):  # the file is missing, or its driver returns an error
        return None


def memory_mb() -> int:
    """Return the size of the memory in MiB."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2**20
