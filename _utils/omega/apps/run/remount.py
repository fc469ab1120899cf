"""Detach a failed mount, and mount its entry of /etc/fstab as a boot would. systemd tries that only once."""

from __future__ import annotations

import contextlib
import os
import re

from omega.system import mounts, process
from omega.system.errors import ClassifiedFailure

TIMEOUT = 90.0  # seconds, as for a mount unit
FSCK_TIMEOUT = 86400.0
UDEV_LINKS = "/dev/disk"
_ERRORS_LEFT = 4  # a bit of the exit code in fsck(8)


class MountError(ClassifiedFailure):
    """`kind`: unplugged, damaged (fsck needs the owner's decision), or failed."""


def detach(point: str) -> None:
    """Unmount a file system without accessing it, even if it is in use. Raise MountError."""
    result = process.run(["umount", "--lazy", "--no-canonicalize", "--internal-only", point], TIMEOUT)
    if result.returncode:
        raise MountError("failed", result.error)


def remove_mount_point(point: str) -> None:
    """Remove an empty directory on which nothing is mounted, so that no program fills the card in place of the disk."""
    with contextlib.suppress(OSError):
        os.rmdir(point)


def mount(point: str) -> None:
    """Mount an entry of /etc/fstab, after fsck if its sixth field asks for that. Raise MountError."""
    columns = ["--noheadings", "--first-only", "--output", "SOURCE,PASSNO"]
    entry = process.run(["findmnt", "--fstab", *columns, "--mountpoint", point], TIMEOUT)
    if entry.returncode:
        raise MountError("failed", "it is not in /etc/fstab")
    source, fsck_pass = entry.stdout.strip().rsplit(maxsplit=1)
    if _is_unplugged(source):
        raise MountError("unplugged", f"{source} is not connected")
    if fsck_pass != "0":
        _check(source)
    result = process.run(["mount", "--options", "X-mount.mkdir", "--target", point], TIMEOUT)
    if point not in mounts.known("1"):  # with `nofail`, the exit code is 0 without the device
        reason = result.stderr.strip().partition("\n")[0]
        raise MountError("failed", reason or f"{source} is not connected")


def _is_unplugged(source: str) -> bool:
    """Ask udev. Without its link, mount would search all disks for a UUID or label, and wake them."""
    tag = re.fullmatch(r'((?:PART)?(?:UUID|LABEL))="?([\w.-]+)"?', source)
    if tag and os.path.isdir(UDEV_LINKS):
        return not os.path.exists(f"{UDEV_LINKS}/by-{tag[1].lower()}/{tag[2]}")
    # For a missing image, mount would take any loop device whose file has that name, even in another container.
    is_file = re.fullmatch(r"/dev/.+|(/[\w.-]+)+", source)
    return bool(is_file) and not os.path.exists(source)


def _check(source: str) -> None:
    """Make only the repairs that are safe without a question, with the options of systemd-fsck."""
    result = process.run(["fsck", "-a", "-T", "-l", "-M", source], FSCK_TIMEOUT)
    if result.returncode == _ERRORS_LEFT:
        raise MountError("damaged", f"fsck cannot repair {source} by itself")
    if result.returncode & _ERRORS_LEFT and not result.aborted:  # with I/O errors, which may pass
        raise MountError("failed", f"fsck cannot finish on {source}")
