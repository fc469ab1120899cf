"""Tell the owner when an app will be back, and what its failover has lost. No decision depends on this module."""

from __future__ import annotations

import contextlib
import time
from dataclasses import replace

from omega.apps.run import lease, replicas
from omega.apps.run.replicas import Loss, ReplicationError
from omega.apps.run.runtime import read_data_state
from omega.replication import protocol
from omega.replication.protocol import Record
from omega.replication.standby import Standby
from omega.system import events, files, quorum

START_TIME = 90.0  # seconds after a takeover, in which the app is expected to start
OVERDUE = 40.0  # seconds after which a step of a failover is no longer expected; more than an election of Consul
# Seconds by which a copy may be older than its standby knows: the way of a request. After a reboot, the standby knows
# only when it began to receive the copy.
AGE_MARGIN = replicas.CONNECT_TIMEOUT
ESTIMATE_MARGIN = 60.0
COMPLETE = "complete"  # a file in the app's pool: the `Record.base` that is known to have had all writes


class Reporter:
    """
    What this manager reports of an app's failover.

    Only the standby knows whether it will take over, but any manager may have the ingress. So the standby sends its
    forecast to the others, where it expires unless it is repeated. While the primary is well, nothing is sent.
    """

    def __init__(self, standby: Standby) -> None:
        self.standby = standby
        self.volume = standby.volume
        self.member = standby.member
        self.pool = standby.pool
        self._due_at = 0.0
        self._takeover_at = 0.0
        self._forecast_expires = 0.0
        self._final_token = ""

    def send(self) -> None:
        """Tell the other managers what only this node knows, at most once in a tick. Raise ReplicationError."""
        if lease.now() < self._due_at:
            return
        seconds = self._time_to_takeover()
        if seconds is None and not self.volume.unchanged_base:
            return
        self._due_at = lease.now() + self.member.timing.tick
        if seconds is None:
            self._report_unchanged()
        elif self._will_start():
            self._send_forecast(seconds)

    # -- when the app will be back -------------------------------------------------------------------------

    def expect(self, seconds: float) -> None:
        """Take the forecast that a manager starts the app in `seconds`."""
        self._takeover_at = lease.now() + seconds
        self._forecast_expires = lease.now() + 3 * self.member.timing.tick

    def takeover_in(self) -> float | None:
        """Return `ReplicaState.takeover_in`."""
        if lease.now() >= self._forecast_expires:
            return None
        return max(self._takeover_at - lease.now(), 0.0)

    def _time_to_takeover(self) -> float | None:
        """Return the seconds until the protocol lets this node take over; 0 if it just has; None if it has no cause."""
        view = self.member.view
        record = self.member.record
        timing = self.member.timing
        now = lease.now()
        if record.primary == view.node:
            is_recent = abs(time.time() - record.failed_over) < START_TIME and now - view.since < START_TIME
            return 0.0 if is_recent else None
        if record.standby != view.node:
            return None
        if record.claimed:
            wait = protocol.takeover_time(view, timing) - now
            return max(wait, 0.0) if wait > -OVERDUE else None
        wait = protocol.claim_time(view, timing) - now
        silence = timing.silence - wait
        is_shutting_down = view.heard > now
        if (is_shutting_down or silence > 1.5 * timing.tick) and wait > -OVERDUE:
            return max(wait, 0.0) + timing.takeover
        return None

    def _will_start(self) -> bool:
        record = self.member.record
        if read_data_state(self.pool.path(self.pool.newest)).stopped:
            return False
        return record.primary == self.member.node or record.claimed or self.standby.may_claim()

    def _send_forecast(self, seconds: float) -> None:
        record = self.member.record
        node = self.member.node
        failed = record.standby if record.primary == node else record.primary
        reached = [witness for witness in record.witnesses if self._tell(witness, seconds)]
        if quorum.has_quorum(len(reached) + 1, len(record.witnesses) + 2):
            self._tell(node, seconds)  # by a request, after which the daemon writes its status
            self._tell(failed, seconds)  # last, because it may time out

    def _tell(self, node: str, seconds: float) -> bool:
        with contextlib.suppress(ReplicationError):
            replicas.call(node, "expect", self.member.app, timeout=self.member.timing.tick, seconds=seconds)
            return True
        return False

    # -- what is missing -----------------------------------------------------------------------------------

    def confirm_final(self, token: str) -> None:
        """Take the word of a primary that shuts down: under this `Record.token`, the app writes nothing more."""
        self._final_token = token

    def annotated(self, record: Record) -> Record:
        """Return a claim or a takeover as this node writes it. A takeover gets its time and its loss."""
        current = self.member.memory.record
        # A primary that returns writes a new token before it starts the app.
        if not current.claimed and current.token != self._final_token:
            self._final_token = ""
        if record.epoch == current.epoch:
            return record
        now = time.time()
        since = 0.0 if self._final_token else min(self._copied_at(record.base), now)
        return replace(record, failed_over=now, failed_primary=current.primary, missing_since=since)

    def _copied_at(self, snapshot: str) -> float:
        """Return a Unix time up to which this node's copy has all writes."""
        age = self.standby.transfer.copy_age()
        if age is not None and not self.standby.is_copy_held_back:
            return time.time() - age - AGE_MARGIN
        with contextlib.suppress(ReplicationError):  # it must not prevent the takeover
            return self.pool.created(snapshot) - ESTIMATE_MARGIN
        return 1.0  # the earliest time, because 0 means that nothing is missing

    def record_event(self) -> None:
        """Record the takeover that this node has just written."""
        text = f"{self.member.app} failed over from {self.member.record.failed_primary}"
        if loss := self.loss():
            events.record(f"{text}: {loss.describe()}; {loss.hint(self.member.app)}", "warning")
        else:
            events.record(f"{text}: {replicas.NOTHING_MISSING}", "warning")

    def loss(self) -> Loss | None:
        """Return `ReplicaState.loss`."""
        record = self.member.record
        if not record.missing_since or files.read(self.pool.path(COMPLETE)) == record.base:
            return None
        return Loss(record.failed_primary, record.missing_since, record.failed_over)

    def _report_unchanged(self) -> None:
        record = self.member.record
        if record.missing_since and record.base == self.volume.unchanged_base:
            timeout = self.member.timing.tick
            replicas.call(record.primary, "confirm_complete", self.member.app, timeout=timeout, base=record.base)
        self.volume.unchanged_base = ""

    def confirm_complete(self, base: str) -> None:
        """Take the word of the former primary that it wrote nothing after the snapshot `base`."""
        loss = self.loss()
        if loss and base == self.member.record.base:
            files.write(self.pool.path(COMPLETE), base)
            events.record(f"{self.member.app} wrote nothing on {loss.node} after its last copy: nothing is missing")
