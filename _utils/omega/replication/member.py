"""Run `omega.replication.protocol` for one app of this manager: the reads, the writes, the pings and the leases."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import secrets
import threading
from collections.abc import Callable
from dataclasses import asdict, replace

from omega.apps.run import lease, replicas
from omega.apps.run.replicas import ReplicationError
from omega.replication import fence, memory, protocol, records
from omega.replication.protocol import Record, Timing, View
from omega.system import files, layout, schema
from omega.system.errors import Failure

log = logging.getLogger(__name__)


class Member:
    """
    This node's part in the protocol of one app. Its methods may be called from any thread.

    :param is_healthy: returns whether this node could run the app. An unhealthy primary lets its lease end
    :ivar view: is also kept in /run, so that a restarted daemon continues even while Consul is down
    :ivar changed: set when the record changes, or the lease returns
    :ivar consul: held during a read or write, so that the view never goes back in time. Pings do not need it
    """

    def __init__(self, app: str, node: str, timing: Timing, is_healthy: Callable[[], bool]) -> None:
        self.app = app
        self.node = node
        self.timing = timing
        self.is_healthy = is_healthy
        self._view_file = f"{layout.APP_RUNTIME}/{app}/view.json"
        self.view = self._load_view()
        self.memory = memory.Memory(app)
        if not memory.is_newer(self.memory.record, self.record):
            self.memory.record = self.record
        self.consul = threading.RLock()
        self.changed = threading.Event()
        self.is_shutting_down = False
        self._lock = threading.Lock()

    @property
    def record(self) -> Record:
        """The last record that was read; an empty one before the first read."""
        return self.view.record or Record()

    def is_serving(self) -> bool:
        """Return whether this node has the lease and has mounted the data. Does not wait for a busy pool."""
        return lease.is_held(self.app) and fence.is_mounted(self.app)

    def refresh(self) -> Record:
        """Read the record, renew the lease by it, and return it. Raise ReplicationError."""
        with self.consul:
            asked = lease.now()
            record = self._read_and_repair()
            with self._lock:
                self.memory.record = record
                is_new = record != self.view.record
                self._set_view(protocol.observe(self.view, record, asked, lease.now()))
            if is_new:
                self.changed.set()
            self._renew(record.token, asked)
            return record

    def _read_and_repair(self) -> Record:
        """Return Consul's record. If this node remembers a newer one, write that back, with its token."""
        newest = self.memory.record
        record = records.read(self.app)
        if memory.is_newer(newest, record):
            log.warning("%s: replacing Consul's outdated record, of epoch %d", self.app, record.epoch)
            records.write(self.app, replace(newest, index=record.index))
            record = records.read(self.app)
        if memory.is_newer(newest, record):
            raise ReplicationError("consul", f"Consul's record of {self.app} is outdated", "try again")
        return record

    def describe(self) -> dict[str, int]:
        """Return this node's answer to `peers.ask`."""
        return {"epoch": self.memory.record.epoch, "is_running": self.is_serving()}

    @property
    def is_overriding(self) -> bool:
        """Whether this node is the primary by a record that Consul has never had; see `omega.replication.override`."""
        record = self.memory.record
        return record.primary == self.node and not record.index

    def override(self, record: Record) -> None:
        """Accept a record without Consul. Raise OSError."""
        with self.consul:
            self.memory.save(record)
            self.memory.record = record

    def renew_override(self) -> None:
        """During an override, renew the lease as if its record had been written and read."""
        now = lease.now()
        with self._lock:
            if not self.is_overriding:
                return
            record = self.memory.record
            self._set_view(protocol.observe(replace(self.view, token=record.token), record, now, now))
        self._renew(record.token, now)

    def read_token(self) -> str:
        """Read the record at the request of another manager, and return its token. Raise ReplicationError."""
        return self.refresh().token

    def write(self, record: Record, before: Callable[[], object] = lambda: None) -> None:
        """
        Replace the record that `record` was derived from.

        :param before: called once nothing renews the lease any more, before the write
        :raises ReplicationError: the record has changed meanwhile, or the outcome is not known
        """
        conflict = ReplicationError("consul", f"another manager has changed the record of {self.app}", "try again")
        token = secrets.token_hex(8)
        record = protocol.with_witnesses(record, replicas.settings()["managers"])
        with self.consul:
            # After an attempt only Consul can renew the lease, so none is made that is bound to fail.
            if self.refresh().index != record.index:
                raise conflict
            with self._lock:
                self._set_view(replace(self.view, token=token))
            before()
            records.write(self.app, replace(record, token=token, serial=self.record.serial + 1))
            if self.refresh().token != token:
                raise conflict

    def revoke(self) -> None:
        """End the lease now. Call it as `before` of a write, or after another node has become the primary."""
        with self._lock:
            lease.write(self.app, 0)

    def ping(self) -> None:
        """As a healthy primary, renew the lease by the standby's answer; if none comes soon, by any witness's."""
        self.renew_override()
        record = self.record
        if not (protocol.is_primary(self.view) and self.is_healthy()):
            return
        answered = threading.Event()

        def ask(node: str) -> None:
            if self.ping_node(node):
                answered.set()

        if record.standby:
            _in_background(ask, record.standby, wait=self.timing.tick / 5)
        if not answered.is_set():
            for node in record.witnesses:
                _in_background(ask, node)

    def ping_node(self, node: str) -> bool:
        """Ping a manager, renew the lease by its answer, and return whether it has answered."""
        token = self.record.token
        asked = lease.now()
        with contextlib.suppress(Failure, OSError):  # a read of the record renews the lease too
            is_answered = replicas.call(
                node,
                "ping",
                self.app,
                timeout=self.timing.lease,
                token=token,
                is_serving=self.is_serving(),
                is_shutting_down=self.is_shutting_down,
            )
            if is_answered:
                self._renew(token, asked)
                return True
        return False

    def answer(self, sender: str, token: str, is_serving: bool = True, is_shutting_down: bool = False) -> bool:
        """Take a ping; return whether it renews the sender's lease."""
        with self._lock:
            now = lease.now()
            until = now + self.timing.reboot if is_shutting_down else now
            self._set_view(protocol.hear(self.view, sender, is_serving, until))
            return protocol.answers(self.view, token, now, self.timing)

    def show_claim(self) -> None:
        """As the standby, have each witness read the claim, so that it stops answering. Raise ReplicationError."""
        record = self.record
        if not record.claimed or self.view.witnessed is not None:
            return
        for node in record.witnesses:
            if replicas.call(node, "read_token", self.app, timeout=self.timing.tick) != record.token:
                return
        with self._lock:
            if self.view.record == record:
                self._set_view(replace(self.view, witnessed=lease.now()))

    def _renew(self, token: str, asked: float) -> None:
        if not (protocol.is_primary(self.view) and self.is_healthy()):
            return
        is_serving = self.is_serving()
        with self._lock:
            if is_serving and self.view.claims:
                self._set_view(replace(self.view, claims=0))
            deadline = protocol.renewal(self.view, token, asked, self.timing)
            former_deadline = lease.read(self.app)
            if deadline and deadline > former_deadline:
                lease.write(self.app, deadline)
                if former_deadline < lease.now():
                    self.changed.set()

    def _set_view(self, view: View) -> None:
        # The file comes first: an older view would take back a promise after a restart.
        files.write(self._view_file, json.dumps(asdict(view)), 0o600)
        self.view = view

    def _load_view(self) -> View:
        os.makedirs(os.path.dirname(self._view_file), 0o700, exist_ok=True)
        try:
            view: View = schema.decode(View, json.loads(files.read(self._view_file) or ""), "view", strict=False)
        except ValueError:
            return View(self.node)
        return replace(view, heard=max(view.heard, lease.now()))  # no ping could arrive meanwhile


def _in_background(ask: Callable[[str], None], node: str, wait: float = 0) -> None:
    """Call `ask` in a new thread, and wait at most `wait` seconds for it: a hung manager must delay no other."""
    thread = threading.Thread(target=ask, args=[node], daemon=True)
    thread.start()
    thread.join(wait)
