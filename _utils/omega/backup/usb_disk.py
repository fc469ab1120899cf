"""Finds a USB disk that the board does not use, and mounts it for the backups. No step formats a disk."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.apps.run import remount, requirements
from omega.repository import backup_disk
from omega.system import mounts, process, systemctl
from omega.system.errors import Failure
from omega.system.service_data import within

MOUNT_POINT = "/mnt/usb"
FSTAB = "/etc/fstab"
MANUAL_HINT = "mount it yourself, and use --disk: `rpiomega help backup mount-a-disk`"
AUTOMOUNT_UNIT = "mnt-usb.automount"  # systemd-fstab-generator(8) derives it from the entry
# Without the timeout, each access would block for 90 s while the disk is unplugged.
_OPTIONS = "nofail,nodev,nosuid,x-systemd.automount,x-systemd.device-timeout=10"
_OWNER = f"uid={backup_disk.SERVER_USER_ID},gid={backup_disk.SERVER_USER_ID}"  # for file systems without owners
# File system -> the last fields of its entry in fstab(5).
FILE_SYSTEMS = {
    "ext4": f"{_OPTIONS} 0 2",
    "btrfs": f"{_OPTIONS} 0 0",
    "xfs": f"{_OPTIONS} 0 0",
    "exfat": f"{_OPTIONS},{_OWNER} 0 0",
    "ntfs": f"{_OPTIONS},{_OWNER} 0 0",
}
LSBLK = ["lsblk", "--json", "--bytes", "--paths", "--output", "NAME,TRAN,SIZE,MODEL,MOUNTPOINT,FSTYPE"]
_DESKTOP_MOUNT = re.compile(r"(/run)?/media/[^/]+/[^/]+")  # udisks(8) mounts at /media/USER/LABEL
_SYSTEM_MOUNTS = {"/", "/boot", "/boot/firmware"}
_NOTHING_FOUND = 2  # the exit code of blkid(8), also if it cannot read the device
_SIGNATURE_BYTES = 1 << 20  # the superblocks of FILE_SYSTEMS are within these


@dataclass(frozen=True)
class UsbDisk:
    """The largest partition of a disk, or the whole disk if it has none.

    :param size: in bytes
    :param file_system: as blkid(8) names it; "" if there is none. `parse_disks` has it from udev, which may not know
    :param desktop_mounts: where the desktop has mounted the disk's partitions
    :param blocker: why the disk cannot be taken, such as ``it holds the system``; "" if it can
    """

    device: str
    model: str
    size: int
    file_system: str = ""
    uuid: str = ""
    desktop_mounts: tuple[str, ...] = ()
    blocker: str = ""


def parse_disks(devices: list[dict[str, Any]], fstab: Collection[str]) -> list[UsbDisk]:
    """Return the disks among lsblk's `devices` that the owner may have plugged in for the backups.

    :param fstab: the mount points in /etc/fstab, which are the owner's choice and never the desktop's
    """
    disks = []
    for disk in devices:
        points = _mount_points(disk)
        if disk["tran"] != "usb" and (not disk["tran"] or _SYSTEM_MOUNTS.intersection(points)):
            continue  # the card, zram or a loop device
        desktop_mounts = tuple(point for point in points if _DESKTOP_MOUNT.fullmatch(point) and point not in fstab)
        other_mounts = [point for point in points if point not in (MOUNT_POINT, *desktop_mounts)]
        largest = max(disk.get("children") or [disk], key=lambda partition: partition["size"])
        found = UsbDisk(largest["name"], (disk["model"] or "").strip(), largest["size"] or 0)
        found = replace(found, file_system=largest.get("fstype") or "")
        disks.append(replace(found, desktop_mounts=desktop_mounts, blocker=_blocker(disk, other_mounts)))
    return disks


def _mount_points(device: dict[str, Any]) -> list[str]:
    points = [device["mountpoint"]] if device["mountpoint"] else []
    for child in device.get("children", []):
        points += _mount_points(child)
    return points


def _blocker(disk: dict[str, Any], mount_points: list[str]) -> str:
    if _SYSTEM_MOUNTS.intersection(mount_points):
        return "it holds the system"
    if "[SWAP]" in mount_points:
        return "it is used as swap"
    if mount_points:
        return f"it is mounted at {mount_points[0]}"
    if not disk["size"]:
        return "it has no medium, or too little power"
    if disk["tran"] != "usb":
        return "it is not connected by USB"
    return ""


def list_usb_disks(board: Board) -> list[UsbDisk]:
    """Return the board's disks as `parse_disks` does, with the file systems of those that can be taken."""
    listed = process.must(LSBLK, MANUAL_HINT)
    devices = json.loads(listed.stdout)["blockdevices"]
    return [_examine(board, disk) for disk in parse_disks(devices, mounts.fstab(board.path(FSTAB)))]


def _examine(board: Board, disk: UsbDisk) -> UsbDisk:
    if disk.blocker:
        return disk
    for point in disk.desktop_mounts:
        if user := _user_of(board, point):
            return replace(disk, blocker=f"{user} uses it at {point}")
    return _probe(board, disk)


