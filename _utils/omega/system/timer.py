"""
Timeouts that are extended while the node is busy. Standard library only.

A board may be twenty times slower than a workstation, and slower still while it boots or applies states. A timeout that
is long enough for that would delay each report of a real fault. Here a timeout has its normal length on an idle node,
where further waiting cannot help, and is extended while the node's CPU or storage is saturated.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from pathlib import Path

MAX_EXTENSION = 5  # the longest wait, as a multiple of the timeout; some nodes are always busy
BUSY_SHARE = 2 / 3  # of the elapsed time
# The root cgroup is the whole board, or the whole container of a virtual Pi; /proc would show the container's host.
CGROUP = "/sys/fs/cgroup"
# Counter -> (file, pattern), in microseconds (the kernel's admin-guide/cgroup-v2.rst and accounting/psi.rst). A Pi
# has the last two only with the kernel option psi=1, which the bootstrap adds.
COUNTERS = {
    "running": ("cpu.stat", r"usage_usec (\d+)"),
    "throttled": ("cpu.stat", r"throttled_usec (\d+)"),
    "waiting for a CPU": ("cpu.pressure", r"some .* total=(\d+)"),
    "waiting for storage": ("io.pressure", r"some .* total=(\d+)"),
}


class Timer:
    """
    Measures a wait from now on.

    :param extend: False for a wait that does not depend on this machine's load, such as the workstation's for a node
    :param clock: replaces time.monotonic
    """

    def __init__(self, extend: bool = True, clock: Callable[[], float] | None = None) -> None:
        self._clock = clock or time.monotonic
        self._started = self._clock()
        self._counters = load_counters() if extend else {}

    def elapsed(self) -> float:
        """Return the seconds since the start."""
        return self._clock() - self._started

    def remaining(self, timeout: float) -> float:
        """Return the seconds that are left of `timeout`, with its extension; 0 or less when it has expired."""
        elapsed = self.elapsed()
        if elapsed < timeout:
            return timeout - elapsed
        extended = min(self._busy_seconds() / BUSY_SHARE, MAX_EXTENSION * timeout)
        return max(timeout, extended) - elapsed

    def busy(self) -> bool:
        """Return whether the node has been busy for most of the time since the start."""
        return self._busy_seconds() > BUSY_SHARE * self.elapsed()

    def _busy_seconds(self) -> float:
        now = load_counters() if self._counters else {}
        increases = [now[name] - before for name, before in self._counters.items() if name in now]
        return min(max(increases, default=0.0), self.elapsed())  # the throttled time of several cores adds up


def load_counters() -> dict[str, float]:
    """Return those of COUNTERS that this machine has, in seconds. The running time is the mean of all cores."""
    counters = {}
    for name, (file, pattern) in COUNTERS.items():
        try:
            match = re.search(pattern, Path(CGROUP, file).read_text(encoding="ascii"))
        except OSError:
            continue
        if match:
            counters[name] = int(match[1]) / 1e6
    if "running" in counters:
        counters["running"] /= os.cpu_count() or 1
    return counters
