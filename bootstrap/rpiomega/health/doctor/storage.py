"""Findings about a board's file systems and the speed of its SD card."""

from __future__ import annotations

from collections.abc import Iterator

from omega.core import damage
from rpiomega.health.finding import Finding
from rpiomega.node.doctor.storage import FileSystem, WriteLatency

FREE_MB_WARNING, FREE_MB_ERROR, BOOT_FREE_MB_WARNING = 2000, 1000, 20
FREE_INODES_ERROR = 5  # percent
# Milliseconds for a small synchronous write. Good SD cards have a median of 3 to 30.
MEDIAN_WRITE_WARNING, MEDIAN_WRITE_ERROR, SLOWEST_WRITE_WARNING = 100.0, 500.0, 2000.0


def file_systems(node: str, by_path: dict[str, FileSystem]) -> Iterator[Finding]:
    """Yield a finding for each file system that is read-only, or low on space or inodes."""
    for path, state in by_path.items():
        if state.read_only:
            yield Finding(node, "read-only", "error", f"{path} is read-only", _read_only_hint(node, path))
        yield from _space(node, path, state)
        if state.inodes is not None and state.inodes < FREE_INODES_ERROR:
            message = f"only {state.inodes} % of the inodes on {path} are free"
            yield Finding(node, "inodes", "error", message, f"on {node}: sudo du --inodes -xd3 {path} | sort -n | tail")


def _read_only_hint(node: str, path: str) -> str:
    """Return how to repair a file system. The kernel remounts it read-only after errors."""
    if path.startswith("/boot"):
        return f"on {node}: sudo umount {path} && sudo fsck.vfat -a $(findmnt -nso SOURCE {path}) && sudo mount {path}"
    return f"on {node}: sudo dmesg | grep -iE 'mmc|ext4|I/O error'; then check or replace the SD card"


def _space(node: str, path: str, state: FileSystem) -> Iterator[Finding]:
    message = f"only {state.free_mb} of {state.total_mb} MB free on {path}"
    if path.startswith("/boot"):
        if state.free_mb < BOOT_FREE_MB_WARNING:
            hint = f"on {node}: ls -la {path}; then remove the files that belong to neither the firmware nor the kernel"
            yield Finding(node, "space", "warning", f"{message}: a kernel update will not fit", hint)
    elif state.free_mb < FREE_MB_WARNING:
        hint = (
            f"on {node}: sudo apt-get clean, and `docker system df` shows what Docker uses; "
            f"`rpiomega bootstrap {node} --dry-run` shows whether the root file system can grow"
        )
        yield Finding(node, "space", "error" if state.free_mb < FREE_MB_ERROR else "warning", message, hint)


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
        hint = "use a class A2 SD card or a USB SSD; `sudo iotop -o` shows what is writing"
        yield Finding(node, "latency", "error" if median > MEDIAN_WRITE_ERROR else "warning", message, hint)


def damaged_state(node: str, messages: dict[str, str]) -> Iterator[Finding]:
    """Report the result of `rpiomega.node.doctor.damage.find`."""
    for component, message in messages.items():
        yield Finding(node, "damaged", "error", f"{component} cannot use its state: {message}", damage.HINT)
