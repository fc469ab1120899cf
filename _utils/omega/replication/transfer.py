"""The state of an app's copies that outlasts a change of role, and so belongs to both `Primary` and `Standby`."""

from __future__ import annotations

import json
import threading

from omega.apps.run import lease
from omega.system import files, layout


class TransferState:
    """
    The outcome of the last copy that this node has sent or received.

    :ivar lock: held to send, receive or delete snapshots
    :ivar problem: on the primary, why the last copy failed; on another node, why that node could not run the app
    """

    def __init__(self, app: str) -> None:
        self.lock = threading.RLock()
        self._file = f"{layout.APP_RUNTIME}/{app}/copied"
        self.problem = ""

    @property
    def complete_at(self) -> float | None:
        """
        When the standby's copy last had all of the app's writes, as a value of `lease.now`.

        It is kept in /run, so that a restart of the daemon cancels no failover. After a planned move, it lets the
        former primary take over again without waiting for a copy.
        """
        value: float | None = json.loads(files.read(self._file) or "null")
        return value

    @complete_at.setter
    def complete_at(self, value: float | None) -> None:
        files.write(self._file, json.dumps(value))

    def copy_age(self) -> float | None:
        """Return the seconds since `complete_at`; None if there was no copy since the node's boot."""
        if self.complete_at is None:
            return None
        return lease.now() - self.complete_at
