"""The restores as the workstation, the plans and the Salt module `backup_restore` call them. They raise Failure."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Optional

from omega.apps.data.file_access import AppFile
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records.placement_history import AppBackup, newest_backup
from omega.backup import history, settings
from omega.backup.app_catalog import AppCatalog
from omega.backup.restore import app_copy, app_data, file, node, saved_media, staging, undo, volume
from omega.backup.restore import transfer as transfers
from omega.backup.restore.common import RestoreOptions
from omega.board.docker import engine
from omega.repository import restic
from omega.system.schema import Keys, Name, Timestamp

if TYPE_CHECKING:
    from docker import DockerClient

# The parts of the report that the workstation reads. A manager restarts the services in `stopped`.
NotRestored = Annotated[dict[str, Any], Keys({"name": str, "why": str, "hint": str, "failed": bool})]
Report = Annotated[
    dict[str, Any],
    Keys(
        {"what": str, "snapshot": str, "time": Timestamp, "files": int, "bytes": int, "actions": list[str]},
        left=list[NotRestored],
        in_use=list[str],
        stopped=list[Name],
        hint=str,
    ),
]


@dataclass(frozen=True)
class RestoreRequest:
    """A restore on one node.

    :param scope: ``file``, ``app_file``, ``volume`` or ``node``; or ``consul``, ``swarm`` or ``new_swarm``
    :param path: of the file; for an app, relative to its mount
    :param name: of the volume, or the source of that mount
    :param to: restore the file into this folder instead of its original location
    :param at: use the newest snapshot up to this time, in seconds since 1970; 0: the newest
    :param only: the folders and volumes of a node that failed in an earlier restore; empty: all
    :param app: the app that has the file
    :param snapshots: the IDs of that app's backup; see `omega.plans.backups`
    :param skip: the folders and volumes that a node does not get back, because other nodes have their apps
    :param allowed: the paths that a node's apps and stacks may write; it gets them back also in a system location
    :param managers: for the swarm, {name: address} of the site's other managers, none of which may be running
    """

    scope: str
    path: str = ""
    name: str = ""
    to: str = ""
    at: float = 0.0
    dry_run: bool = False
    force: bool = False
    only: list[str] = field(default_factory=list)
    app: str = ""
    snapshots: list[str] = field(default_factory=list)
    skip: list[str] = field(default_factory=list)
    allowed: list[str] = field(default_factory=list)
    managers: dict[str, str] = field(default_factory=dict)

    def options(self, named: tuple[str, ...] = ()) -> RestoreOptions:
        """Return the options that all kinds of restore share."""
        return RestoreOptions(self.at or None, self.dry_run, self.force, named, tuple(self.snapshots))


@dataclass(frozen=True)
class BackupContents:
    """
    What a backup has of the data of an app's current version, and of the version that wrote it.

    :param version: the ID of the latter, which is untrusted
    :param trees: with the paths as the versions write them, the app's folder first; an external volume has its name as
        its path. They exclude what no snapshot or dump of the backup has
    :param media: those of the mounts, written in the same way, whose files in the backup look like a library
    """

    version: str
    trees: list[Tree]
    media: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class FoundBackups:
    """An app's backups, and the contents of the chosen one, if there is one."""

    backups: list[AppBackup]
    contents: Optional[BackupContents]


@dataclass(frozen=True)
class CopyReport:
    """A sealed copy: its bytes to restore, and a line for each path that is not from the backup."""

    size: int
    caveats: list[str]


@dataclass(frozen=True)
class UndoReport:
    """The steps of `undo_restore`, and the services whose tasks Swarm has not replaced."""

    actions: list[str]
    stopped: list[Name]


# -- on the node that gets the data ------------------------------------------------------------------------


def restore_file(request: RestoreRequest) -> Report:
    """Restore a file or directory of the node."""
    with optional_engine() as (client, _):  # without Docker, no container can be using the path
        return file.restore_file(
            restic.node_repository(), request.path, request.options(), request.to or None, settings.BackupDirs(), client
        ).as_dict()


def restore_app_file(request: RestoreRequest) -> Report:
    """Restore a file or directory in a mount of an app."""
    target = AppFile(request.app, request.name, request.path)
    return file.restore_app_file(
        restic.node_repository(), target, request.options(), request.to or None, settings.BackupDirs()
    ).as_dict()


