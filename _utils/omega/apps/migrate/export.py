"""Finds the files that `rpiomega export` copies, on the app's node."""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass, field

from omega.apps.data.file_access import AppFile, MountAccess
from omega.apps.migrate import tree
from omega.apps.model import mounts
from omega.system import layout

STAGING = ".incomplete-export"  # in the folder of an export; it has all files until the last one has arrived


@dataclass(frozen=True)
class ExportSource:
    """
    A file or directory to copy. The lists have relative paths.

    :param devices: the device files in it, which no copy gets
    :param foreign: what is not the app's: the cluster's backups, a disk's kept data of all apps, and the STAGING
        directories, since an export may go into the app's own data
    """

    is_file: bool = False
    devices: list[str] = field(default_factory=list)
    foreign: list[str] = field(default_factory=list)


def locate(app: str, sources: list[str]) -> dict[str, str]:
    """Return {a path or an external volume of an app: its real path}. Raise Failure unless the node has its data."""
    return {source: MountAccess(AppFile(app, source)).root for source in sources}


def survey(real: str, excluded: list[str]) -> ExportSource:
    """Return what a path of `locate` has, apart from the relative paths `excluded`."""
    if not os.path.isdir(real):
        return ExportSource(is_file=True)
    source = ExportSource()
    backups = mounts.backup_folder()
    for path, status in tree.walk(real, excluded):
        if stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode):
            source.devices.append(path)
        elif os.path.basename(path) in (STAGING, layout.KEPT_ON_DISK) or os.path.join(real, path) == backups:
            source.foreign.append(path)
    return source
