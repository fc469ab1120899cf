"""
A node's record of what its owner may want to know later: boots, deployments, failovers. The dashboard lists them.

Run as a program, it records the current boot; salt/apps does that once the clock has had time to be set.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from dataclasses import dataclass

from omega.system import files
from omega.system.schema import Timestamp, decode

PATH = "/var/lib/rpiomega/events"  # one JSON object on each line
KEPT = 200
BOOTED = "Booted"


@dataclass(frozen=True)
class Event:
    """Something that happened at the Unix time `time`. `severity`: ``ok``, ``warning`` or ``error``."""

    time: Timestamp
    text: str
    severity: str = "ok"


def record(text: str, severity: str = "ok", at: float = 0.0) -> None:
    """Append an event, by default at the current time. A full or read-only card does not fail the caller."""
    line = json.dumps(vars(Event(at or time.time(), text, severity)))
    with contextlib.suppress(OSError):
        if len(lines := (files.read(PATH) or "").splitlines(True)) > 2 * KEPT:
            files.write(PATH, "".join(lines[-KEPT:]))
        with open(PATH, "a", encoding="ascii") as file:
            file.write(f"\n{line}" if lines else line)  # also ends a line that a power cut has torn


def read(path: str = PATH) -> list[Event]:
    """Return the last KEPT events, the oldest first."""
    events = []
    for line in (files.read(path) or "").splitlines()[-KEPT:]:
        with contextlib.suppress(ValueError):
            events.append(decode(Event, json.loads(line), path))
    return events


def uptime(proc: str = "/proc") -> float | None:
    """Return the age of the init process in seconds, which unlike /proc/uptime is also right in a container."""
    try:
        ticks = (files.read(f"{proc}/1/stat") or "").rpartition(")")[2].split()[19]  # proc_pid_stat(5): starttime
        return float((files.read(f"{proc}/uptime") or "").split()[0]) - int(ticks) / os.sysconf("SC_CLK_TCK")
    except (IndexError, ValueError):
        return None


if __name__ == "__main__":
    record(BOOTED, at=time.time() - (uptime() or 0))
