"""Findings about a board's file systems, its pool, the speed of its SD card, and damaged files."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from omega.apps.run.replicas import PoolState
from omega.cluster import damage
from omega.health.facts.model import JOURNAL, KEPT, LIST, RECORD, STATE, DamagedFile, FileSystem, WriteLatency
from omega.system import limits, mounts
from omega.system.units import size
from rpiomega.output.finding import Finding

REPLICATION_GUIDE = "see `rpiomega help replication troubleshooting`"
FORMATS_GUIDE = "`rpiomega help formats damaged-files`"
_CONSEQUENCES = {
    RECORD: "no command changes its app or stack",
    LIST: "what it lists is unknown",
    KEPT: "`rpiomega kept ls` lacks its data",
    JOURNAL: "an interrupted operation cannot finish",
    STATE: "its stopped services and finished jobs will start again",
}
MAX_KEPT_NAMES = 3
# Milliseconds for a small synchronous write. Good SD cards have a median of 3 to 30.
MEDIAN_WRITE_WARNING, MEDIAN_WRITE_ERROR, SLOWEST_WRITE_WARNING = 100.0, 500.0, 2000.0


def file_systems(node: str, by_path: dict[str, FileSystem], backup_disk: str = "") -> Iterator[Finding]:
    """Yield a finding for each file system that is low on space; for the system's, also if it cannot be written.

    :param backup_disk: its path, if this node has it. It has its own findings
    """
    for path, state in by_path.items():
        if state.is_system:
            yield from _system_disk(node, path, state)
        elif limits.is_nearly_full(state.free_mb, state.total_mb) and path != mounts.mount_point(backup_disk, by_path):
            hint = f"`rpiomega top {node}` shows what fills it"
            yield _with_kept_data(Finding(node, "space", "warning", _describe_space(path, state), hint), state)


def pool(node: str, state: PoolState) -> Iterator[Finding]:
    """Yield a finding if a manager's pool cannot be used, or is nearly full."""
    if state.problem:
        yield Finding(node, "pool", "error", f"it takes no part in replication: {state.problem}", REPLICATION_GUIDE)
    elif state.used > limits.POOL_USED_RATIO:
        hint = "delete an app's files or kept data (`rpiomega kept ls`), or increase `replication.size` and apply"
        yield Finding(node, "pool-full", "warning", f"its pool is {state.used:.0%} full", hint)


def _system_disk(node: str, path: str, state: FileSystem) -> Iterator[Finding]:
    if state.read_only:
        yield Finding(node, "read-only", "error", f"{path} is read-only", _read_only_hint(node, path))
    yield from _space(node, path, state)
    if state.inodes is not None and state.inodes < limits.FREE_INODES_PERCENT:
        message = f"only {state.inodes} % of the inodes on {path} are free"
        yield Finding(node, "inodes", "error", message, f"on {node}: sudo du --inodes -xd3 {path} | sort -n | tail")


def _read_only_hint(node: str, path: str) -> str:
    """Return how to repair a file system. The kernel remounts it read-only after errors."""
    if path.startswith("/boot"):
        return f"on {node}: sudo umount {path} && sudo fsck.vfat -a $(findmnt -nso SOURCE {path}) && sudo mount {path}"
    return f"its card or disk may be failing; on {node}: sudo dmesg | grep -iE 'mmc|ext4|I/O error'"


def _space(node: str, path: str, state: FileSystem) -> Iterator[Finding]:
    message = _describe_space(path, state)
    is_low = limits.is_nearly_full(state.free_mb, state.total_mb)
    is_critical = state.free_mb < limits.SYSTEM_FREE_MB
    if path.startswith("/boot"):
        if is_low:
            hint = f"on {node}: ls -la {path}; then remove the files that belong to neither the firmware nor the kernel"
            yield Finding(node, "space", "warning", f"{message}: a kernel update may not fit", hint)
    elif is_low or is_critical:
        hint = (
            f"`rpiomega top {node}` shows what fills it, and how to free space; "
            f"`rpiomega bootstrap {node} --dry-run` shows whether the root file system can grow"
        )
        yield _with_kept_data(Finding(node, "space", "error" if is_critical else "warning", message, hint), state)


def _with_kept_data(finding: Finding, state: FileSystem) -> Finding:
    """A node deletes no kept data to make room, so the owner must hear of it."""
    if not state.kept:
        return finding
    names = ", ".join(state.kept[:MAX_KEPT_NAMES])
    if len(state.kept) > MAX_KEPT_NAMES:
        names += f" and {len(state.kept) - MAX_KEPT_NAMES} more"
    hint = f"see `rpiomega kept ls`, and delete what you no longer need with `rpiomega kept rm`; {finding.hint}"
    return replace(finding, message=f"{finding.message}; it has kept data: {names}", hint=hint)


def _describe_space(path: str, state: FileSystem) -> str:
    return f"only {size(state.free_mb * 10**6)} of {size(state.total_mb * 10**6)} free on {path}"


def latency(node: str, writes: WriteLatency) -> Iterator[Finding]:
    """Yield a finding if synchronous writes fail or are slow."""
    median = writes.median_ms
    slowest = writes.slowest_ms
    if writes.error:
        message = f"cannot write to /var/tmp: {writes.error}"
        yield Finding(node, "latency", "error", message, "df -h; sudo dmesg | tail")
    elif median > MEDIAN_WRITE_WARNING or slowest > SLOWEST_WRITE_WARNING:
        message = (
            f"writes are slow (median {median:.0f} ms, slowest {slowest:.0f} ms); Swarm and Consul may lose leaders"
        )
        hint = f"the card may be busy (`rpiomega top {node}`); if not, use a class A2 SD card or a USB SSD"
        yield Finding(node, "latency", "error" if median > MEDIAN_WRITE_ERROR else "warning", message, hint)


def damaged_state(node: str, messages: dict[str, str]) -> Iterator[Finding]:
    """Yield a finding for each daemon that rejects its own files."""
    for component, message in messages.items():
        yield Finding(node, "damaged", "error", f"{component} cannot use its state: {message}", damage.HINT)


def damaged_files(node: str, damaged: list[DamagedFile]) -> Iterator[Finding]:
    """Yield a finding for each of rpiomega's stored files that a node can no longer read."""
    for file in damaged:
        message = f"{file.path} is damaged, so {_CONSEQUENCES[file.kind]}"
        yield Finding(node, "damaged-file", "error", message, _repair_hint(node, file))


def _repair_hint(node: str, file: DamagedFile) -> str:
    if file.copy:
        return f"rpiomega ssh {node} -- sudo cp -p {file.copy} {file.path}"
    if file.kind in (RECORD, LIST):
        return f"rpiomega restore file {node}:{file.path}; without a backup, see {FORMATS_GUIDE}"
    if file.kind == STATE:
        return f"rpiomega restart {file.path.split('/')[-2]}"
    return f"see {FORMATS_GUIDE}"
