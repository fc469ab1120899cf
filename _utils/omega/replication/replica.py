"""A replicated app on one manager: the loops that follow its record, and call `Primary` or `Standby` accordingly."""

from __future__ import annotations

import logging
import math
import os
import time
from dataclasses import dataclass

from omega.apps.run import lease, replicas
from omega.apps.run.replicas import ReplicaState
from omega.apps.run.runtime import App
from omega.replication import fence, host, protocol
from omega.replication.kept import KeptSnapshots
from omega.replication.member import Member
from omega.replication.override import Override
from omega.replication.pool import AppPool
from omega.replication.primary import Primary
from omega.replication.protocol import Timing
from omega.replication.reporting import Reporter
from omega.replication.resignation import Resignation
from omega.replication.standby import Standby
from omega.replication.transfer import TransferState
from omega.replication.volume import ReplicatedVolume
from omega.system.errors import Failure
from omega.system.polling import until

START_TIMEOUT = 120.0  # seconds for a new primary to mount the data and move the label
log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Schedule:
    """When periodic work is due again: at `due_at`, a value of `lease.now`, or as soon as `epoch` has ended."""

    epoch: int = 0
    due_at: float = -math.inf

    def is_due(self, epoch: int) -> bool:
        """Return whether the work is due, given the record's current epoch."""
        return epoch != self.epoch or lease.now() >= self.due_at


