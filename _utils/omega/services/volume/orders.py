"""The orders of the workstation that copies the volumes."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Iterable

from omega.swarm.api import SwarmError

SILENT = 30.0  # seconds without a sign of the workstation


class Silent(Exception):
    """The workstation has ended, or gives no sign of life."""


class Orders:
    """The lines of a stream, each an order; `alive` is the sign that others come."""

    def __init__(self, stream: Iterable[str], silent: float = SILENT) -> None:
        self._found: queue.Queue[str] = queue.Queue()
        self._silent, self._heard = silent, time.monotonic()
        threading.Thread(target=self._read, args=(stream,), daemon=True).start()

    def _read(self, stream: Iterable[str]) -> None:
        for line in stream:
            self._heard = time.monotonic()
            if line.strip() != "alive":
                self._found.put(line.strip())
        self._silent = 0.0

    def check(self) -> None:
        """Raise Silent if nothing has come for too long."""
        if time.monotonic() - self._heard >= self._silent:
            raise Silent("the workstation is gone")

    def next(self, timeout: float = float("inf")) -> str:
        """Return the next order. Raise Silent, or after `timeout` seconds SwarmError."""
        end = time.monotonic() + timeout
        while time.monotonic() < end:
            with contextlib.suppress(queue.Empty):
                return self._found.get(timeout=0.2)
            self.check()
        raise SwarmError("refused", f"the last changes were not copied within {timeout:g} s", "give a longer --pause")
