"""A board's power supply and temperature."""

from __future__ import annotations

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Optional

from omega.agent.board import Board
from omega.board import throttling, usage
from omega.system import job, process

TIMEOUT = 10.0  # seconds


@dataclass(frozen=True)
class PowerFacts:
    """The firmware's throttling bits (0 without such a firmware), and the temperature (None without a sensor)."""

    throttled: int = 0
    celsius: Optional[float] = None


def read_power(board: Board) -> PowerFacts:
    """Return the throttling bits and the temperature."""
    mask = sum(is_set << bit for bit, is_set in read_throttling(board).items())
    return PowerFacts(mask, usage.temperature(board))


def read_throttling(board: Board) -> dict[int, int]:
    """Return {bit of `omega.board.throttling`: 0 or 1} for the bits that this board reports."""
    if board.has("vcgencmd"):
        output = process.run(["vcgencmd", "get_throttled"], TIMEOUT, env=job.environment()).stdout
        if mask := re.search(r"throttled=(0x[0-9a-fA-F]+)", output):
            current = range(len(throttling.CONDITIONS))
            since_boot = [bit + throttling.SINCE_BOOT_SHIFT for bit in current]
            return {bit: int(mask[1], 16) >> bit & 1 for bit in (*current, *since_boot)}
    with contextlib.suppress(OSError, ValueError):
        if (alarm := throttling.under_voltage_alarm(Path(board.path("/sys")))) is not None:
            return {0: alarm}
    return {}
