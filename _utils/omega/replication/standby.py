"""The standby of an app receives snapshots, keeps the images ready, and decides whether it may take over."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

from omega.apps.model.version import AppVersion
from omega.apps.run import lease, node_health
from omega.apps.run.docker_api import AppError
from omega.apps.run.replicas import MANUAL, ReplicationError
from omega.replication import host, protocol
from omega.replication.pool import SNAPSHOT
from omega.replication.space import Budget, Change
from omega.replication.transfer import TransferState
from omega.replication.volume import ReplicatedVolume
from omega.system.errors import Failure
from omega.system.polling import until


class Standby:
    """The operations of a manager that does not run an app. The record names it only after it has received a copy."""

    def __init__(self, volume: ReplicatedVolume, transfer: TransferState) -> None:
        self.volume = volume
        self.transfer = transfer
        self.app = volume.app
        self.member = volume.member
        self.pool = volume.pool
        self._budget = Budget()
        self.is_copy_held_back = False  # see `receive`
        self._is_forced = False
        self._offered_at = lease.now()

    # -- receiving -----------------------------------------------------------------------------------------

    def snapshots(self) -> list[str]:
        """Return the names of this node's snapshots, oldest first."""
        return self.pool.names()

    def prepare(self, version: str) -> str:
        """Pull the images of an `AppVersion`'s text; return why this node could not run it, or "". Raise AppError."""
        with contextlib.suppress(Failure):  # a move may follow the end of a maintenance at once
            until(lambda: not node_health.read().problem(), node_health.DELAY, "the probes to pass", extend=False)
        return _node_problem() or self._pull(version)

    def _pull(self, version: str) -> str:
        self.transfer.problem = host.prepare(self.app, AppVersion.from_text(version))
        return self.transfer.problem

    def prepare_newest(self) -> None:
        """Pull the images of the newest snapshot, so that a takeover needs no registry."""
        version = self.pool.version(self.pool.newest)
        if version and not _node_problem():
            with contextlib.suppress(AppError):  # the swarm may be electing a leader
                self._pull(version)

    def offer(self, sender: str) -> list[str]:
        """Return `snapshots` if this node would accept a stream from `sender`; otherwise raise ReplicationError."""
        if self.member.record.primary != sender or self.member.record.claimed:
            self.member.refresh()
        self.volume.follow()  # a former primary first compares its data with the common snapshot
        self._require_sender(sender)
        self._offered_at = lease.now()
        return self.snapshots()

    def receive(
        self,
        sender: str,
        stream: Iterable[bytes],
        name: str,
        parent: str,
        version: str,
        age: float,
        is_held_back: bool = False,
        added: int = 0,
        freed: int = 0,
    ) -> str:
        """
        Store the snapshot `name`, unless this node has it. Delete those older than `parent`.

        :param sender: the name in the certificate of the calling manager
        :param stream: of `btrfs send`: the difference to the snapshot `parent`, or all data if that is ""
        :param version: the text of the `AppVersion` that wrote the data
        :param age: seconds since the snapshot had all of the app's writes
        :param is_held_back: `age` ignores the writes of an update that may still be undone
        :param added: with `freed`, the stream's `Change`
        :return: why this node could not run the app, or ""
        :raises ReplicationError: the sender is not the primary, or the stream is incomplete or too large
        """
        complete_at = lease.now() - age
        self._require_sender(sender)
        if not SNAPSHOT.fullmatch(name):
            raise ReplicationError("refused", "invalid name of a snapshot")
        with self.transfer.lock:
            self.pool.delete_unfinished()
            if parent in self.snapshots():
                self.pool.keep_only([snapshot for snapshot in self.snapshots() if snapshot >= parent])
            if name not in self.snapshots():
                with self._budget.admit(Change(added, freed), stream) as admitted:
                    self.pool.receive(name, version, admitted)
                # A stream may take hours. After a takeover, the commit would delete the promoted snapshot.
                self._require_sender(sender)
                # If the response is lost, the primary has only the parent.
                self.pool.commit(name, keep=[parent])
            self.transfer.complete_at = complete_at
            self.is_copy_held_back = is_held_back
            self._offered_at = lease.now()
        return _node_problem() or self.transfer.problem

    def _require_sender(self, sender: str) -> None:
        record = self.member.record
        if problem := host.problem():
            raise ReplicationError("pool", problem, "rpiomega status")
        if record.primary != sender or record.claimed or self.pool.live:
            raise ReplicationError("refused", f"it does not take {sender} for the primary", "rpiomega status")

    def delete_unused_copy(self) -> None:
        """Delete the copies if the record gives this node no role. Live data, kept data and checkpoints stay."""
        with self.transfer.lock, self.volume.lock:
            record = self.member.record
            self.volume.remember()
            if not record.index:  # not read yet, or Consul has lost the key
                return
            if self.member.node in (record.primary, record.standby):
                return
            was_offered_recently = lease.now() - self._offered_at <= self.member.timing.replace_standby
            if record.primary and was_offered_recently:  # this node may be about to become the standby
                return
            self.pool.delete(*self.pool.names("(?!checkpoint-|kept-|live-).*"))

    # -- taking over ---------------------------------------------------------------------------------------

    def reported_copy_age(self) -> float | None:
        """Return the copy's age in seconds for the status. After a reboot, the wall clock gives an estimate."""
        age = self.transfer.copy_age()
        newest = self.pool.newest
        if age is None and newest:
            with contextlib.suppress(ReplicationError):
                return time.time() - self.pool.created(newest)
        return age

    def failover_blocker(self) -> str:
        """Return why this node would not take over by itself, or ""."""
        version = ""
        if self.member.record.standby == self.member.node:
            version = self.pool.version(self.pool.newest)
        if not version:
            return "the standby has no copy"
        if lease.now() - self.member.view.read_at > 2 * self.member.timing.vouch:  # longer than any election
            return "the standby cannot read the app's record in Consul"
        is_manual = AppVersion.from_text(version).replicate == MANUAL
        problem = _node_problem() or self.transfer.problem
        return protocol.failover_blocker(is_manual, self.transfer.copy_age(), problem, self.member.timing)

    def readiness(self) -> str:
        """Return why a living primary should not leave the app to this node, or "". Raise ReplicationError."""
        self.member.refresh()  # a takeover needs Consul
        if blocker := self.failover_blocker():
            return blocker
        return "" if node_health.read().is_steady() else "the standby has just failed a probe too"

    def may_claim(self) -> bool:
        """Return whether this node may claim the record once the primary is silent."""
        return self._is_forced or not self.failover_blocker()

    def force_failover(self) -> None:
        """
        Ignore the `failover_blocker`, and wait until the record names this node. The protocol's waits still apply.

        :raises ReplicationError: this node is not the standby, or the primary is alive
        """
        node = self.member.node
        record = self.member.refresh()
        if record.primary == node:
            return
        if record.standby != node or not self.pool.newest:
            raise ReplicationError("refused", f"{node} has no copy of {self.app.name}", "rpiomega status")
        hint = "if it is running, repair its connection to the standby; otherwise see `rpiomega status`"
        failure = ReplicationError("refused", f"{record.primary} has not given up {self.app.name}", hint)
        timing = self.member.timing
        timeout = timing.reboot + timing.silence + timing.vouch + timing.takeover + 4 * timing.tick
        self._is_forced = True
        try:
            until(lambda: self.member.record.primary == node, timeout, failure=failure)
        finally:
            self._is_forced = False


def _node_problem() -> str:
    return host.problem() or node_health.read().problem()
