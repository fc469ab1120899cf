"""Run `omega.replication.protocol` for one app of this manager: the reads, the writes, the pings and the leases."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable
from dataclasses import replace

from omega.apps import lease, replicas
from omega.apps.replicas import ReplicationError
from omega.replication import protocol, records
from omega.replication.protocol import Record, Timing, View


class Member:
    """
    This node's part in the protocol of one app. Its methods may be called from any thread.

    :param is_healthy: returns whether this node could run the app. An unhealthy primary lets its lease end
    :ivar changed: set when the record changes, or the lease returns
    """

    # Held from a read until all have seen its result, so that no view goes back in time.
    consul = threading.RLock()

    def __init__(self, app: str, node: str, timing: Timing, is_healthy: Callable[[], bool]) -> None:
        self.app = app
        self.node = node
        self.timing = timing
        self.is_healthy = is_healthy
        self.view = View(node)
        self.changed = threading.Event()
        self.is_shutting_down = False
        self._lock = threading.Lock()
        self._deadline = 0.0

    @property
    def record(self) -> Record:
        """The last record that was read; an empty one before the first read."""
        return self.view.record or Record()

    def observe(self, record: Record, asked: float) -> None:
        """Take the result of a read that was sent at `asked`. The caller holds `consul`."""
        with self._lock:
            before = self.view
            self.view = protocol.observe(self.view, record, lease.now())
        if before.record != record:
            self.changed.set()
        self._renew(record.token, asked)

    def refresh(self) -> Record:
        """Read the record, and return it. Raise ReplicationError."""
        with self.consul:
            asked = lease.now()
            self.observe(records.read().get(self.app, Record()), asked)
            return self.record

    def write(self, record: Record, before: Callable[[], object] = lambda: None) -> None:
        """
        Replace the record that `record` was derived from.

        :param before: called once nothing renews the lease any more, before the write
        :raises ReplicationError: the record has changed meanwhile, or the outcome is not known
        """
        with self.consul:
            token = secrets.token_hex(8)
            with self._lock:
                self.view = replace(self.view, token=token)
            before()
            records.write(self.app, replace(record, token=token))
            if self.refresh().token != token:
                raise ReplicationError("consul", f"another manager has changed the record of {self.app}", "try again")

    def revoke(self) -> None:
        """End the lease now. Call it as `before` of a write, or after another node has become the primary."""
        with self._lock:
            self._deadline = 0.0
            lease.write(self.app, 0)

    def ping(self) -> None:
        """As a healthy primary, tell the standby so, and renew the lease by its answer."""
        record = self.record
        asked = lease.now()
        if record.primary != self.node or not record.standby or not self.is_healthy():
            return
        try:
            is_answered = replicas.call(
                record.standby,
                "ping",
                self.app,
                timeout=self.timing.tick,
                token=record.token,
                is_shutting_down=self.is_shutting_down,
            )
        except ReplicationError:  # a read of the record renews the lease too
            return
        if is_answered:
            self._renew(record.token, asked)

    def answer(self, sender: str, token: str, is_shutting_down: bool) -> bool:
        """Take a ping; return whether it renews the sender's lease."""
        with self._lock:
            if sender == self.record.primary:
                heard = lease.now()
                if is_shutting_down:
                    heard += self.timing.reboot
                self.view = replace(self.view, heard=heard)
            return protocol.answers(self.view, token)

    def _renew(self, token: str, asked: float) -> None:
        if not (protocol.is_primary(self.view) and self.is_healthy()):
            return
        with self._lock:
            deadline = protocol.renewal(self.view, token, asked, self.timing)
            if deadline and deadline > self._deadline:
                lease.write(self.app, deadline)
                if self._deadline < lease.now():
                    self.changed.set()
                self._deadline = deadline
