"""
The apps and stacks of a node that await their first backup: one file for each. Standard library only.

systemd starts `omega.backup.first_backup` while there is such a file (salt/backup/files/rpiomega-backup-new.path), so
a request outlasts a power cut.
"""

from __future__ import annotations

import contextlib
import glob
import os
import time
from dataclasses import asdict, dataclass, replace

from omega.system import files, formats, layout, schema
from omega.system.schema import Name, Timestamp


@dataclass(frozen=True)
class BackupRequest:
    """
    The request for the first backup of an app or stack.

    :param volumes: the volume names and bind mounts to save
    :param new: those of them that it did not have before
    :param was_elsewhere: an earlier app of this name may have backups on another node
    :param time: the node's Unix time of the request
    """

    name: Name
    volumes: list[str]
    new: list[str]
    was_elsewhere: bool = False
    time: Timestamp = 0.0


def add(request: BackupRequest) -> None:
    """Ask this node for a first backup. It also covers what an earlier request of that name still awaits."""
    folder = layout.BACKUP_REQUESTS
    path = _file_of(folder, request.name)
    earlier = _read(path) or request
    merged = replace(
        request,
        volumes=sorted({*earlier.volumes, *request.volumes}),
        new=sorted({*earlier.new, *request.new}),
        was_elsewhere=earlier.was_elsewhere or request.was_elsewhere,
        time=time.time(),
    )
    files.write(path, formats.BACKUP_REQUEST.dumps(asdict(merged)), 0o600)


def read_all(folder: str) -> list[BackupRequest]:
    """Return the requests in a node's `layout.BACKUP_REQUESTS`, oldest first, without damaged ones."""
    return sorted(filter(None, map(_read, _paths(folder))), key=lambda request: request.time)


def remove(folder: str, request: BackupRequest) -> None:
    """Remove a request, unless a deployment has renewed it meanwhile."""
    path = _file_of(folder, request.name)
    if _read(path) == request:
        files.remove(path)


def remove_damaged(folder: str) -> None:
    """Remove the files that `read_all` ignores, for which systemd would start the backup again and again."""
    for path in _paths(folder):
        request = _read(path)
        if not request or path != _file_of(folder, request.name):
            files.remove(path)


def _read(path: str) -> BackupRequest | None:
    with contextlib.suppress(ValueError):
        return schema.decode(BackupRequest, formats.BACKUP_REQUEST.loads(files.read(path) or "", path), path)
    return None


def _paths(folder: str) -> list[str]:
    return glob.glob(f"{glob.escape(folder)}/*.json")


def _file_of(folder: str, name: str) -> str:
    return f"{folder}/{os.path.basename(name)}.json"
