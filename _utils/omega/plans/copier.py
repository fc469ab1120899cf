"""Copies directories from one node to another in `passes`, so that little is left when their apps stop."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from omega.apps.data import passes
from omega.apps.migrate import directory
from omega.apps.migrate.rsync import CopyPass
from omega.apps.migrate.tree import Changes, Checksum
from omega.plans.cluster import Cluster
from omega.system import units
from omega.system.errors import NodeError, Refused

SHORT_PASS = 5.0  # seconds of a pass over all directories, after which another would not shorten the downtime
# The bytes by which the data may have grown when the apps stop. A changed file does not count: rsync sends only its
# differences, and a database changes whenever it stops.
MAX_GROWTH = 200_000_000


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
    synced_at: float = field(default=-math.inf, init=False)  # the `time.monotonic` at which the last live pass began
    _live: Changes | None = field(default=None, init=False)  # of that pass
    _copied: list[str] = field(default_factory=list, init=False)  # the copy's `Checksum.directories` after it
    _last: Changes | None = field(default=None, init=False)  # from `list_last_changes`

    def copy_live(self, cluster: Cluster) -> None:
        """Copy and verify data that is in use."""
        self.run_live_pass(cluster)
        self.run_live_pass(cluster, verify=True)

    def run_live_pass(self, cluster: Cluster, verify: bool = False) -> None:
        """Copy what has changed since the last pass."""
        self.synced_at = time.monotonic()
        changes = self._list_changes(cluster, None)
        sent = self._send_changes(cluster, changes, verify=verify)
        self._live = changes
        self._report(cluster, "live copy verified" if verify else "live copy", sent, self.synced_at)

    def read_digests(self, cluster: Cluster) -> None:
        """After the last live pass, find out which directories the final one may skip."""
        self._copied = self.checksum_copy(cluster, Changes(0, [])).directories

    def list_last_changes(self, cluster: Cluster) -> int:
        """Walk the data of the stopped app, for `copy_final`. Return the bytes by which it has grown."""
        self._last = self._list_changes(cluster, self._copied)
        return max(0, self._last.size - (self._live.size if self._live else 0))

    def copy_final(self, cluster: Cluster) -> None:
        """Copy the last changes of a stopped app. Raise NodeError if the copy then differs from the original."""
        started = time.monotonic()
        changes = self._last or self._list_changes(cluster, self._copied)
        sent = self._send_changes(cluster, changes, final=True)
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

    def _list_changes(self, cluster: Cluster, copied: list[str] | None) -> Changes:
        since = self._live.time if self._live else None
        return cluster.call(self.source, directory.list_changes, self.path, since, copied, self.excluded)

    def _send_changes(self, cluster: Cluster, changes: Changes, verify: bool = False, final: bool = False) -> int:
        copy_pass = CopyPass(self.path, self.staging, changes.files, verify, final, self.excluded, changes.skipped)
        if not self._live:
            copy_pass = replace(copy_pass, changed=None, size=changes.size)
        return self.send(cluster, copy_pass)

    def _report(self, cluster: Cluster, summary: str, sent: int, started: float) -> None:
        seconds = time.monotonic() - started
        cluster.say(f"{self.label or self.path}: {summary}: {units.size(sent)} sent, {seconds:.1f} s")


def stop_when_little_is_left(
    cluster: Cluster,
    copiers: Sequence[Copier],
    stop: Callable[[], object],
    resume: Callable[[], object],
    for_each: Callable[[Callable[[Copier], int], Sequence[Copier]], Iterable[int]] = map,
) -> None:
    """
    After `Copier.copy_live` of all directories of some apps, stop the apps for `Copier.copy_final`.

    The first directory may be hours old by then, so all catch up together.

    :param resume: undoes `stop`. After a Failure, that is left to the caller
    :param for_each: like `map`; may be parallel
    :raises Refused: ``busy``: the data grows faster than it is copied
    """

    def run_pass() -> None:
        for copier in copiers:
            copier.run_live_pass(cluster)

    duration = max((time.monotonic() - copier.synced_at for copier in copiers), default=0.0)
    for factor in passes.LIMIT_FACTORS:
        passes.catch_up(run_pass, SHORT_PASS, duration)
        for copier in copiers:
            copier.read_digests(cluster)
        stop()
        growth = sum(for_each(lambda copier: copier.list_last_changes(cluster), copiers))
        if growth <= MAX_GROWTH * factor:
            return
        if factor != passes.LIMIT_FACTORS[-1]:
            cluster.say(f"{units.size(growth)} have just been added: starting again, to copy them without downtime")
            resume()
        duration = math.inf
    cause = f"the data grows faster than it is copied: {units.size(growth)} were left when it was stopped"
    raise Refused("busy", cause, "try again when less is written; or first stop the app, for the whole copy")
