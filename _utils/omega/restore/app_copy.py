"""
Starts a sealed copy of an app (`omega.apps.node.sealed`) from one backup.

The version says which paths the copy has. The backup is untrusted, and provides only their content.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps import naming
from omega.apps.node import runtime
from omega.apps.node.runtime import App
from omega.apps.node.sealed import copies, definition, resources
from omega.apps.state import DataState
from omega.apps.version import AppVersion
from omega.backup import history
from omega.backup.lock import run_lock
from omega.backup.settings import BackupDirs
from omega.core import files, job, units
from omega.core.errors import Failure, Refused
from omega.core.service_data import DISPOSABLE, is_system_path, within
from omega.repository import catalog, restic
from omega.repository.errors import RestoreError, disk_errors
from omega.restore import check, compare, dump, fetch
from omega.restore.destinations import Destinations, remove_privileges

if TYPE_CHECKING:
    from docker import DockerClient

LARGE_PATH = 10 * 10**9  # bytes; a larger path outside the app's folder, such as a media library, is not restored


@dataclass(frozen=True)
class SavedData:
    """
    A directory or file of an app in a snapshot.

    :param name: in the manifest: a volume's name, or a mounted path
    :param path: where the version has it; see `definition.volume_path`
    :param source: where the snapshot has it, unless that is a dump
    """

    name: str
    path: str
    source: str
    snapshot: dict[str, Any]
    manifest: dict[str, Any] = field(repr=False)

    def measure(self) -> int:
        """Return its bytes."""
        if "dump" in self.manifest:
            return 2 * int(self.manifest["dump"]["size"])  # with the indexes
        if catalog.data_paths(self.snapshot) == [self.source] and "summary" in self.snapshot:
            return catalog.size_of(self.snapshot)
        return fetch.measure(history.source(self.snapshot), self.snapshot, self.source)["bytes"]


def find_data(version: AppVersion, snapshots: Sequence[dict[str, Any]]) -> list[SavedData]:
    """Return the data of a version in results of `history.snapshots`. A directory precedes its contents."""
    paths = {path: path for path in (naming.folder_of(version.name), *version.data_paths())}
    paths |= _volume_paths(version)
    found = {}
    for snapshot in snapshots:
        names = [name for name in paths if catalog.has_volume(snapshot, name)]
        manifest = fetch.read_manifest(history.source(snapshot), snapshot) if names else {}
        sources = {entry["name"]: entry.get("data") or entry.get("path") for entry in manifest.get("volumes", [])}
        for name in names:
            if not sources.get(name):
                raise RestoreError("damaged", "missing in the manifest of its snapshot", "", name)
            found[paths[name]] = SavedData(name, paths[name], sources[name], snapshot, manifest)
    return [found[path] for path in sorted(found)]


def read_data_state(app: str, data: Sequence[SavedData]) -> DataState:
    """Return what the app's folder recorded at the time of the backup. Raise RestoreError (not_found, damaged)."""
    folder = next((item for item in data if item.path == naming.folder_of(app)), None)
    if not folder:
        raise RestoreError("not_found", f"the backup lacks the folder of {app}", "run `rpiomega backup now`")
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        path = f"{folder.source}/{runtime.STATE_FILE}"
        restored = fetch.restore_into(history.source(folder.snapshot), folder.snapshot, path, scratch)
        if not stat.S_ISREG(os.lstat(restored).st_mode):
            raise RestoreError("damaged", "not a regular file", "", path)
        return runtime.read_data_state(scratch)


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
        saved_files = [item for item in self.data if "dump" not in item.manifest]
        dumps = [item for item in self.data if "dump" in item.manifest]
        for items in _by_snapshot(saved_files):
            self._download(copy, items)
        for item in saved_files:
            _move_into_place(copy, item)
        remove_privileges(copy.folder)
        borrowed = self._provide_missing(copy, [item.path for item in dumps])
        for items in _by_snapshot(dumps):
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
        options = [f"--include={restic.escape_pattern(source)}" for source in sources]
        restic.run(history.source(snapshot), ["restore", snapshot["id"], *options, "--sparse", "--target", root])
        for source in sources:
            if not os.path.exists(_without_links(root, source)):
                raise RestoreError("damaged", "missing in its snapshot", "", source)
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
            _create_like(path, _own_path(copy, path))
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
        snapshot = items[0].snapshot
        manifest = items[0].manifest
        try:
            dump.restore_command(manifest, None)
        except RestoreError as error:
            raise Refused("no_data", error.message, error.hint) from None
        folders = {item.name: _own_path(copy, item.path) for item in items}
        for folder in folders.values():
            files.remove_tree(folder)
            os.makedirs(os.path.dirname(folder), exist_ok=True)
        mounts = list(self._loader_mounts(copy, manifest["container"]["mounts"], folders, borrowed))
        confined = {**manifest, "container": {**manifest["container"], "mounts": mounts}}
        destinations = Destinations((os.path.realpath(copy.folder), *borrowed))
        job.waiting(f"loading the dump of {items[0].name}")
        with dump.downloaded(history.source(snapshot), snapshot, manifest, items[0].name, dirs) as path:
            dump.load_into_directories(client, confined, path, folders, dirs, destinations)

    def _loader_mounts(
        self, copy: App, recorded: list[dict[str, Any]], folders: dict[str, str], borrowed: list[str]
    ) -> Iterator[dict[str, Any]]:
        """Yield the mounts for the container that loads a dump. Those in the manifest are the live app's."""
        paths = {path: path for path in definition.mounted_paths(self.version)}
        paths |= _volume_paths(self.version)
        for mount in recorded:
            path = paths.get(mount["source"])
            if mount["source"] in folders or mount["type"] == "tmpfs":
                yield mount
            elif path in borrowed:
                yield {**mount, "type": "bind", "source": path, "read_only": True}
            elif path:
                yield {**mount, "type": "bind", "source": _own_path(copy, path)}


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


