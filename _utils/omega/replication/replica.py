"""A replicated app on one manager: its periodic work, and the operations of `omega.apps.replicas.call`."""

from __future__ import annotations

import contextlib
import logging
import math
import os
import threading
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace

from omega.apps import lease, naming, replicas
from omega.apps.replicas import MANUAL, ReplicaState, ReplicationError, call
from omega.apps.runtime import App, AppError
from omega.apps.version import AppVersion
from omega.core import events, files, layout
from omega.core.errors import Failure
from omega.core.polling import until
from omega.replication import host, protocol
from omega.replication.member import Member
from omega.replication.pool import CHECKPOINT, SNAPSHOT, AppPool
from omega.replication.protocol import Timing
from omega.replication.volume import Volume

START_TIMEOUT = 120.0  # seconds for a new primary to mount the data and move the label
CHECKPOINT_LIFETIME = 900.0  # seconds after a deployment, in which the workstation may still roll it back
log = logging.getLogger(__name__)


class Replica:
    """
    An app on this manager, in any role. The operations raise Failure.

    Locks are taken in this order: `_transfer`, the app's lock, `Volume.lock`, `Member.consul`.
    """

    def __init__(self, name: str, node: str, timing: Timing) -> None:
        self.name = name
        self.node = node
        self.timing = timing
        self.app = App(name, log.info)
        self.pool = AppPool(name)
        self.member = Member(name, node, timing, self._is_healthy)
        self.volume = Volume(self.app, self.member, self.pool)
        self._transfer = threading.RLock()  # held to send, receive or delete snapshots
        self._problem = ""
        self._is_forced = False
        self._labelled = (0, -math.inf)  # the epoch in which this node has last checked the label, and when
        # Values of `lease.now`: when the standby's copy was last complete, since when copies fail, and the last use.
        self._copied: float | None = None
        self._failing_since: float | None = None
        self._offered = self._deployed = lease.now()
        self._next_copy = (0, -math.inf)  # in which epoch, and when

    # -- the daemon's loops --------------------------------------------------------------------------------

    def decide(self) -> None:
        """Write the record that the protocol asks for, if any. The caller has just read it, under `Member.consul`."""
        if not self._is_healthy():
            return
        may_claim = self._is_forced or not self._failover_obstacle()
        record = protocol.next_record(self.member.view, lease.now(), self.timing, self.pool.newest, may_claim)
        if record and record.epoch != self.member.record.epoch:
            log.warning("%s: taking over from %s", self.name, record.standby)
            self.member.write(replace(record, failed_over=time.time()))
            events.record(f"{self.name} failed over from {record.standby}", "warning")
        elif record:
            log.info("%s: %s", self.name, "claiming the record" if record.claimed else "confirming the record")
            self.member.write(record)

    def follow(self) -> None:
        """Make the app's folder and its node label follow the record."""
        self.volume.follow()
        epoch = self.member.record.epoch
        (checked_epoch, checked) = self._labelled
        if self.app.is_leased() and (epoch != checked_epoch or lease.now() - checked > self.timing.copy):
            host.take_label(self.name)
            self._labelled = epoch, lease.now()

    def maintain(self) -> None:
        """Once in each `Timing.copy`: copy as the primary, pull as the standby, or delete what is no longer needed."""
        record = self.member.record
        now = lease.now()
        if files.locked(f"{self.app.runtime}/lock"):
            self._deployed = now
        if record.primary == self.node and self.pool.live_epoch != record.epoch:
            return
        if record.epoch != self._next_copy[0]:
            self._problem = ""
            self._failing_since = None
        elif now < self._next_copy[1]:
            return
        self._next_copy = record.epoch, now + self.timing.copy
        if now - self._deployed > CHECKPOINT_LIFETIME:
            self.pool.delete(CHECKPOINT)
        if record.primary == self.node:
            try:
                self.copy()
            except Failure:
                self._next_copy = record.epoch, lease.now() + self.timing.copy / 4
                raise
        elif record.standby == self.node and (version := self.pool.version(self.pool.newest)):
            with contextlib.suppress(AppError):  # the swarm may be electing a leader
                self.prepare(version)
        elif record.standby != self.node:
            self._delete_unused_copy()

    def _delete_unused_copy(self) -> None:
        """A copy that was offered recently is kept: this node may be about to become the standby."""
        with self._transfer, self.volume.lock:
            record = self.member.record
            is_unused = not record.primary or lease.now() - self._offered > self.timing.replace_standby
            if record.index and is_unused and self.node not in (record.primary, record.standby):
                self.pool.delete(*self.pool.names("(?!kept-|live-).*"))

    def shut_down(self) -> None:
        """At the shutdown of a primary: stop the app, send its last writes, and ask the standby for patience."""
        self.member.is_shutting_down = True
        if self.app.is_leased() and (standby := self.member.record.standby):
            self.member.ping()
            with self._transfer, self.app.locked():
                self.volume.stop()
                self._send(standby, is_locked=True)
                self.member.ping()

    def state(self) -> ReplicaState:
        """Return the app's part of this node's status."""
        record = self.member.record
        age = self._copy_age()
        if age is None and record.standby == self.node and (newest := self.pool.newest):
            with contextlib.suppress(ReplicationError):
                age = time.time() - self.pool.created(newest)
        return ReplicaState(
            record.epoch,
            record.primary,
            record.standby,
            leased=self.app.is_leased(),
            copy_age=age,
            problem=self._failover_obstacle() if record.standby == self.node else self._problem,
            failover_age=time.time() - record.failed_over if record.failed_over else None,
            kept=self.pool.names("kept-.*"),
        )

    def _is_healthy(self) -> bool:
        return not host.problem() and (self.member.record.primary != self.node or self.volume.has_data())

    def _copy_age(self) -> float | None:
        return None if self._copied is None else lease.now() - self._copied

    def _failover_obstacle(self) -> str:
        if self.member.record.standby != self.node or not (version := self.pool.version(self.pool.newest)):
            return "the standby has no copy"
        is_manual = AppVersion.from_text(version).replicate == MANUAL
        problem = (cause := host.problem() or self._problem) and f"the standby cannot run it: {cause}"
        return protocol.failover_obstacle(is_manual, self._copy_age(), problem, self.timing)

    # -- operations on the primary -------------------------------------------------------------------------

    def copy(self) -> str:
        """Send the changes to the standby, and return its name. Replace a standby that has failed for too long."""
        with self._transfer:
            standby = self._require_primary().standby
            try:
                standby = self._copy_or_replace(standby)
            except ReplicationError as error:
                self._problem = self._problem if error.kind == "busy" else error.message
                raise
            nested = [f"{path!a} is a subvolume, which is not copied" for path in self.pool.nested()]
            self._problem = "; ".join(nested[:3])
            self._failing_since = None
            return standby

    def move(self, target: str = "", avoid: Sequence[str] = ()) -> str:
        """Stop the app, and hand it over with all its data; return the new primary, once Swarm pins the app there.

        :param target: by default the standby, or else any manager that can run the app and is not in `avoid`
        """
        with self._transfer:
            standby = self._require_primary().standby
            others = [node for node in (standby, *self._candidates(self.node, standby)) if node and node not in avoid]
            node = self._seed([target] if target else others)
            with self.app.locked():
                try:
                    self.volume.stop()
                    base = self._send(node, is_locked=True)
                    with self.volume.lock, self.member.consul:
                        self.member.write(protocol.handed_over(self._require_primary(), node, base), self.volume.fence)
                except Failure:
                    self.volume.fence()  # the supervisor starts the app again when the lease is back
                    raise
        call(node, "await_primary", self.name)
        return node

    def _require_primary(self) -> protocol.Record:
        record = self.member.record
        if record.primary != self.node or self.pool.live_epoch != record.epoch:
            raise ReplicationError("refused", f"{self.node} does not have the data of {self.name}", "rpiomega status")
        return record

    def _candidates(self, *excluded: str) -> list[str]:
        """Return the other managers, beginning after this one, so that the copies are spread."""
        names = sorted(replicas.settings()["managers"], key=lambda name: (name < self.node, name))
        return [name for name in names if name not in excluded]

    def _copy_or_replace(self, standby: str) -> str:
        errors = []
        if standby:
            try:
                self._send(standby, must_run=True)
                return standby
            except ReplicationError as error:
                if error.kind == "busy":
                    raise
                errors.append(error)
        self._failing_since = self._failing_since or lease.now()
        is_due = lease.now() - self._failing_since > self.timing.replace_standby
        if standby in replicas.settings()["managers"] and not is_due:
            raise _combined(errors)
        node = self._seed(self._candidates(self.node, standby), errors)
        with self.member.consul:
            self.member.write(protocol.with_standby(self._require_primary(), node))
        log.info("%s: %s is the standby", self.name, node)
        return node

    def _seed(self, nodes: Sequence[str], earlier: Sequence[ReplicationError] = ()) -> str:
        """Send a copy to the first manager that could run the app, and return its name; else raise all errors."""
        errors = list(earlier)
        for node in nodes:
            try:
                _require_fit(node, call(node, "prepare", self.name, version=self._version()))
                self._send(node)
                return node
            except ReplicationError as error:
                errors.append(error)
        raise _combined(errors)

    def _version(self) -> str:
        if not (version := files.read(self.app.version_file)):
            raise ReplicationError("busy", f"{self.name} has no version yet", "rpiomega deploy")
        return version

    def _send(self, node: str, is_locked: bool = False, must_run: bool = False) -> str:
        """Bring a manager's copy up to date, and return the name of its snapshot.

        :param is_locked: the caller holds the app's lock
        :param must_run: after the copy, raise ReplicationError if that manager could not run the app
        """
        theirs = call(node, "offer", self.name)
        started = lease.now()
        # During a deployment, the data may already belong to a version that is not installed yet.
        with contextlib.nullcontext() if is_locked else self.app.locked(wait=False), self.volume.lock:
            self._require_primary()
            version = self._version()
            parent = max({*theirs} & {*self.pool.names()}, default="")
            is_current = parent.endswith(naming.digest(version)) and self.pool.is_current(parent)
            name = parent if is_current else self.pool.begin_snapshot(self.pool.live, version)
        try:
            with contextlib.closing(self.pool.send(name, parent)) as stream:
                arguments = {"name": name, "parent": parent, "version": version, "age": lease.now() - started}
                problem = call(node, "receive", self.name, None, () if is_current else stream, **arguments)
        except Failure:
            self.pool.delete(f"{name}.new")
            raise
        if not is_current:
            self.pool.commit(name)
        self._copied = started
        _require_fit(node, problem if must_run else "")
        return name

    # -- operations on the other managers ------------------------------------------------------------------

    def snapshots(self) -> list[str]:
        """Return the names of this node's snapshots."""
        return self.pool.names()

    def prepare(self, version: str) -> str:
        """Pull the images of a version; return why this node could not run it, or ""."""
        self._problem = host.problem() or host.prepare(self.app, AppVersion.from_text(version))
        return self._problem

    def offer(self, sender: str) -> list[str]:
        """Return `snapshots` if this node would accept a stream from `sender`."""
        if self.member.record.primary != sender or self.member.record.claimed:
            self.member.refresh()
        self.volume.follow()  # a former primary first compares its data with the common snapshot
        self._require_sender(sender)
        self._offered = lease.now()
        return self.snapshots()

    def receive(self, sender: str, stream: Iterable[bytes], name: str, parent: str, version: str, age: float) -> str:
        """Store a snapshot unless this node has it; return why this node could not run the app, or "".

        :param age: seconds since the snapshot had all of the app's writes
        """
        started = lease.now() - age
        self._require_sender(sender)
        if not SNAPSHOT.fullmatch(name):
            raise ReplicationError("refused", "invalid name of a snapshot")
        with self._transfer:
            if name not in self.snapshots():
                self.pool.require_space()
                self.pool.receive(name, version, stream)
                self._require_sender(sender)
                # If the response is lost, the primary has only the parent.
                self.pool.commit(name, keep=[parent])
                self.pool.sync()
            self._copied = started
            self._offered = lease.now()
        return self._problem

    def _require_sender(self, sender: str) -> None:
        record = self.member.record
        if problem := host.problem():
            raise ReplicationError("pool", problem, "rpiomega status")
        if record.primary != sender or record.claimed or self.pool.live:
            raise ReplicationError("refused", f"it does not take {sender} for the primary", "rpiomega status")

    def take_over(self) -> None:
        """As the standby, take over from a silent primary, however old the copy is."""
        record = self.member.refresh()
        if record.primary != self.node:
            if record.standby != self.node or not self.pool.newest:
                raise ReplicationError("refused", f"{self.node} has no copy of {self.name}", "rpiomega status")
            hint = "if it is running, repair its connection to the standby; otherwise see `rpiomega status`"
            failure = ReplicationError("refused", f"{record.primary} has not given up {self.name}", hint)
            timeout = self.timing.reboot + self.timing.silence + self.timing.takeover + 4 * self.timing.tick
            self._is_forced = True
            try:
                until(lambda: self.member.record.primary == self.node, timeout, failure=failure)
            finally:
                self._is_forced = False
        self.await_primary()

    def await_primary(self) -> None:
        """Wait until this node has mounted the app's data, and Swarm pins the app here."""

        def is_ready() -> bool:
            with self.member.consul:
                self.member.refresh()
                self.decide()
            self.follow()
            return self.app.is_leased() and self._labelled[0] == self.member.record.epoch

        until(is_ready, START_TIMEOUT, f"{self.node} to become the primary of {self.name}", Failure)

    def delete(self) -> None:
        """Switch replication off, and delete all that this node's pool has of the app."""
        with self._transfer, self.volume.lock:
            self.volume.switch_off()
            self.volume.follow()
            self.pool.delete(*self.pool.names(".*"))
            if os.path.isdir(f"{layout.POOL}/{self.name}"):
                os.rmdir(self.pool.folder)


def _require_fit(node: str, problem: str) -> None:
    if problem:
        raise ReplicationError("refused", f"{node} cannot run it: {problem}", "see `rpiomega help replication`")


def _combined(errors: Sequence[ReplicationError]) -> ReplicationError:
    message = "; ".join(dict.fromkeys(error.message for error in errors)) or "there is no other manager"
    return ReplicationError("refused", message, errors[0].hint if errors else "rpiomega status")
