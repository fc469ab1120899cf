"""Grows the root file system to fill its disk, unless the image already did so at first boot.

Sources: growpart(1), resize2fs(8), dumpe2fs(8); the kernel's Documentation/ABI/stable/sysfs-block.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path

from omega.agent.step import Diff, Step
from omega.system import apt, process
from omega.system.errors import Failure

SECTOR = 512  # the unit of sizes in sysfs, on every disk
# Images leave some space after the last partition, for alignment and GPT's backup table.
SLACK = 16 << 20
LAST_PRIMARY = 4  # higher numbers are inside an extended partition, which would have to grow first
# With these files the owner tells Armbian not to fill the disk.
ARMBIAN_OPT_OUT = ("/root/.no_rootfs_resize", "/root/.rootfs_resize")


@dataclass(frozen=True)
class Partition:
    """A partition. Sizes are in bytes; `unallocated` is the space after it, or 0 if another partition follows."""

    device: str
    disk: str
    number: int
    size: int
    unallocated: int


def find_partition(mount: str) -> Partition | None:
    """Return the partition of a mount point; None if it is not directly on one (LVM, LUKS, Btrfs, overlay, NFS)."""
    device = os.stat(mount).st_dev
    folder = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    if not (folder / "partition").exists():
        return None
    disk = folder.parent
    start = _bytes(folder / "start")
    size = _bytes(folder / "size")
    is_last = all(_bytes(other) <= start for other in disk.glob("*/start"))
    unallocated = _bytes(disk / "size") - start - size if is_last else 0
    number = int((folder / "partition").read_text())
    return Partition(f"/dev/{folder.name}", f"/dev/{disk.name}", number, size, unallocated)


@dataclass
class Rootfs(Step[None]):
    """Grows an ext4 file system and its partition while it is mounted."""

    step_name = "rootfs"

    mount: str = "/"

    def check(self) -> Diff:
        diff = Diff()
        self.notes[:] = []
        if not self.board.live or self.board.container():
            return diff
        self._check_persistent()
        partition = find_partition(self.mount)
        if partition is None or any(map(self.board.exists, ARMBIAN_OPT_OUT)):
            return diff
        size = self._ext_size(partition.device)
        if size is None or partition.number > LAST_PRIMARY:
            if partition.unallocated > SLACK:
                unused = f"{_mb(partition.unallocated)} MB after {partition.device} are unused"
                self.notes.append(f"{unused}: only ext4 on a primary partition is grown automatically")
            return diff
        available = partition.size + partition.unallocated
        if partition.unallocated > SLACK or partition.size - size > SLACK:
            diff.add(f"grow {partition.device}: {_mb(size)} -> {_mb(available)} MB")
        return diff

    def apply(self) -> None:
        partition = find_partition(self.mount)
        assert partition  # `check` has found it
        if partition.unallocated > SLACK:
            if not self.board.has("growpart"):
                # growpart calls sfdisk, which is a separate package since bookworm.
                apt.install(["cloud-guest-utils", "fdisk"])
            command = ["growpart", partition.disk, str(partition.number)]
            process.must(command, f"see `sudo sfdisk -l {partition.disk}`", timeout=120, finish=True)
        hint = f"run `sudo resize2fs {partition.device}` on the board to see the error"
        process.must(["resize2fs", partition.device], hint, timeout=900, finish=True)

    def _check_persistent(self) -> None:
        """Raise Failure if the root is an in-memory overlay, on which no installation would persist."""
        words = (self.board.read("/proc/cmdline") or "").split()
        if "boot=overlay" in words or any(word.startswith("overlayroot=tmpfs") for word in words):
            cause = "the root file system is an overlay in memory: all changes are lost with the next boot"
            off = "switch it off (`sudo raspi-config nonint do_overlayfs 1`, or overlayroot.conf)"
            raise Failure(cause, f"{off}, reboot, then run the same command again")

    def _ext_size(self, device: str) -> int | None:
        """Return the size of an ext file system in bytes; None for another type."""
        if not self.board.has("dumpe2fs"):
            return None
        output = process.logged(["dumpe2fs", "-h", device]).stdout
        blocks = dict(re.findall(r"^Block (count|size):\s+(\d+)$", output, re.MULTILINE))
        return int(blocks["count"]) * int(blocks["size"]) if blocks else None


def _bytes(path: Path) -> int:
    return int(path.read_text()) * SECTOR


def _mb(size: int) -> int:
    return size // 1_000_000
