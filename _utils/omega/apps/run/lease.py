"""
The lease of a replicated app on this node: a file in memory with the time at which it ends.

`omega.replication.member` renews it, and `omega.replication.fence` kills the app when it has ended.
"""

from __future__ import annotations

import glob
import os
import time

from omega.system import layout


def now() -> float:
    """Return the seconds since the boot. Unlike the monotonic clock, this clock also advances during a suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def path(app: str) -> str:
    """Return the file of an app's lease. It exists from the first renewal until the app has left this node."""
    return f"{layout.APP_RUNTIME}/{app}/lease"


def apps() -> list[str]:
    """Return the apps that have a lease on this node, whether or not it has ended."""
    return [file.split("/")[-2] for file in glob.glob(path("*"))]


def is_held(app: str) -> bool:
    """Return whether an app may run on this node."""
    return remaining(app) > 0


def remaining(app: str) -> float:
    """Return the seconds that are left of an app's lease; 0 if it has none."""
    return max(0.0, read(app) - now())


def read(app: str) -> float:
    """Return the end of an app's lease, as a value of `now`; 0 if it has none."""
    try:
        with open(path(app), encoding="ascii") as file:
            return float(file.read())
    except (OSError, ValueError):
        return 0.0


def write(app: str, deadline: float) -> None:
    """Set the end of an app's lease, as a value of `now`."""
    os.makedirs(os.path.dirname(path(app)), 0o700, exist_ok=True)
    with open(f"{path(app)}.new", "w", encoding="ascii") as file:
        file.write(repr(deadline))
    os.replace(file.name, path(app))
