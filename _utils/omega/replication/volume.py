"""
Make an app's folder on this node follow its record: promote a snapshot, mount it under the lease, and retire it.

A change of the record is the commit of each operation. `ReplicatedVolume.follow` completes one that was interrupted.
"""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import os
import shutil
import threading

from omega.apps.data import aside, store
from omega.apps.data.model import ASIDE, MOVED, Checkpoint
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.run import journal, lease, replicas
from omega.apps.run.replicas import ReplicationError
from omega.apps.run.runtime import STATE_FILE, App
from omega.replication import fence, host, memory, peers, pool, space
from omega.replication.member import Member
from omega.replication.pool import AppPool
from omega.replication.protocol import Record
from omega.system import files, layout, mounts, service_data
from omega.system.polling import until

FENCE_TIMEOUT = 60.0  # seconds for killed containers to end
log = logging.getLogger(__name__)


def _bypasses_copy(before: Record, after: Record, node: str) -> bool:
    """Return whether a node was the standby, and the app now has data that does not continue from its copy."""
    is_owners_choice = after.epoch >= memory.next_era(before.epoch)
    has_same_roles = (after.primary, after.standby) == (before.primary, before.standby)
    return before.standby == node and bool(after.primary) and is_owners_choice and not has_same_roles


class ReplicatedVolume:
    """The writable data of an app. All methods raise Failure, and hold `lock` while they change it."""

    def __init__(self, app: App, member: Member, own_pool: AppPool) -> None:
        self.app = app
        self.member = member
        self.pool = own_pool
        self.lock = threading.RLock()
        self.unchanged_base = ""  # of a retirement that found no later writes, until the new primary knows that
        self._remembered = member.memory.saved

    def has_data(self) -> bool:
        """Return whether this node has the data of the record's epoch, or the snapshot to promote."""
        record = self.member.record
        return self.pool.live_epoch == record.epoch or self.pool.has(record.base)

    def follow(self) -> None:
        """Take the next steps towards the role that the record gives this node."""
        with self.lock:
            record = self.member.view.record
            name = self.app.name
            self.remember()
            if not record or host.problem():
                return
            is_primary = record.primary == self.member.node
            is_takeover = bool(record.failed_over) and not self.pool.live
            self._leave_former_epoch(record)
            if (is_primary or not record.primary) and not self.has_data():
                self._adopt(record)
            elif is_primary and not self.pool.live:
                self._promote(record)
            elif not is_primary and self._restored_mode():  # its backups would pass it off as current
                kept = self._set_aside().location
                log.warning("%s: the older data of a backup is kept in %s", name, kept)
                self.app.remove(None)
            if self.pool.live and lease.is_held(name) and not replicas.is_mounted(name):
                if not is_takeover:  # this node may have been away, and Consul may have been restored meanwhile
                    peers.require_no_rival(name, self.member.node, record.epoch)
                self._mount()

    def remember(self) -> None:
        """Save the newest record on the card. Keep a standby's copy if the owner has chosen other data."""
        with self.lock:
            record = self.member.memory.record
            if _bypasses_copy(self._remembered, record, self.member.node) and self.pool.newest not in ("", record.base):
                log.warning("%s: the last copy is kept in %s", self.app.name, self.pool.keep_newest())
            self._remembered = record
            with contextlib.suppress(OSError):  # a full card must not prevent a failover
                self.member.memory.save(record)

    def _leave_former_epoch(self, record: Record) -> None:
        is_primary = record.primary == self.member.node
        if not (record.epoch and self.pool.live) or (is_primary and self.pool.live_epoch == record.epoch):
            return
        if is_primary and not record.base:
            os.rename(self.pool.live, self.pool.path(f"live-{record.epoch}"))
        else:
            self._retire(record)

    def fence(self) -> None:
        """End the lease, and wait until no container of the app is left."""
        self.member.revoke()
        until(lambda: fence.fence(self.app.name), FENCE_TIMEOUT, f"the containers of {self.app.name} to end", pause=0.1)

    def stop(self) -> None:
        """Stop the app gracefully. The caller holds the app's lock."""
        if version := self.app.installed():
            self.app.stop(version)

    def enable(self, mode: str) -> None:
        """Move the app's plain folder into the pool. The caller holds the app's lock, and starts the app again."""
        with self.lock:
            if not self.pool.live:
                self._import(self.member.refresh(), mode)
            self.follow()

    def disable(self) -> None:
        """Move the app's data out of the pool, into a plain folder. As for `enable`."""
        with self.lock:
            if not self.app.is_leased():
                raise ReplicationError("refused", f"this node has no lease for {self.app.name}", "rpiomega status")
            self.member.refresh()  # without Consul, fail before the app is stopped
            staging = f"{self.app.folder}.new"
            live = self.pool.live
            try:
                pool.copy_tree(live, staging, shutil.disk_usage(layout.APP_DATA).free, self.stop)
                fence.unmount(self.app.name)
                os.rename(staging, self.app.folder)
            finally:
                files.remove_tree(staging)
            files.sync_folder(layout.APP_DATA)
            self.switch_off()
            files.remove(lease.path(self.app.name))
            self.pool.delete(os.path.basename(live))
            if version := self._installed_with(""):
                files.write(self.app.version_file, version, 0o600)

    def switch_off(self) -> None:
        """Write a record without a primary. Unlike a missing key, it tells all nodes to delete their copies."""
        with self.member.consul:
            record = self.member.refresh()
            if record.primary or not record.index:
                self.member.write(Record(record.epoch + 1, index=record.index))

    def _installed_with(self, mode: str) -> str:
        version = self.app.installed()
        return dataclasses.replace(version, replicate=mode).to_text() if version else ""

    def _import(self, record: Record, mode: str) -> None:
        managers = replicas.settings()["managers"]
        if record.primary in managers and record.primary != self.member.node:
            raise ReplicationError("refused", f"{record.primary} is the primary of {self.app.name}", "rpiomega status")
        # A new card gets the app's folder from a backup, which is older than the standby's copy.
        if record.standby in managers and replicas.call(record.standby, "snapshots", self.app.name):
            hint = f"rpiomega move {self.app.name} --to {record.standby}"
            raise ReplicationError("refused", f"{record.standby} has a copy of {self.app.name}", hint)
        folder = os.path.realpath(self.app.folder)
        if disks := [point for point in mounts.known() if service_data.within(point, folder)]:
            raise ReplicationError("refused", f"a disk is mounted at {disks[0]}", "set the node's `app_data` instead")
        os.makedirs(folder, 0o700, exist_ok=True)
        try:
            imported = self.pool.create("import.new")
            pool.copy_tree(folder, imported, space.spare_bytes(), self.stop)
            base = self.pool.begin_snapshot(imported, self._installed_with(mode))
            self.pool.commit(base)
        finally:
            self.pool.delete("import.new")
        self.member.write(Record(record.epoch + 1, self.member.node, base=base, index=record.index))
        self._promote(self.member.record)
        store.delete(self.app, self._set_aside())

    def _adopt(self, record: Record) -> None:
        """Replicate the app again after `rpiomega reset`, or after its folder was restored on a new card."""
        if epoch := self.pool.live_epoch:
            if host.is_pinned_here(self.app.name) is not False:  # the labels may be gone too
                self.member.write(Record(epoch, self.member.node))
            return
        if (mode := self._restored_mode()) and host.is_pinned_here(self.app.name):
            with self.app.locked(wait=False):
                self._import(record, mode)

    def _restored_mode(self) -> str:
        """Return the app's mode if it should be replicated, but its data is a plain folder; otherwise ""."""
        version = self.app.installed() if os.path.exists(f"{self.app.folder}/{STATE_FILE}") else None
        return version.replicate if version and journal.phase(self.app.name) not in journal.RENAMING else ""

    def _promote(self, record: Record) -> None:
        log.info("%s: this node is the primary, from snapshot %s", self.app.name, record.base)
        if version := self.pool.version(record.base):
            files.write(self.app.version_file, version, 0o600)
        self.pool.clone(self.pool.path(record.base), f"live-{record.epoch}", read_only=False)

    def _mount(self) -> None:
        if os.path.isdir(naming.gate_of(self.app.name)):  # the app runs on a plain folder
            fence.fence(self.app.name)
        if service_data.has_content(self.app.folder):
            kept = self._set_aside().location
            log.warning("%s: the folder's former content is kept in %s", self.app.name, kept)
        os.makedirs(self.app.folder, 0o700, exist_ok=True)
        pool.run("mount", "--bind", self.pool.live, self.app.folder)
        files.remove(self.app.error_file)  # wakes a supervisor that waits for the lease

    def _set_aside(self) -> Checkpoint:
        folder = os.path.realpath(self.app.folder)
        checkpoint = store.create(self.app, ASIDE, MOVED, [Tree(folder)], self.app.data_state().version)
        aside.move(folder, checkpoint.place_of(folder))
        return checkpoint

    def _is_copied(self, record: Record) -> bool:
        """Return whether the new primary has started from all of this node's data."""
        return bool(record.base) and self.pool.is_current(record.base) and not self.pool.nested()

    def _retire(self, record: Record) -> None:
        """Remove the app from a former primary. Delete its data only if the new primary has started from all of it."""
        self.fence()
        fence.fence(self.app.name, kill_supervisor=True)  # its mount would keep the subvolume's space in use
        if self._is_copied(record):  # reported now, because the next step waits for a Docker that hangs
            self.unchanged_base = record.base
        self.app.remove(self.app.installed())
        if self._is_copied(record):
            self.pool.delete(os.path.basename(self.pool.live))
        else:
            kept = self.pool.keep_live()
            log.warning("%s: the writes that were not copied are kept in %s", self.app.name, kept)
        with contextlib.suppress(OSError):  # a backup would save the empty directory
            os.rmdir(self.app.folder)
        files.remove(lease.path(self.app.name))
