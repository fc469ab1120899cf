"""Copies a directory from one node to another in several passes, so that little is left for the last one."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from omega.apps.node.transfer import directory
from omega.apps.node.transfer.rsync import CopyPass
from omega.apps.node.transfer.tree import Changes, Checksum
from omega.core import units
from omega.core.errors import NodeError
from omega.plans.cluster import Cluster

# While the app runs, the first pass copies all files, and the second verifies them. Further passes follow until one
# takes at most SHORT_PASS seconds, which estimates the downtime.
SHORT_PASS = 15.0
MAX_EXTRA_PASSES = 3


@dataclass
class Copier:
    """Copies the directory `path` of the node `source` to the directory `staging` on the node `target`.

    :param label: what the progress calls it; by default its path
    """

    path: str
    source: str
    target: str
    staging: str
    label: str = ""
    _last_pass: int | None = field(default=None, init=False)  # its start, by the source's clock

    def copy_live(self, cluster: Cluster) -> None:
        """Copy and verify data that is in use."""
        self._run_pass(cluster)
        seconds = self._run_pass(cluster, verify=True)
        for _ in range(MAX_EXTRA_PASSES):
            if seconds > SHORT_PASS:
                seconds = self._run_pass(cluster)

    def copy_final(self, cluster: Cluster) -> None:
        """Copy the last changes of a stopped app. Raise NodeError if the copy then differs from the original."""
        self._run_pass(cluster, final=True)

    def list_changes(self, cluster: Cluster, since: int | None, final: bool) -> Changes:
        """Return the source's changes since a time of its clock."""
        return cluster.call(self.source, directory.list_changes, self.path, since, final)

    def send(self, cluster: Cluster, copy_pass: CopyPass) -> int:
        """Run rsync on both ends, and return the bytes that the source has sent."""
        return cluster.copy(self.source, self.target, copy_pass)

    def checksum_original(self, cluster: Cluster, changed: list[str]) -> Checksum:
        """Return the source's checksum."""
        return cluster.call(self.source, directory.checksum_original, self.path, changed)

    def checksum_copy(self, cluster: Cluster, changed: list[str]) -> Checksum:
        """Return the target's checksum."""
        return cluster.call(self.target, directory.checksum_copy, self.staging, changed)

    def _run_pass(self, cluster: Cluster, verify: bool = False, final: bool = False) -> float:
        """Copy the changes since the last pass, and return the duration in seconds."""
        started = time.monotonic()
        changes = self.list_changes(cluster, self._last_pass, final)
        changed = None if self._last_pass is None else changes.files
        self._last_pass = changes.time
        sent = self.send(cluster, CopyPass(self.path, self.staging, changed, verify, final))

        summary = "live copy verified" if verify else "live copy"
        if final:
            checksum = self._compare(cluster, changes.files)
            summary = f"final copy of {units.count(checksum.files, 'file')} ({units.size(checksum.bytes)}) verified"
        seconds = time.monotonic() - started
        cluster.say(f"{self.label or self.path}: {summary}: {units.size(sent)} sent, {seconds:.1f} s")
        return seconds

    def _compare(self, cluster: Cluster, changed: list[str]) -> Checksum:
        with ThreadPoolExecutor() as workers:  # the app is down meanwhile
            original = workers.submit(self.checksum_original, cluster, changed)
            copy = self.checksum_copy(cluster, changed)
        if copy != original.result():
            hint = f"look for a process that writes to it on {self.source} (`lsof`), and for card errors (`dmesg`)"
            raise NodeError(f"the copy of {self.path} on {self.target} differs from the original", hint)
        return copy
