"""Finds room for a backup's shadow copies. On the disk of the data, a copy spares the card, and may be a reflink."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.system import files, layout, mounts
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient

NAME = ".shadow-copy"
_KINDS = ("btrfs", "ext4", "f2fs", "xfs", "zfs")  # with owners, extended attributes and sparse files


@contextlib.contextmanager
def places(dirs: BackupDirs, client: DockerClient, paths: Sequence[str]) -> Iterator[dict[str, str]]:
    """Yield `ShadowCopy.places` for these paths, and delete the copies afterwards. The caller holds the run lock."""
    written = _written_by_containers(client)
    folders = {path: _folder_for(dirs, path, written) for path in paths}
    used = sorted(set(folders.values()))
    discard(dirs)
    files.write(_list_of(dirs), "\0".join(used), 0o600)
    try:
        for folder in used:
            os.makedirs(os.path.dirname(folder), 0o700, exist_ok=True)
            os.mkdir(folder, 0o700)
        yield {path: folder + path for path, folder in folders.items()}
    finally:
        discard(dirs)


def discard(dirs: BackupDirs) -> None:
    """Delete the copies, also those of a run that was killed."""
    folders = (files.read(_list_of(dirs)) or "").split("\0")
    for folder in folders:
        if os.path.basename(folder) == NAME and os.path.realpath(folder) == folder:
            files.discard_tree(folder)
            with contextlib.suppress(OSError):  # it has other files
                os.rmdir(os.path.dirname(folder))
    files.remove(_list_of(dirs))


def _list_of(dirs: BackupDirs) -> str:
    return os.path.join(dirs.state, "shadow-copies")


def _folder_for(dirs: BackupDirs, path: str, written: list[str]) -> str:
    state = os.path.realpath(dirs.state)
    kinds = mounts.known()
    disk = mounts.mount_point(path, kinds)
    folder = os.path.join(disk, layout.KEPT_ON_DISK, NAME)
    is_other_disk = os.stat(path).st_dev != os.stat(state).st_dev and os.path.isdir(disk)
    is_private = os.path.realpath(folder) == folder and not any(within(folder, other) for other in written)
    if is_other_disk and is_private and kinds.get(disk) in _KINDS and os.access(disk, os.W_OK):
        return folder
    return os.path.join(state, NAME)


def _written_by_containers(client: DockerClient) -> list[str]:
    """A container that can write to a copy's folder could redirect root's writes with a link."""
    with api_errors("cannot list containers"):
        containers = [item for item in client.api.containers() if SUPERVISOR_LABEL not in (item.get("Labels") or {})]
    writable = [mount for item in containers for mount in item.get("Mounts") or () if mount.get("RW")]
    return [os.path.realpath(mount["Source"]) for mount in writable if mount.get("Source")]
