"""
Keeps an app that mounts the backup disk away from the cluster's backups.

In a bind mount of the directory that contains their folder, an empty read-only mount covers the folder, and a container
can neither rename nor remove a mount point. Any other writable mount that reaches the backups is refused: from further
up, a container could rename a parent, and its next start would cover the wrong directory.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from omega.apps.model import mounts as app_mounts
from omega.apps.model.mounts import Mount
from omega.apps.model.version import AppVersion
from omega.system import files, layout, mounts
from omega.system.errors import Failure
from omega.system.service_data import NETWORK_FILE_SYSTEMS, within

# These may have a second name for the folder, such as RPIOME~1, which no mount covers.
_UNCOVERABLE = (*NETWORK_FILE_SYSTEMS, "fuse", "fuseblk", "msdos", "ntfs", "ntfs3", "vfat")


def served_folder() -> str:
    """Return the backups' folder if this node has the backup disk, mounted or not; otherwise ""."""
    return (files.read(layout.BACKUP_FOLDER) or "").strip()


def with_covers(version: AppVersion) -> AppVersion:
    """Return a version whose containers on this node see an empty directory in place of the backups."""
    folder = served_folder()
    if not folder:
        return version
    # No tmpfs, with which `volumes_from` fails.
    empty = f"{layout.APP_RUNTIME}/{version.name}/empty"
    cover = {"type": "bind", "source": empty, "read_only": True, "bind": {"create_host_path": True}}
    services = {}
    for name, service in version.services.items():
        parents = [mount["target"] for mount in service["volumes"] if _can_cover(mount, folder)]
        targets = [os.path.join(parent, os.path.basename(folder)) for parent in parents]
        covers = [{**cover, "target": target} for target in targets]
        services[name] = {**service, "volumes": [*service["volumes"], *covers]}
    return replace(version, compose={**version.compose, "services": services})


def problems(
    version: AppVersion, served: str, bound: Sequence[Mount] = (), hanging: Sequence[str] = ()
) -> Iterator[Failure]:
    """
    Yield the mounts that reach the backups even `with_covers`, except those that the owner has allowed as root access.

    :param served: the `served_folder`
    :param bound: the directories that its existing volumes bind
    :param hanging: as for `omega.apps.model.mounts.link_problems`
    """
    folder = served or app_mounts.backup_folder()
    if not folder:
        return
    uncovered = {
        name: {"volumes": [mount for mount in service["volumes"] if not (served and _can_cover(mount, served))]}
        for name, service in version.services.items()
    }
    aliases = mounts.aliases(folder)
    aliases |= mounts.pool_aliases(aliases)
    for mount in dict.fromkeys([*app_mounts.of_compose({**version.compose, "services": uncovered}), *bound]):
        if not mount.writable or mount.is_system:
            continue
        real = app_mounts.real_path(mount.path, hanging)
        # On another node, that path is another disk, unless both have mounted the same NAS.
        if any(app_mounts.overlap(real, alias) for alias in aliases) and (served or os.path.lexists(folder)):
            cause = f"with {mount.path}, the app could delete the cluster's backups in {folder}"
            yield Failure(cause, "add `:ro` to that mount, or mount another directory of the disk")


def is_exposed(pid: int) -> bool:
    """Return whether a process has a writable mount of the folder's parent, but no cover on the folder."""
    parent, name = os.path.split(served_folder())
    own = mounts.table()
    disk = own.get(mounts.mount_point(parent, own))
    try:
        seen = mounts.table(str(pid))
    except OSError:  # it has ended
        return False
    if not disk:
        return False
    root = os.path.normpath(os.path.join(disk.root, os.path.relpath(parent, disk.point)))
    views = [mount for mount in seen.values() if (mount.device, mount.root) == (disk.device, root)]
    return any("ro" not in view.options and os.path.join(view.point, name) not in seen for view in views)


def _can_cover(mount: dict[str, Any], folder: str) -> bool:
    """Touches no share, because an app must stop even if one hangs."""
    if mount["type"] != "bind" or mount.get("read_only"):
        return False
    if mount.get("bind", {}).get("propagation", "rprivate") != "rprivate":  # a remounted disk would hide the cover
        return False
    kinds = {point: kind for point, (kind, _) in mounts.fstab().items()}
    kinds |= {point: kind for point, kind in mounts.known().items() if kind != "autofs"}
    uncoverable = [point for point, kind in kinds.items() if kind.partition(".")[0] in _UNCOVERABLE and point != "/"]
    real = app_mounts.real_path(mount["source"], uncoverable)
    if any(within(real, point) for point in uncoverable):
        return False
    reached = {alias for alias in mounts.aliases(folder) if app_mounts.overlap(real, alias)}
    return reached == {os.path.join(real, os.path.basename(folder))}
