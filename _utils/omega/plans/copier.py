"""Copies a directory from one node to another in several passes, so that little is left for the last one."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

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
    :param excluded: relative paths that are not copied
    """

    path: str
    source: str
    target: str
    staging: str
    label: str = ""
    excluded: list[str] = field(default_factory=list)
    _last_pass: int | None = field(default=None, init=False)  # its start, by the source's clock
    _copied: list[str] = field(default_factory=list, init=False)  # the copy's `Checksum.directories` after it

    def copy_live(self, cluster: Cluster) -> None:
        """Copy and verify data that is in use."""
        self._run_live_pass(cluster)
        seconds = self._run_live_pass(cluster, verify=True)
        for _ in range(MAX_EXTRA_PASSES):
            if seconds > SHORT_PASS:
                seconds = self._run_live_pass(cluster)
        self._copied = self.checksum_copy(cluster, Changes(0, [])).directories

    def copy_final(self, cluster: Cluster) -> None:
        """Copy the last changes of a stopped app. Raise NodeError if the copy then differs from the original."""
        started = time.monotonic()
        changes, sent = self._run_pass(cluster, final=True)
        with ThreadPoolExecutor() as workers:  # the app is down meanwhile
            original = workers.submit(self._checksum_original, cluster, changes)
            copy = self.checksum_copy(cluster, changes)
        if copy.digest != original.result().digest:
            hint = f"look for a process that writes to it on {self.source} (`lsof`), and for card errors (`dmesg`)"
            raise NodeError(f"the copy of {self.path} on {self.target} differs from the original", hint)
        summary = f"final copy of {units.count(changes.count, 'file')} ({units.size(changes.size)}) verified"
        self._report(cluster, summary, sent, started)

    def send(self, cluster: Cluster, copy_pass: CopyPass) -> int:
        """Run rsync on both ends, and return the bytes that the source has sent."""
        return cluster.copy(self.source, self.target, copy_pass)

    def checksum_copy(self, cluster: Cluster, changes: Changes) -> Checksum:
        """Return the target's checksum."""
        return cluster.call(self.target, directory.checksum_copy, self.staging, changes)

    def _checksum_original(self, cluster: Cluster, changes: Changes) -> Checksum:
        return cluster.call(self.source, directory.checksum_original, self.path, changes, self.excluded)

    def _run_live_pass(self, cluster: Cluster, verify: bool = False) -> float:
        """Return its duration in seconds."""
        started = time.monotonic()
        _, sent = self._run_pass(cluster, verify)
        self._report(cluster, "live copy verified" if verify else "live copy", sent, started)
        return time.monotonic() - started

    def _run_pass(self, cluster: Cluster, verify: bool = False, final: bool = False) -> tuple[Changes, int]:
        """Copy the changes since the last pass. Return them, and the bytes that were sent."""
        copied = self._copied if final else None
        changes = cluster.call(self.source, directory.list_changes, self.path, self._last_pass, copied, self.excluded)
        copy_pass = CopyPass(self.path, self.staging, changes.files, verify, final, self.excluded, changes.skipped)
        if self._last_pass is None:
            copy_pass = replace(copy_pass, changed=None, size=changes.size)
        self._last_pass = changes.time
        return changes, self.send(cluster, copy_pass)

    def _report(self, cluster: Cluster, summary: str, sent: int, started: float) -> None:
        seconds = time.monotonic() - started
        cluster.say(f"{self.label or self.path}: {summary}: {units.size(sent)} sent, {seconds:.1f} s")
