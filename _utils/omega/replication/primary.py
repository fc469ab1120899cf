"""The primary of an app sends snapshots, chooses the standby, and hands the app over in a planned move."""

from __future__ import annotations

import contextlib
import errno
import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass, replace

from omega.apps.model import naming
from omega.apps.run import journal, lease, replicas
from omega.apps.run.replicas import ReplicationError
from omega.replication import fence, pool, protocol, space
from omega.replication.space import Change
from omega.replication.transfer import TransferState
from omega.replication.volume import ReplicatedVolume
from omega.system import files
from omega.system.errors import Failure

MAX_NESTED_SHOWN = 3
FLUSH_TIMEOUT = 30.0  # seconds for a running copy to end
STOPPED_TIMEOUT = 120.0  # seconds for which a stopped app waits for a receiver that makes no progress
log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Snapshot:
    """
    A snapshot to send.

    :param parent: the newest snapshot that both nodes have, or ""
    :param version: the text of the `AppVersion` that wrote the data
    :param complete_at: a value of `lease.now`; the snapshot has all earlier writes
    :param is_held_back: except those of an update that may still be undone
    """

    name: str
    parent: str
    version: str
    complete_at: float
    is_held_back: bool = False

    @property
    def is_new(self) -> bool:
        """Whether there is anything to send. An idle app only confirms the parent, which spares both cards."""
        return self.name != self.parent