def _user_of(board: Board, point: str) -> str:
    """Return an app or container that would lose its files with a mount, or "". umount does not notice them."""
    for app in requirements.registered_apps():
        if any(requirement.path == point for requirement in requirements.registered(app)):
            return f"the app {app}"
    containers, error = api.docker(board, "/containers/json?all=true")
    if error and board.exists(api.DOCKER):
        raise Failure(f"Docker does not say whether a container uses {point}: {error}", "run the command again")
    for container in containers or []:
        for mount in container["Mounts"] or []:
            source = mount.get("Source") or "/"  # node_exporter and the like mount all of the host
            if source != "/" and (within(source, point) or within(point, source)):
                return f"the container {container['Names'][0].lstrip('/')}"
    return ""


def _probe(board: Board, disk: UsbDisk) -> UsbDisk:
    """Read the disk itself: lsblk asks udev, and calls a disk blank that udev has not read yet."""
    hint = "see `dmesg` on the node, and check the disk's cable and power"
    try:
        with open(board.path(disk.device), "rb") as device:
            device.read(_SIGNATURE_BYTES)
    except OSError as error:
        raise Failure(f"{disk.device} cannot be read: {error.strerror}", hint) from None
    probe = process.logged(["blkid", "--probe", "--output", "export", disk.device])
    if probe.returncode not in (0, _NOTHING_FOUND):
        raise Failure(f"the file system of {disk.device} cannot be identified: {probe.error}", MANUAL_HINT)
    values = process.parse_values(probe.stdout)
    return replace(disk, file_system=values.get("TYPE", ""), uuid=values.get("UUID", ""))


@dataclass
class MountUsbDisk(Step[None]):
    """Mounts a file system at MOUNT_POINT, now and whenever it is plugged in.

    If it cannot be mounted, /etc/fstab is unchanged.

    :param file_system: a key of FILE_SYSTEMS
    :param desktop_mounts: the mount points to unmount first
    """

    step_name = "usb_disk"

    uuid: str
    file_system: str
    desktop_mounts: tuple[str, ...] = ()

    def check(self) -> Diff:
        diff = self._fstab().diff(self.board)
        if diff and self.board.glob(f"{MOUNT_POINT}/*") + self.board.glob(f"{MOUNT_POINT}/.*"):
            hint = f"if that is the disk, add it to {FSTAB} and use --disk; otherwise unmount it, or move the files"
            raise Failure(f"{MOUNT_POINT} is not empty", hint)
        if backup_disk.mount_problem(self.board.path(MOUNT_POINT)):
            diff.add(f"mount {MOUNT_POINT}")
        if self._needs_automount():
            diff.add(f"start {AUTOMOUNT_UNIT}")
        return diff

    def apply(self) -> None:
        for point in self.desktop_mounts:
            # Never lazy or forced: a program may still be writing there.
            process.must(["umount", point], "close the programs that use the disk, and run the command again")
        former = File(FSTAB, self.board.read(FSTAB))
        self._fstab().apply(self.board)
        try:
            remount.mount(MOUNT_POINT)
        except remount.MountError as error:
            former.apply(self.board)
            raise Failure(f"the disk cannot be mounted: {error.message}", "see `dmesg` on the node") from None
        systemctl.daemon_reload()
        if self._needs_automount():
            # systemd starts the unit only on a free mount point. The next access, by `verify`, mounts the disk again.
            process.must(["umount", MOUNT_POINT], f"stop what uses {MOUNT_POINT}, and run the command again")
            systemctl.must("start", AUTOMOUNT_UNIT)

    def _needs_automount(self) -> bool:
        """Return whether the unit that mounts the disk after a replug can run, and does not. A boot would start it."""
        if self.board.container():  # without udev, systemd never sees the device
            return False
        unit = self.board.units([AUTOMOUNT_UNIT], ["CanStart", "ActiveState"])[AUTOMOUNT_UNIT]
        return unit.get("CanStart") == "yes" and unit.get("ActiveState") != "active"

    def _fstab(self) -> File:
        """Return /etc/fstab with the disk's entry. Raise Failure if another entry has the disk, or its place."""
        if not re.fullmatch(r"[\w-]+", self.uuid):
            raise Failure("the disk's file system has no UUID", MANUAL_HINT)
        lines = (self.board.read(FSTAB) or "").splitlines()
        entry = [f"UUID={self.uuid}", MOUNT_POINT]
        for line in lines:
            fields = line.split()[:2]
            if fields == entry:
                return File(FSTAB, self.board.read(FSTAB))
            if set(fields) & set(entry) and not fields[0].startswith("#"):
                raise Failure(f"{FSTAB} has the entry `{' '.join(fields)}`", f"remove that line, or {MANUAL_HINT}")
        lines.append(" ".join([*entry, self.file_system, FILE_SYSTEMS[self.file_system]]))
        return File(FSTAB, "\n".join(lines) + "\n")
