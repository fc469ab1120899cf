"""
Tells a version that is still working from one that hangs, by its disk I/O, its processor time and its log.

Sustained I/O is work. The weaker signs also come from a loop that never ends, so they count only for a limited time.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

PROC = Path("/proc")
SUSTAINED_IO = 50_000  # bytes per second
MIN_LOAD = 0.05  # of one core
HIGH_LOAD = 0.5  # more than an app needs for its daily work
_TIMESTAMP = re.compile(r"\d+[-/:]\d+[-/:]\d+([.,]\d+)?|\d{10,}(\.\d+)?")
_NO_PROGRESS = re.compile(r"(?i)error|fatal|fail|refused|retry|waiting|\b(GET|HEAD|POST|PUT)\b")


@dataclass(frozen=True)
class ContainerUsage:
    """What some processes have used since they started: `cpu` in seconds, `io` in bytes."""

    cpu: float = 0.0
    io: int = 0


def usage_of(pids: Collection[int]) -> ContainerUsage:
    """
    Return the usage of these processes with their descendants, also those that have ended (proc_pid_stat(5)).

    Unlike a container's cgroup, the descendants of its first process do not include its health checks.
    """
    children: dict[int, list[int]] = {}
    usages = {}
    for process in PROC.glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):  # it has ended
            columns = (process / "stat").read_bytes().rpartition(b")")[2].split()
            ticks = sum(map(int, columns[11:15]))  # utime, stime, cutime, cstime
            usages[int(process.name)] = ticks / os.sysconf("SC_CLK_TCK")
            children.setdefault(int(columns[1]), []).append(int(process.name))
    family = [pid for pid in pids if pid in usages]
    for pid in family:
        family.extend(children.pop(pid, []))
    return ContainerUsage(sum(usages[pid] for pid in family), sum(map(_disk_bytes, family)))


def _disk_bytes(pid: int) -> int:
    try:
        counters = (PROC / f"{pid}/io").read_text(encoding="ascii")  # proc_pid_io(5)
    except OSError:
        return 0
    return sum(map(int, re.findall(r"(?m)^(?:read|write)_bytes: (\d+)", counters)))


class Activity:
    """The signs of work of an app. The weak ones count for `wait_policy` seconds after the last sustained I/O."""

    def __init__(self, wait_policy: float) -> None:
        self._wait_policy = wait_policy
        self._usage = ContainerUsage()
        self._messages: set[int] = set()
        self._sampled_at = time.monotonic()
        self._sustained_at = self._sampled_at
        self._active_at = self._sampled_at
        self._busy_at = self._sampled_at

    @property
    def idle_time(self) -> float:
        """The seconds between the last sign of work and the last sample."""
        return self._sampled_at - self._active_at

    @property
    def quiet_time(self) -> float:
        """Like `idle_time`, but only sustained I/O and a high load count."""
        return self._sampled_at - self._busy_at

    def add_sample(self, usage: ContainerUsage, lines: list[str]) -> None:
        """Account for the current usage, and for the lines that the app has logged since the last sample."""
        now = time.monotonic()
        elapsed = now - self._sampled_at
        io = usage.io - self._usage.io
        cpu = usage.cpu - self._usage.cpu
        messages = {hash(_TIMESTAMP.sub("", line)) for line in lines if not _NO_PROGRESS.search(line)}

        if io > SUSTAINED_IO * elapsed:
            self._sustained_at = now
        shows_work = io > 0 or cpu > MIN_LOAD * elapsed or not messages <= self._messages
        if shows_work and now - self._sustained_at <= self._wait_policy:
            self._active_at = now
            if self._sustained_at == now or cpu > HIGH_LOAD * elapsed:
                self._busy_at = now

        self._usage = usage
        self._messages |= messages
        self._sampled_at = now
