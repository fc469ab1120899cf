"""What a daemon tells systemd. Imports little, because the fence is always in memory."""

from __future__ import annotations

import contextlib
import os
import socket


def ready() -> None:
    """Tell systemd that this process is ready, and reset its watchdog (sd_notify(3))."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        # Without waiting, because a hung systemd must not hold up the fence.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, contextlib.suppress(OSError):
            systemd.sendto(b"READY=1\nWATCHDOG=1", socket.MSG_DONTWAIT, address.replace("@", "\0"))
