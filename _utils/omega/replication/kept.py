"""The daemon's part of `rpiomega kept`: start an app from a kept snapshot of this node, or delete one."""

from __future__ import annotations

from dataclasses import replace

from omega.apps.run import lease
from omega.apps.run.replicas import ReplicationError
from omega.replication import memory, peers, protocol
from omega.replication.protocol import Record
from omega.replication.transfer import TransferState
from omega.replication.volume import ReplicatedVolume
from omega.system import events
from omega.system.polling import until


class KeptSnapshots:
    """The kept snapshots of an app on this node. The methods raise Failure."""

    def __init__(self, volume: ReplicatedVolume, transfer: TransferState) -> None:
        self.volume = volume
        self.transfer = transfer
        self.app = volume.app
        self.member = volume.member
        self.pool = volume.pool

    def restore(self, name: str, version: str) -> None:
        """
        Make this node the primary, with the data of a kept snapshot. `ReplicatedVolume.follow` keeps the present data.

        :param version: the text of the `AppVersion` that wrote the snapshot
        :raises ReplicationError: another manager runs the app, or it is not replicated
        """
        with self.transfer.lock:
            self._require(name)
            record = self.member.refresh()
            if record.index and not record.primary:
                raise ReplicationError("refused", f"{self.app.name} is not replicated", "rpiomega deploy --replicate")
            if record.primary != self.member.node:
                record = protocol.handed_over(self._outwait_lease(record), self.member.node, name)
            elif not self.volume.has_data():
                record = replace(record, standby="")  # which then keeps its copy: see `ReplicatedVolume.remember`
            self.pool.save_version(name, version)
            restored = Record(memory.next_era(record.epoch), self.member.node, record.standby, base=name)
            with self.app.locked():
                try:
                    self.volume.stop()
                    with self.volume.lock:
                        self.member.write(replace(restored, index=record.index), before=self.volume.fence)
                finally:
                    self.volume.fence()  # the supervisor starts the app again when the lease is back
                self.volume.follow()
        events.record(f"{self.app.name} was started from {name}", "warning")

    def delete(self, name: str) -> None:
        """Delete a kept snapshot, unless the app is about to start from it."""
        with self.volume.lock:
            self._require(name)
            record = self.member.memory.record
            if (record.primary, record.base) == (self.member.node, name) and self.pool.live_epoch != record.epoch:
                raise ReplicationError("refused", f"{self.app.name} is starting from {name}", "rpiomega status")
            self.pool.delete(name)

    def _require(self, name: str) -> None:
        if name not in self.pool.names("kept-.*"):
            raise ReplicationError("refused", f"{self.app.name} has no kept snapshot {name!a}", "rpiomega kept ls")

    def _outwait_lease(self, record: Record) -> Record:
        """Wait until the primary's lease must have ended, and return the record, which has not changed meanwhile."""
        peers.require_no_rival(self.app.name, self.member.node, record.epoch)
        with self.member.consul:
            self.member.write(record)  # with another token, which renews no lease until the primary writes again
            written = self.member.record
        timing = self.member.timing
        wait = timing.takeover + timing.vouch
        end = lease.now() + wait
        until(lambda: lease.now() >= end, 2 * wait, f"the lease of {record.primary} to end")
        if self.member.refresh() != written:
            raise ReplicationError("refused", f"another manager is starting {self.app.name}", "try again")
        peers.require_no_rival(self.app.name, self.member.node, record.epoch)
        return written