class Replica:
    """
    An app on this manager, in any role. The methods raise Failure.

    The role may change during any operation, so `primary` and `standby` both always exist, and check the record.
    Locks are taken in this order: `TransferState.lock`, the app's lock, `ReplicatedVolume.lock`, `Member.consul`.
    """

    def __init__(self, name: str, node: str, timing: Timing) -> None:
        self.name = name
        self.node = node
        self.timing = timing
        self.app = App(name)
        self.pool = AppPool(name)
        self.member = Member(name, node, timing, self._is_healthy)
        self.volume = ReplicatedVolume(self.app, self.member, self.pool)
        self.transfer = TransferState(name)
        self.primary = Primary(self.volume, self.transfer)
        self.standby = Standby(self.volume, self.transfer)
        self.resignation = Resignation(self.member, self.app)
        self.reporter = Reporter(self.standby)
        self.kept = KeptSnapshots(self.volume, self.transfer)
        self.override = Override(self.volume, self.reporter)
        self._label_check = Schedule()
        self._maintenance = Schedule()

    # -- the daemon's loops --------------------------------------------------------------------------------

    def decide(self) -> None:
        """Read the record, and write the one that the protocol asks for, if any."""
        record = self.member.refresh()
        if record.primary == self.node and self._is_healthy():
            self._confirm()
        elif self._misses_primary() and self._is_healthy():
            self._fail_over()
            self.member.show_claim()

    def decision_interval(self) -> float:
        """Return the seconds between two calls of `decide`. No step of a failover waits for a whole tick."""
        return self.timing.tick / 5 if self._misses_primary() else self.timing.tick

    def _misses_primary(self) -> bool:
        record = self.member.record
        is_claim_near = lease.now() + self.timing.tick >= protocol.claim_time(self.member.view, self.timing)
        return record.standby == self.node and (record.claimed or is_claim_near)

    def _confirm(self) -> None:
        with self.member.consul:
            view = self.member.view
            updated = protocol.with_witnesses(self.member.record, replicas.settings()["managers"])
            if record := protocol.confirmation(view, lease.now(), self.timing):
                log.info("%s: confirming the record", self.name)
                self.member.write(record)
            elif protocol.is_primary(view) and updated != view.record:
                self.member.write(updated)

    def _fail_over(self) -> None:
        may_claim = self.standby.may_claim()
        copy = self.pool.newest
        record = protocol.failover_step(self.member.view, lease.now(), self.timing, copy, may_claim)
        if record is None:
            return
        record = self.reporter.annotated(record)
        if record.claimed:
            log.info("%s: claiming the record", self.name)
            self.member.write(record)
        else:
            log.warning("%s: taking over from %s", self.name, record.standby)
            self.member.write(record)
            self.reporter.record_event()

    def follow(self) -> None:
        """Make the app's folder and its node label follow the record."""
        self.volume.follow()
        if self.member.is_overriding:
            return
        epoch = self.member.record.epoch
        if self.app.is_leased() and self._label_check.is_due(epoch) and not host.problem():
            host.take_label(self.name)
            self._label_check = Schedule(epoch, lease.now() + self.timing.check)

    def resign_if_unable(self) -> None:
        """As a primary that cannot serve the app, leave it to a standby that can."""
        self.resignation.review()
        if self.resignation.is_in_effect() and lease.is_held(self.name):
            self.member.revoke()
            fence.fence(self.name)
            self._maintenance = Schedule()  # the standby takes the last writes until it claims the record

    def maintain(self) -> None:
        """When it is due: copy as the primary, pull as the standby, or delete what is no longer needed."""
        record = self.member.record
        if record.primary == self.node and self.pool.live_epoch != record.epoch:
            return  # `follow` has not promoted the snapshot yet
        if not self._maintenance.is_due(record.epoch):
            return
        if record.epoch != self._maintenance.epoch:  # the failures were those of the former role
            self.transfer.problem = ""
            self.primary.forget_failures()
        interval = self.timing.copy if record.primary == self.node else self.timing.check
        self._maintenance = Schedule(record.epoch, lease.now() + interval)

        if record.primary == self.node:
            self._copy_or_retry_early(record.epoch)
        elif record.standby == self.node:
            self.standby.prepare_newest()
        else:
            self.standby.delete_unused_copy()

    def _copy_or_retry_early(self, epoch: int) -> None:
        try:
            self.primary.copy()
        except Failure:
            self._maintenance = Schedule(epoch, lease.now() + self.timing.check / 4)
            raise

    def state(self) -> ReplicaState:
        """Return the app's part of this node's status."""
        record = self.member.memory.record  # also after a boot without a quorum
        if record.standby == self.node:
            copy_age = self.standby.reported_copy_age()
            problem = self.standby.failover_blocker()
        else:
            copy_age = self.transfer.copy_age()
            problem = self.resignation.problem or self.transfer.problem
        return ReplicaState(
            record.epoch,
            record.primary,
            record.standby,
            leased=self.app.is_leased(),
            copy_age=copy_age,
            problem=problem,
            failover_age=time.time() - record.failed_over if record.failed_over else None,
            kept=self.pool.names("kept-.*"),
            loss=self.reporter.loss(),
            takeover_in=self.reporter.takeover_in(),
            override=self.member.is_overriding,
        )

    def _is_healthy(self) -> bool:
        problem = host.problem()
        # Docker may only be restarting. If it stays away, the primary resigns.
        is_tolerated = problem == host.DOCKER_STOPPED and self.member.record.primary == self.node
        if (problem and not is_tolerated) or self.resignation.is_in_effect():
            return False
        # `has_data` lists the app's directory, which btrfs locks for as long as a snapshot takes.
        return self.member.record.primary != self.node or fence.is_mounted(self.name) or self.volume.has_data()

    # -- the operations that span both roles ---------------------------------------------------------------

    def take_over(self) -> None:
        """As the standby, take over from a silent primary, however old the copy is."""
        self.standby.force_failover()
        self.await_primary()

    def await_primary(self) -> None:
        """Wait until this node has mounted the app's data, and Swarm pins the app here."""

        def is_ready() -> bool:
            self.decide()
            self.follow()
            return self.app.is_leased() and self._label_check.epoch == self.member.record.epoch

        until(is_ready, START_TIMEOUT, f"{self.node} to become the primary of {self.name}", Failure)

    def delete(self) -> None:
        """Switch replication off, and delete all that this node's pool has of the app."""
        with self.transfer.lock, self.volume.lock:
            self.volume.switch_off()
            self.volume.follow()
            self.pool.delete(*self.pool.names(".*"))
            if os.path.isdir(self.pool.folder):
                os.rmdir(self.pool.folder)
