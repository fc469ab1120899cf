"""Check whether the system clock is synchronised."""

from __future__ import annotations

import os
import subprocess

TIMEOUT = 10  # seconds; systemd may have to start timedated first


def synchronised() -> bool | None:
    """Return systemd's NTPSynchronized flag; None if it is unknown, as in a container, which uses the host's clock."""
    if os.path.exists("/run/systemd/container") or os.path.exists("/.dockerenv"):
        return None
    command = ("timedatectl", "show", "--property=NTPSynchronized", "--value")
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return {"yes": True, "no": False}.get(result.stdout.strip())
