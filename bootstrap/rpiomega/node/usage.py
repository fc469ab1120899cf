"""Reads a board's current temperature, load and memory. File formats: proc(5)."""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass
from typing import Optional

from omega.core import events
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError

TEMPERATURES = "/sys/class/thermal/thermal_zone*/temp"


@dataclass(frozen=True)
class Usage:
    """A board's current measurements. None stands for a value that the board cannot measure.

    :param celsius: of the hottest sensor
    :param load: the load average over one minute
    :param memory_total: bytes, like `memory_available`
    :param uptime: seconds since boot
    """

    celsius: Optional[float] = None
    load: Optional[float] = None
    cores: Optional[int] = None
    memory_total: Optional[int] = None
    memory_available: Optional[int] = None
    uptime: Optional[float] = None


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
    )


def temperature(board: Board) -> float | None:
    """Return the temperature of the hottest sensor in degrees Celsius, or None without a sensor."""
    millidegrees = [_first_number(board, path) for path in board.glob(TEMPERATURES)]
    return max((value / 1000 for value in millidegrees if value is not None), default=None)


def container_memory(board: Board, container: str) -> int:
    """Return the proportional set size of a container's processes in bytes, which needs no memory cgroup."""
    total = 0
    # The paths of Docker's two cgroup drivers: docs.docker.com/engine/containers/runmetrics
    for group in (f"system.slice/docker-{container}.scope", f"docker/{container}"):
        with contextlib.suppress(StepError):  # a process has just ended
            for pid in (board.read(f"/sys/fs/cgroup/{group}/cgroup.procs") or "").split():
                sizes = re.findall(r"^Pss: +(\d+) kB", board.read(f"/proc/{pid}/smaps_rollup") or "", re.MULTILINE)
                total += sum(map(int, sizes)) * 1024
    return total


def _first_number(board: Board, path: str) -> float | None:
    try:
        return float((board.read(path) or "").partition(" ")[0])
    except (ValueError, StepError):  # the file is missing, or its driver returns an error
        return None
