"""The state of an app's copies that outlasts a change of role, and so belongs to both `Primary` and `Standby`."""

from __future__ import annotations

import threading

from omega.apps import lease


class TransferState:
    """
    The outcome of the last copy that this node has sent or received. A restart of the daemon forgets it.

    :ivar lock: held to send, receive or delete snapshots
    :ivar complete_at: when the standby's copy last had all of the app's writes, as a value of `lease.now`. After a
        planned move, it lets the former primary take over again without waiting for a copy
    :ivar problem: on the primary, why the last copy failed; on another node, why that node could not run the app
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.complete_at: float | None = None
        self.problem = ""

    def copy_age(self) -> float | None:
        """Return the seconds since `complete_at`; None if there was no copy since the daemon's start."""
        if self.complete_at is None:
            return None
        return lease.now() - self.complete_at
