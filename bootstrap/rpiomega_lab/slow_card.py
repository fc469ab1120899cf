"""
A stand-in for a slow SD card: the host's kernel throttles the writes to the loop device of `diary.ADD_CARD`.

It needs root and a lab of containers. Reads and flushes stay fast, unlike on a real card. The limits are per cgroup:
with cgroup v1, the node's processes and the kernel's threads each get the full rate; with v2, the kernel charges the
write-back of files to the node, but not all metadata (Linux, admin-guide/cgroup-v2.rst, "Writeback").
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from rpiomega_lab import diary, engine, pi
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

BYTES_PER_SECOND = 10_000_000
WRITES_PER_SECOND = 500
CGROUPS = Path("/sys/fs/cgroup")
BLKIO = CGROUPS / "blkio"  # exists only with cgroup v1
# On a board, this script limits the pool's queue and write-back cache. In a container, it finds /sys read-only.
POOL_SCRIPT = "/usr/local/lib/rpiomega/pool.sh"
LIMIT_CACHE = f"[ ! -e {POOL_SCRIPT} ] || unshare --mount sh -c 'mount -o remount,rw /sys && {POOL_SCRIPT}'"


def slow_down(lab: Lab, node: str) -> None:
    """
    Throttle the card of a running node, until `speed_up` or the node's next boot. Raise LabError.

    Always call `speed_up`, also after killing the node: a limit may pass to the next user of the loop device.
    """
    speed_up(lab, node)
    container = pi.find(engine.connect(), lab, node)
    device = engine.run(container, ["mountpoint", "--fs-devno", diary.CARD])
    engine.run(container, LIMIT_CACHE)
    root = BLKIO if BLKIO.exists() else CGROUPS
    cgroups = list(root.glob(f"*/*{container.id}*"))
    if not cgroups:
        raise LabError(f"cannot slow the card of {node} down: its container has no cgroup in {root}")
    if root == BLKIO:
        cgroups.append(root)
    _record(lab, node).write_text("\n".join([device, *map(str, cgroups)]))
    try:
        for cgroup in cgroups:
            throttle(cgroup, device, BYTES_PER_SECOND, WRITES_PER_SECOND)
    except OSError as error:
        raise LabError(f"cannot slow the card of {node} down: {error}", "run as root") from error


def speed_up(lab: Lab, node: str) -> None:
    """Undo `slow_down`, if it was called. The node may be off."""
    record = _record(lab, node)
    if not record.exists():
        return
    device, *cgroups = record.read_text().splitlines()
    for cgroup in cgroups:
        with contextlib.suppress(FileNotFoundError, PermissionError):  # the node is off, or `slow_down` was refused
            throttle(Path(cgroup), device, 0, 0)
    record.unlink()


def throttle(cgroup: Path, device: str, bytes_per_second: int, writes_per_second: int) -> None:
    """Limit a cgroup's writes to the device MAJOR:MINOR; 0 removes a limit. Raise OSError."""
    if cgroup.is_relative_to(BLKIO):
        (cgroup / "blkio.throttle.write_bps_device").write_text(f"{device} {bytes_per_second}")
        (cgroup / "blkio.throttle.write_iops_device").write_text(f"{device} {writes_per_second}")
    else:
        (cgroup / "io.max").write_text(f"{device} wbps={bytes_per_second or 'max'} wiops={writes_per_second or 'max'}")


def _record(lab: Lab, node: str) -> Path:
    return lab.folder / f"{node}.slow-card"
