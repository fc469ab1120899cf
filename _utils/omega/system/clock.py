"""Check whether the system clock is synchronised."""

from __future__ import annotations

import os

from omega.system import process

TIMEOUT = 10  # seconds; systemd may have to start timedated first


def synchronised() -> bool | None:
    """Return systemd's NTPSynchronized flag; None if it is unknown, as in a container, which uses the host's clock."""
    if os.path.exists("/run/systemd/container") or os.path.exists("/.dockerenv"):
        return None
    result = process.run(["timedatectl", "show", "--property=NTPSynchronized", "--value"], TIMEOUT)
    return {"yes": True, "no": False}.get(result.stdout.strip())
