"""
Keeps an app that mounts a whole disk away from the kept data of all apps, which is at the top of that disk.

An empty directory covers that folder, as in `backup_guard`. To mount the folder itself takes the permission for root
access: see `omega.apps.model.mounts`.
"""

from __future__ import annotations

import os
import re
from dataclasses import replace
from typing import Any

from omega.apps.model import mounts as app_mounts
from omega.apps.model.version import AppVersion
from omega.system import layout, mounts, service_data
from omega.system.service_data import within

# Docker must be able to create the covered folder. It cannot on a read-only disk, or on a share that squashes root.
_DISK_KINDS = re.compile(r"bcachefs|btrfs|exfat|ext[234]|f2fs|fuse\.mergerfs|fuseblk|ntfs3|vfat|xfs|zfs")


def with_covers(version: AppVersion) -> AppVersion:
    """Return a version whose containers on this node see an empty directory in place of each disk's kept data."""
    table = mounts.table().values()
    shares = [item.point for item in table if service_data.is_share(item.kind)]
    disks = [item.point for item in table if _is_data_disk(item)]
    folders = {alias for disk in disks for alias in mounts.aliases(f"{disk}/{layout.KEPT_ON_DISK}")}
    services = {}
    for name, service in version.services.items():
        targets = {target for mount in service["volumes"] for target in _targets(version, mount, folders, shares)}
        targets -= {mount["target"] for mount in service["volumes"]}
        covers = [_cover(version.name, target) for target in sorted(targets)]
        services[name] = {**service, "volumes": [*service["volumes"], *covers]}
    return replace(version, compose={**version.compose, "services": services})


def _cover(app: str, target: str) -> dict[str, Any]:
    """It is writable, because many images run `chown -R` on their data, and end if that fails."""
    source = f"{layout.APP_RUNTIME}/{app}/kept-cover"
    return {"type": "bind", "source": source, "target": target, "bind": {"create_host_path": True}}


def _targets(version: AppVersion, mount: dict[str, Any], folders: set[str], shares: list[str]) -> list[str]:
    """Return the paths in the container at which a mount lets it change the `folders` of kept data."""
    source = _writable_source(version, mount)
    if not source:
        return []
    real = app_mounts.real_path(source, shares)  # an app must stop even if a share hangs
    reached = [folder for folder in folders if folder != real and within(folder, real)]
    reached = [folder for folder in reached if not os.path.isfile(os.path.dirname(folder))]  # a file's bind mount
    return [os.path.join(mount["target"], os.path.relpath(folder, real)) for folder in reached]


def _writable_source(version: AppVersion, mount: dict[str, Any]) -> str:
    """Return the directory of the node that a mount can change, outside the apps' folders; or ""."""
    source = mount.get("source", "")
    if mount["type"] == "volume":
        source = app_mounts.bound_directory(version.compose["volumes"][source])
    if mount.get("read_only") or not source.startswith("/"):
        return ""
    if service_data.is_system_path(source) or within(source, layout.APP_DATA):
        return ""
    # A cover would keep the owner from unmounting a disk, which is what this option is for.
    if mount.get("bind", {}).get("propagation", "rprivate") != "rprivate":
        return ""
    return str(source)


def _is_data_disk(mount: mounts.MountedFileSystem) -> bool:
    if not _DISK_KINDS.fullmatch(mount.kind) or mount.options & {"ro", *mounts.REFUSING}:
        return False
    return not service_data.is_system_path(mount.point) and not within(mount.point, layout.APP_DATA)