def restore_volume(request: RestoreRequest) -> Report:
    """Restore a Docker volume or bind mount."""
    with open_engine() as client:
        options = request.options(named=(*node.named_paths(settings.load()), os.path.normpath(request.name)))
        report = volume.restore_volume(restic.node_repository(), client, request.name, options, settings.BackupDirs())
    return report.as_dict()


def restore_node(request: RestoreRequest) -> Report:
    """Restore the node's folders and volumes on its replacement board."""
    repository = restic.node_repository()
    with optional_engine() as (client, problem):
        return node.NodeRestore(
            repository,
            client,
            settings.load(),
            request.options(),
            settings.BackupDirs(),
            problem,
            request.only,
            request.skip,
            request.allowed,
        ).run()


def undo_restore(checkpoint_id: str, dry_run: bool) -> UndoReport:
    """Bring back the files or volumes that a restore has replaced outside the apps."""
    with open_engine() as client:
        report = undo.undo(client, checkpoint_id, dry_run, settings.BackupDirs())
    return UndoReport(report.actions, report.stopped)


def stage(
    version: AppVersion, snapshots: list[str], trees: list[Tree], places: dict[str, str], libraries: list[str]
) -> None:
    """Write an app's data from a backup beside its live data; `omega.plans.backups.stage` describes the arguments."""
    found = history.snapshots(restic.node_repository(), snapshots)
    with open_engine() as client:
        exclude = settings.load().exclude
        staging.Staging(version, trees, places, client, settings.BackupDirs(), exclude, libraries).run(found)


def start_copy(version: AppVersion, snapshots: list[str], timeout: float, dry_run: bool) -> CopyReport:
    """Start a sealed copy of an app from these snapshots, and wait up to `timeout` seconds until it is ready."""
    data = app_data.find_data(version, history.snapshots(restic.node_repository(), snapshots))
    planned = app_copy.AppCopy.plan(version, data)
    if not dry_run:
        with open_engine() as client:
            app_copy.start_trial(planned, client, settings.BackupDirs(), timeout)
    return CopyReport(planned.size, planned.caveats)


def open_engine(timeout: int = 300) -> contextlib.closing[DockerClient]:
    """Return a Docker client for a ``with`` block."""
    return contextlib.closing(engine.connect(settings.load().docker_url, timeout=timeout))


@contextlib.contextmanager
def optional_engine(timeout: int = 300) -> Iterator[tuple[DockerClient | None, str]]:
    """Yield (Docker client, ""), or (None, cause) if Docker does not respond."""
    with contextlib.ExitStack() as stack:
        try:
            client = stack.enter_context(open_engine(timeout))
            problem = ""
        except engine.EngineError as error:
            client = None
            problem = error.message
        yield client, problem


# -- on the master, which can read all repositories --------------------------------------------------------


def list_app_backups(names: list[str], source: str) -> dict[str, list[AppBackup]]:
    """Return `AppCatalog.backups` of each app."""
    apps = AppCatalog()
    return {name: apps.backups(name, source) for name in names}


def find_app_backups(app: str, at: float, source: str) -> FoundBackups:
    """Return an app's backups, and the contents of their `newest_backup`. Each repository is listed only once."""
    apps = AppCatalog()
    backups = apps.backups(app, source)
    backup = newest_backup(backups, at)
    return FoundBackups(backups, _describe_contents(apps, app, apps.snapshots_of(backup)) if backup else None)


def read_app_backup(app: str, snapshots: list[str], source: str, target: str) -> BackupContents:
    """Return the contents of the `AppBackup` with these snapshots, repository (`source`) and target."""
    apps = AppCatalog()
    return _describe_contents(apps, app, history.snapshots(apps.repository(source, target), snapshots))


def transfer(app: str, snapshots: list[str], source: str, target: str, to: str, path: str) -> list[str]:
    """Copy a backup of an app, or one `path` of it, to the repository of the node `to`. Return the new IDs."""
    apps = AppCatalog()
    origin = apps.repository(source, target)
    _, data = app_data.read_contents(
        apps.version(app), apps.earlier_versions(app), history.snapshots(origin, snapshots)
    )
    ids = {item.snapshot["id"] for item in data}
    return transfers.transfer(origin, apps.repository(to, target), ids, {item.name for item in data}, path)


def _describe_contents(apps: AppCatalog, app: str, snapshots: list[dict[str, Any]]) -> BackupContents:
    version = apps.version(app)
    writer, data = app_data.read_contents(version, apps.earlier_versions(app), snapshots)
    return BackupContents(writer, app_data.trees_of(app, data), saved_media.find(version, data))
