"""
Starts a sealed copy of an app (`omega.apps.sealed`) from one backup.

The version says which paths the copy has. The backup is untrusted, and provides only their content.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.apps.model.mounts import Mount
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.apps.run.runtime import App
from omega.apps.sealed import copies, definition, resources
from omega.backup.lock import run_lock
from omega.backup.restore import app_data, check, compare, dump
from omega.backup.restore.app_data import SavedData
from omega.backup.restore.destinations import remove_privileges
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.errors import RestoreError, disk_errors
from omega.system import job, units
from omega.system.errors import Failure, Refused
from omega.system.service_data import DISPOSABLE, is_system_path, within

if TYPE_CHECKING:
    from docker import DockerClient

LARGE_PATH = 10 * 10**9  # bytes; a larger path outside the app's folder, such as a media library, is not restored


@dataclass
class AppCopy:
    """
    A copy of `version` that fits on this node.

    :param data: what it restores, of `size` bytes
    :param memory: as in `definition.Seal`
    :param too_large: the paths in the backup that it does not restore
    :ivar caveats: how its data differs from the app's
    :ivar verified: the IDs of the snapshots that have passed all that a drill would check
    """

    version: AppVersion
    data: list[SavedData]
    size: int
    memory: dict[str, int]
    too_large: list[str] = field(default_factory=list)
    caveats: list[str] = field(default_factory=list)
    verified: set[str] = field(default_factory=set)

    @classmethod
    def plan(cls, version: AppVersion, data: Sequence[SavedData]) -> AppCopy:
        """Decide what to restore. Raise Refused: ``not_sealable``, ``no_memory`` or ``no_space``."""
        definition.require_sealable(version)
        folder = naming.folder_of(version.name)
        if disk := runtime.absent_disk(folder, version.disks.get(folder, "")):
            raise Refused("no_space", f"the disk at {disk} is not mounted", "connect it")
        memory = resources.memory_limits(version, resources.used_memory(version.name), resources.available_memory())
        read_live = [*version.read_only_libraries(), *version.shared_paths()]
        data = [item for item in data if item.path not in read_live]
        sizes = {item.path: item.measure() for item in data}
        too_large = [path for path in sizes if sizes[path] > LARGE_PATH and not within(path, folder)]
        chosen = [item for item in data if item.path not in too_large]
        size = sum(sizes[item.path] for item in chosen)
        spare = resources.spare_space()
        if size >= spare:
            cause = f"a copy needs {units.size(size)} of disk space, and the node can spare {units.size(spare)}"
            raise Refused("no_space", cause, "free some space, or fetch single files with `rpiomega restore file`")
        return cls(version, chosen, size, memory, too_large)

    def restore(self, copy: App, client: DockerClient, dirs: BackupDirs) -> AppVersion:
        """
        Fill the folder of a new copy, and return the version to start. The caller holds the `run_lock`.

        :raises Failure: the backup is damaged or unreadable; Refused (``no_data``) if it has none of the app's data
        """
        saved_files = [item for item in self.data if not item.is_dump]
        dumps = [item for item in self.data if item.is_dump]
        for items in app_data.by_snapshot(saved_files):
            self._download(copy, items)
        for item in saved_files:
            _move_into_place(copy, item)
        remove_privileges(copy.folder)
        borrowed = self._provide_missing(copy, [item.path for item in dumps])
        for items in app_data.by_snapshot(dumps):
            self._load_dump(copy, items, borrowed, client, dirs)
        for path in definition.mounted_paths(self.version):
            _own_path(copy, path)  # a restore command may have created links
        state_file = _own_path(copy, f"{naming.folder_of(self.version.name)}/{runtime.STATE_FILE}")
        copy.update_data_state(finished=runtime.read_data_state(os.path.dirname(state_file)).finished)
        return definition.sealed(self.version, definition.Seal(copy.name, self.memory, borrowed))

    def _download(self, copy: App, items: list[SavedData]) -> None:
        """Restore the items of one snapshot, and compare them with its checksums: an app also starts on empty data."""
        snapshot = items[0].snapshot
        manifest = items[0].manifest
        root = _download_folder(copy, snapshot)
        sources = [item.source for item in items]
        job.waiting(f"restoring {items[0].path}")
        app_data.download(snapshot, [Tree(source) for source in sources], root)
        paths = catalog.data_paths(snapshot)
        is_complete = set(paths) <= set(sources)
        sample = [entry for entry in manifest["sample"] if any(within(entry["path"], source) for source in sources)]
        for problem in compare.with_manifest({**manifest, "sample": sample}, root, paths, is_complete):
            raise RestoreError("damaged", problem)
        check.validate_files(catalog.group_of(snapshot), root, sources)
        if is_complete and not check.service_checks(manifest):
            self.verified.add(snapshot["id"])

    def _provide_missing(self, copy: App, dumped: list[str]) -> list[str]:
        """Create an empty stand-in for each mounted path that was not restored. Return those to borrow instead."""
        uses = self.version.paths()
        paths = [path for path in definition.mounted_paths(self.version) if path not in dumped]
        missing = [path for path in paths if not os.path.exists(_own_path(copy, path))]
        data = set(self.version.data_paths())
        if data and data <= set(missing):
            cause = f"its data is not in the backup, or too large for a copy: {', '.join(sorted(data))}"
            raise Refused("no_data", cause, "see `rpiomega backup status`")
        borrowed = []
        for path in missing:
            use = uses.get(path, DISPOSABLE if is_system_path(path) else "data")
            app_data.create_like(path, _own_path(copy, path))
            if definition.wants_original(self.version, path) and resources.can_borrow(path):
                borrowed.append(path)
                if use not in ("read-only", DISPOSABLE):
                    self.caveats.append(f"{path} is the live one, read-only")
            elif use != DISPOSABLE:
                self.caveats.append(f"{path.replace(definition.FOREIGN_VOLUMES + '/', 'volume ')} is empty")
        return borrowed

    def _load_dump(
        self, copy: App, items: list[SavedData], borrowed: list[str], client: DockerClient, dirs: BackupDirs
    ) -> None:
        manifest = items[0].manifest
        try:
            dump.restore_command(manifest, None)
        except RestoreError as error:
            raise Refused("no_data", error.message, error.hint) from None
        folders = {item.name: _own_path(copy, item.path) for item in items}
        mounts = self._loader_mounts(copy, manifest["container"]["mounts"], folders, borrowed)
        app_data.load_dump(items[0], folders, mounts, client, dirs)

    def _loader_mounts(
        self, copy: App, recorded: list[dict[str, Any]], folders: dict[str, str], borrowed: list[str]
    ) -> list[dict[str, Any]]:
        def locate(path: str) -> Mount:
            return Mount(path, writable=False) if path in borrowed else Mount(_own_path(copy, path), writable=True)

        return app_data.loader_mounts(self.version, recorded, folders, locate)


def start_trial(planned: AppCopy, client: DockerClient, dirs: BackupDirs, timeout: float) -> None:
    """
    Start the copy of `rpiomega try`. If it fails after the restore, it stays too, for its logs.

    :param timeout: seconds for the services to become ready
    :raises Failure: see `AppCopy.restore`; Refused (``not_started``)
    """
    app = planned.version.name
    with disk_errors(f"the copy of {app}"), copies.created(naming.TRY_PREFIX + app) as copy:
        with run_lock(dirs):
            version = planned.restore(copy, client, dirs)
        try:
            copies.start(planned.version, version, timeout)
        except Failure as error:
            cause = "; ".join([f"the copy of {app} did not start: {error.message}", *planned.caveats])
            hint = f"see `rpiomega logs {app}{naming.TRY_SUFFIX}`, and end it with `rpiomega try {app} --stop`"
            raise Refused("not_started", cause, hint) from error
        finally:
            copies.keep(copy.name, app, max(catalog.time_of(item.snapshot) for item in planned.data))


def _download_folder(copy: App, snapshot: dict[str, Any]) -> str:
    return f"{copy.folder}/{snapshot['id']}"


def _move_into_place(copy: App, item: SavedData) -> None:
    source = app_data.without_links(_download_folder(copy, item.snapshot), item.source)
    target = _own_path(copy, item.path)
    if os.path.exists(source):  # otherwise it has moved with its parent
        app_data.move(source, target)


def _own_path(copy: App, path: str) -> str:
    return app_data.without_links(definition.own_path(copy.name, ""), path)