class Primary:
    """The operations of the node that runs an app. On any other node, `copy` and `move` are refused."""

    def __init__(self, volume: ReplicatedVolume, transfer: TransferState) -> None:
        self.volume = volume
        self.transfer = transfer
        self.app = volume.app
        self.member = volume.member
        self.pool = volume.pool
        self._handover_file = f"{self.app.runtime}/handover"  # exists while a move has stopped the app
        self._failing_since: float | None = None
        self._flushed: Snapshot | None = None  # what the standby got before the update that is in progress

    def copy(self) -> str:
        """
        Send the changes to the standby. Replace a standby that has failed for too long.

        :return: the standby's name
        :raises Failure: no manager that could run the app has a current copy; of the kind "busy" during a deployment
        """
        with self.transfer.lock:
            standby = self._require_primary().standby
            try:
                self._confirm_flushed(standby)
                standby = self._update_or_replace(standby)
            except ReplicationError as error:
                if error.kind != "busy":
                    self.transfer.problem = error.message
                    self._unpin_deleted_files()
                raise
            nested = self.pool.nested()[:MAX_NESTED_SHOWN]
            self.transfer.problem = "; ".join(f"{path!a} is a subvolume, which is not copied" for path in nested)
            self.forget_failures()
            return standby

    def flush(self) -> None:
        """Stop the app, and send its last writes to the standby. The caller holds the app's lock. Raise Failure."""
        self._flushed = None
        # With a timeout, because `move` takes the two locks in the other order.
        if not self.transfer.lock.acquire(timeout=FLUSH_TIMEOUT):
            raise ReplicationError("busy", "another copy is still running")
        try:
            if standby := self._require_primary().standby:
                self._flushed = self._stop_and_send(standby)
        finally:
            self.transfer.lock.release()

    def move(self, target: str = "", avoid: Sequence[str] = ()) -> str:
        """
        Stop the app, and hand it over with all its data.

        :param target: by default the standby, or else any manager that can run the app
        :param avoid: the managers that are no default target
        :return: the new primary, once Swarm pins the app there
        :raises Failure: unless the record was written, the app continues on this node
        """
        with self.transfer.lock:
            self.member.refresh()
            standby = self._require_primary().standby
            if target:
                candidates = [target]
            else:
                managers = [standby, *self._other_managers(standby)]
                candidates = [node for node in managers if node and node not in avoid]
            # Most of the data is sent while the app still runs.
            node = self._seed(candidates)
            with self.app.locked():
                self._hand_over(node)
        replicas.call(node, "await_primary", self.app.name)
        return node

    def end_handover(self) -> None:
        """Have the app started again if a move has stopped it, and then failed or died with the daemon."""
        if not os.path.exists(self._handover_file):
            return
        if fence.is_mounted(self.app.name):
            self.volume.fence()  # the supervisor starts the app when the lease is back
        files.remove(self._handover_file)

    def shut_down(self) -> None:
        """At the node's shutdown: stop the app, send its last writes, and ask the standby to wait for a reboot."""
        self.member.is_shutting_down = True
        standby = self.member.record.standby
        if not (self.app.is_leased() and standby):
            return
        self.member.ping_node(standby)
        with self.transfer.lock, self.app.locked():
            self._stop_and_send(standby)
            self.member.ping_node(standby)
            if not self.pool.nested():
                token = self.member.record.token
                replicas.call(standby, "confirm_final", self.app.name, timeout=self.member.timing.tick, token=token)

    def forget_failures(self) -> None:
        """Let the standby fail for all of `Timing.replace_standby` again before it is replaced."""
        self._failing_since = None

    def _require_primary(self) -> protocol.Record:
        record = self.member.record
        node = self.member.node
        if record.primary != node or self.pool.live_epoch != record.epoch:
            raise ReplicationError("refused", f"{node} does not have the data of {self.app.name}", "rpiomega status")
        return record

    def _hand_over(self, node: str) -> None:
        # Both nodes need Consul for the handover. Find that out while the app still runs.
        replicas.call(node, "read_token", self.app.name, timeout=self.member.timing.lease)
        self.member.refresh()
        files.write(self._handover_file, "")
        try:
            snapshot = self._stop_and_send(node)
            with self.volume.lock, self.member.consul:
                record = protocol.handed_over(self._require_primary(), node, snapshot.name)
                # The new primary starts at once, so this node's lease must end before the write.
                self.member.write(record, before=self.volume.fence)
        finally:
            self.end_handover()

    # -- choosing the standby ------------------------------------------------------------------------------

    def _update_or_replace(self, standby: str) -> str:
        """Send the changes to the standby, if there is one, or else to its successor. Return the receiver."""
        errors = []
        if standby:
            try:
                problem = self._send_while_running(standby)
                _require_no_problem(standby, problem)
                return standby
            except ReplicationError as error:
                if error.kind == "busy":
                    raise
                errors.append(error)

        if self._failing_since is None:
            self._failing_since = lease.now()
        is_overdue = lease.now() - self._failing_since > self.member.timing.replace_standby
        if standby in replicas.settings()["managers"] and not is_overdue:
            raise _combined(errors)

        node = self._seed(self._other_managers(standby), errors)
        with self.member.consul:
            self.member.write(protocol.with_standby(self._require_primary(), node))
        log.info("%s: %s is the standby", self.app.name, node)
        return node

    def _other_managers(self, standby: str) -> list[str]:
        """Return the managers without a role, beginning after this node, so that the copies are spread."""
        own = self.member.node
        names = sorted(replicas.settings()["managers"], key=lambda name: (name < own, name))
        return [name for name in names if name not in (own, standby)]

    def _seed(self, nodes: Sequence[str], earlier_errors: Sequence[ReplicationError] = ()) -> str:
        """Send a copy to the first manager that could run the app, and return its name; else raise all errors."""
        errors = list(earlier_errors)
        for node in nodes:
            try:
                problem = replicas.call(node, "prepare", self.app.name, version=self._version())
                _require_no_problem(node, problem)
                self._send_while_running(node)
                return node
            except ReplicationError as error:
                errors.append(error)
        raise _combined(errors)

    # -- sending -------------------------------------------------------------------------------------------

    def _send_while_running(self, node: str) -> str:
        """Bring a manager's copy up to date; return why that manager could not run the app, or ""."""
        their_snapshots = replicas.call(node, "offer", self.app.name)
        try:
            # During a deployment, the data may already belong to a version that is not installed yet.
            with self.app.locked(wait=False):
                snapshot = self._take_snapshot(their_snapshots)
            return self._send(node, snapshot)
        except OSError as error:
            cause = f"{self.member.node} cannot write to its pool ({error.strerror})"
            raise ReplicationError("pool", cause, "rpiomega status") from error

    def _confirm_flushed(self, standby: str) -> None:
        """
        While an unattended update may still be undone, tell the standby that its copy is the data to return to.

        A long migration would otherwise age the copy until it blocks a failover, with nobody there to force one.
        """
        update = journal.read(self.app.name)
        flushed = self._flushed
        if not update:
            self._flushed = None
        elif flushed and update.unattended and update.phase in journal.UNSETTLED:
            self._send(standby, replace(flushed, parent=flushed.name, complete_at=lease.now(), is_held_back=True))

    def _stop_and_send(self, node: str) -> Snapshot:
        """Stop the app, and send a manager the snapshot with its last writes. The caller holds the app's lock."""
        self.volume.stop()
        their_snapshots = replicas.call(node, "offer", self.app.name, timeout=STOPPED_TIMEOUT)
        snapshot = self._take_snapshot(their_snapshots)
        self._send(node, snapshot, STOPPED_TIMEOUT)
        return snapshot

    def _take_snapshot(self, their_snapshots: Sequence[str]) -> Snapshot:
        """Return a new snapshot, or the newest common one if neither the data nor the version has changed."""
        now = lease.now()
        with self.volume.lock:
            self._require_primary()
            version = self._version()
            common = set(their_snapshots) & set(self.pool.names())
            parent = max(common, default="")
            # In a busy pool, a needless snapshot is much faster than the proof that nothing has changed.
            if parent.endswith(naming.digest(version)) and not pool.is_busy() and self.pool.is_current(parent):
                name = parent
            else:
                name = self.pool.begin_snapshot(self.pool.live, version)
        return Snapshot(name, parent, version, complete_at=now)

    def _send(self, node: str, snapshot: Snapshot, timeout: float | None = None) -> str:
        """Make a snapshot the only one of this node and of a manager. Return the result of `Standby.receive`."""
        try:
            problem = self._call_receive(node, snapshot, timeout)
        except Failure:
            self.pool.delete_unfinished()
            raise
        if snapshot.is_new:
            self.pool.commit(snapshot.name)
            # Only now may the receiver delete the parent. If it misses this call, the next copy tells it.
            with contextlib.suppress(ReplicationError):
                self._call_receive(node, replace(snapshot, parent=snapshot.name), timeout)
        self.transfer.complete_at = snapshot.complete_at
        return problem

    def _call_receive(self, node: str, snapshot: Snapshot, timeout: float | None) -> str:
        change = self.pool.measure(snapshot.name, snapshot.parent) if snapshot.is_new else Change()
        with contextlib.closing(self.pool.send(snapshot.name, snapshot.parent)) as stream:
            problem: str = replicas.call(
                node,
                "receive",
                self.app.name,
                timeout=timeout,
                stream=stream if snapshot.is_new else (),
                name=snapshot.name,
                parent=snapshot.parent,
                version=snapshot.version,
                age=lease.now() - snapshot.complete_at,
                is_held_back=snapshot.is_held_back,
                added=change.added,
                freed=change.freed,
            )
        return problem

    def _unpin_deleted_files(self) -> None:
        """
        In a full pool, replace the last snapshot if it holds much deleted data, although nobody takes the new one.

        The standby keeps its copy, but the next one has to send all data. So a mere reboot of it is waited for.
        """
        if self._failing_since is None or lease.now() - self._failing_since < self.member.timing.reboot:
            return
        if space.spare_bytes() >= 0:
            return
        try:
            self._replace_pinning_snapshot()
        except (ReplicationError, OSError) as error:
            if os.strerror(errno.ENOSPC) not in str(error):
                raise
            # Many small files have used the metadata up. Then btrfs can only delete.
            self.pool.keep_only([])

    def _replace_pinning_snapshot(self) -> None:
        with self.app.locked(wait=False):
            snapshot = self._take_snapshot(self.pool.names())
        if not snapshot.is_new:
            return
        try:
            freed = self.pool.measure(snapshot.name, snapshot.parent).freed
            if freed > max(space.free_bytes(), space.EXHAUSTED):
                log.warning("%s: the pool is full, so the last copied snapshot is deleted", self.app.name)
                self.pool.commit(snapshot.name)
        finally:
            self.pool.delete_unfinished()

    def _version(self) -> str:
        if journal.phase(self.app.name) in journal.UNSETTLED:
            raise ReplicationError("busy", f"{self.app.name} is being updated", "try again afterwards")
        version = files.read(self.app.version_file)
        if not version:
            raise ReplicationError("busy", f"{self.app.name} has no version yet", "rpiomega deploy")
        return version


def _require_no_problem(node: str, problem: str) -> None:
    if problem:
        hint = "see `rpiomega help replication which-apps-can-be-replicated`"
        raise ReplicationError("refused", f"{node} cannot run it: {problem}", hint)


def _combined(errors: Sequence[ReplicationError]) -> ReplicationError:
    if not errors:
        return ReplicationError("refused", "there is no other manager", "rpiomega status")
    distinct_messages = dict.fromkeys(error.message for error in errors)
    return ReplicationError("refused", "; ".join(distinct_messages), errors[0].hint)
