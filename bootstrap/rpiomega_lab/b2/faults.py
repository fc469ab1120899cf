"""Fault injection for the B2 stand-in, controlled by a test or through `/control`."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Any

# kind -> status, S3 code, message. `slow` delays, `cut` closes the connection in the middle of the response.
RESPONSES = {
    "unavailable": (503, "ServiceUnavailable", "no tomes available"),
    "slow_down": (503, "SlowDown", "Please reduce your request rate"),
    "too_many": (429, "TooManyRequests", "Too many requests"),
    "capped": (403, "AccessDenied", "Cannot upload files, storage cap exceeded. See the Caps & Alerts page"),
    "skewed": (
        403,
        "RequestTimeTooSkewed",
        "The difference between the request time and the current time is too large",
    ),
    "revoked": (403, "InvalidAccessKeyId", "The key is not valid"),
    "expired": (401, "ExpiredToken", "The provided token has expired"),
}
KINDS = (*RESPONSES, "slow", "cut")


@dataclass
class Fault:
    """An injected fault.

    `times`: number of requests to affect, -1 for all; `on`: substring of their "METHOD /path"; `seconds`: delay of
    `slow`; `retry_after`: value of the Retry-After header in seconds, None to omit it.
    """

    kind: str
    times: int = -1
    on: str = ""
    seconds: float = 1.0
    retry_after: int | None = None


class Faults:
    """The active faults."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._active: list[Fault] = []
        self.hits = 0

    def add(self, kind: str, **options: Any) -> None:
        """Activate a fault; options are those of `Fault`. Raise ValueError for an unknown kind."""
        if kind not in KINDS:
            raise ValueError(f"unknown fault {kind}: use one of {', '.join(KINDS)}")
        with self._lock:
            self._active.append(Fault(kind, **options))

    def clear(self) -> None:
        """Deactivate all faults."""
        with self._lock:
            self._active.clear()

    def take(self, method: str, path: str) -> Fault | None:
        """Return the fault to inject into a request, or None."""
        with self._lock:
            for fault in self._active:
                if fault.times != 0 and fault.on in f"{method} {path}":
                    if fault.times > 0:
                        fault.times -= 1
                    self.hits += 1
                    return fault
        return None