def _volume_paths(version: AppVersion) -> dict[str, str]:
    """Return {a volume's name in Docker and in manifests: its `definition.volume_path`}."""
    return {volume["name"]: definition.volume_path(volume) for volume in version.compose["volumes"].values()}


def _by_snapshot(data: Sequence[SavedData]) -> list[list[SavedData]]:
    groups: dict[str, list[SavedData]] = {}
    for item in data:
        groups.setdefault(item.snapshot["id"], []).append(item)
    return list(groups.values())


def _download_folder(copy: App, snapshot: dict[str, Any]) -> str:
    """Each snapshot has its own, so that restic never writes through a link from another snapshot."""
    return f"{copy.folder}/{snapshot['id']}"


def _move_into_place(copy: App, item: SavedData) -> None:
    source = _without_links(_download_folder(copy, item.snapshot), item.source)
    target = _own_path(copy, item.path)
    if os.path.exists(source):  # otherwise it has moved with its parent
        files.remove_tree(target)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        os.rename(source, target)


def _own_path(copy: App, path: str) -> str:
    return _without_links(definition.own_path(copy.name, ""), path)


def _without_links(root: str, path: str) -> str:
    """Return an absolute path below `root`. Raise RestoreError (damaged) for a link, which Docker would follow."""
    if os.path.realpath(root + path) != os.path.realpath(root) + path:
        raise RestoreError("damaged", "the backup has a symlink in place of the data", "", path)
    return root + path


def _create_like(original: str, path: str) -> None:
    """Create an empty directory or file, with the owner and mode of the original if that exists."""
    if not os.path.exists(original):
        os.makedirs(path, exist_ok=True)
        return
    status = os.stat(original)
    if stat.S_ISDIR(status.st_mode):
        os.makedirs(path, exist_ok=True)
    else:
        files.write(path, "")
    os.chown(path, status.st_uid, status.st_gid)
    os.chmod(path, status.st_mode & 0o777)
