"""
Reads an app's data from the snapshots of one backup into another root, for `staging` and `app_copy`.

The snapshots are untrusted. They never decide which path of the node is written or mounted.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.apps.model.mounts import Mount, normalized
from omega.apps.model.state import DataState
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.apps.sealed import definition
from omega.backup import history
from omega.backup.facts import is_bind, paths_below
from omega.backup.restore import dump, fetch
from omega.backup.restore.destinations import Destinations
from omega.backup.settings import BackupDirs
from omega.repository import catalog, restic
from omega.repository.errors import RestoreError
from omega.system import files, job
from omega.system.service_data import bound_folder, within

if TYPE_CHECKING:
    from docker import DockerClient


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

    @property
    def is_dump(self) -> bool:
        """Whether the snapshot has a dump in place of the files."""
        return "dump" in self.manifest

    def source_of(self, path: str) -> str:
        """Return where the snapshot has a path at or below `path`."""
        return self.source + path.removeprefix(self.path)

    def has(self, path: str) -> bool:
        """Return whether a path is at or below `path`, and was not excluded."""
        return within(path, self.path) and (self.is_dump or catalog.covers(self.snapshot, self.source_of(path)))

    def max_size(self) -> int:
        """Return an upper limit for `measure`, for which restic need not list the files."""
        if self.is_dump or "summary" not in self.snapshot:
            return self.measure()
        return catalog.size_of(self.snapshot)

    def measure(self, part: Tree | None = None) -> int:
        """Return its bytes, or those of a part of its `source`."""
        part = part or Tree(self.source)
        if self.is_dump:
            return 2 * int(self.manifest["dump"]["size"])  # with the indexes
        if catalog.data_paths(self.snapshot) == [part.path] and not part.excluded and "summary" in self.snapshot:
            return catalog.size_of(self.snapshot)
        arguments = [*restore_arguments(self.snapshot, [part]), "--dry-run", "--target", "/nonexistent"]
        events = restic.run(history.source(self.snapshot), arguments)
        return sum(int(event.get("total_bytes", 0)) for event in events if event.get("message_type") == "summary")


def all_data(version: AppVersion, snapshots: Iterable[dict[str, Any]]) -> list[SavedData]:
    """Return what results of `history.snapshots` have, also of other versions and apps. Raise RestoreError."""
    volumes = _volume_paths(version)
    found = []
    for snapshot in snapshots:
        manifest = fetch.read_manifest(history.source(snapshot), snapshot)
        entries = {entry["name"]: entry for entry in manifest.get("volumes", [])}
        for name in catalog.volumes_of(snapshot):
            entry = entries.get(name, {})
            source = entry.get("data") or entry.get("path") or "/"
            if source == "/":
                raise RestoreError("damaged", "missing in the manifest of its snapshot", "", name)
            path = name if is_bind(name) else volumes.get(name, bound_folder(entry.get("options", {})))
            if is_bind(path):
                found.append(SavedData(name, normalized(path), source, snapshot, manifest))
    return found


def find_data(version: AppVersion, snapshots: Sequence[dict[str, Any]]) -> list[SavedData]:
    """Return the data of a version in results of `history.snapshots`. A directory precedes its contents."""
    names = set(version.backed_up_volumes())
    relevant = [snapshot for snapshot in snapshots if names.intersection(catalog.volumes_of(snapshot))]
    found = {item.path: item for item in all_data(version, relevant) if item.name in names}
    return [found[path] for path in sorted(found)]


def read_data_state(app: str, data: Sequence[SavedData]) -> DataState:
    """Return what the app's folder recorded at the time of the backup. Raise RestoreError (not_found, damaged)."""
    folder = next((item for item in data if item.path == naming.folder_of(app)), None)
    if not folder:
        raise RestoreError("not_found", f"the backup lacks the folder of {app}", "run `rpiomega backup now`")
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        path = f"{folder.source}/{runtime.STATE_FILE}"
        restored = fetch.restore_into(history.source(folder.snapshot), folder.snapshot, path, scratch)
        status = os.lstat(restored)
        if not stat.S_ISREG(status.st_mode) or status.st_size > fetch.MAX_MANIFEST_SIZE:
            raise RestoreError("damaged", "not a regular file, or too large", "", path)
        return runtime.read_data_state(scratch)


def read_contents(
    current: AppVersion, earlier: Mapping[str, AppVersion], snapshots: Sequence[dict[str, Any]]
) -> tuple[str, list[SavedData]]:
    """
    Return the ID of the version that wrote a backup, and the data of that and of the current version.

    :param earlier: the versions that the master knows, by ID
    :raises Failure: the backup is damaged or unreadable
    """
    data = find_data(current, snapshots)
    writer = read_data_state(current.name, data).version
    if writer in earlier and earlier[writer].backed_up_volumes() != current.backed_up_volumes():
        data += find_data(earlier[writer], snapshots)
    return writer, data


def trees_of(app: str, data: Sequence[SavedData]) -> list[Tree]:
    """Return `calls.BackupContents.trees`."""
    items = {item.path: item for item in data if item.has(item.path)}
    missing = set()
    for item in items.values():
        missing.update(Tree(item.path, catalog.excluded_below(item.snapshot, item.source)).excluded_paths)
    trees: list[Tree] = []
    for path in sorted(items, key=lambda path: (path != naming.folder_of(app), path)):
        if not any(tree.covers(path) for tree in trees):
            trees.append(Tree(path).without(missing - items.keys()))
    return [Tree(tree.path.removeprefix(f"{definition.FOREIGN_VOLUMES}/"), tree.excluded) for tree in trees]


def by_snapshot(data: Sequence[SavedData]) -> list[list[SavedData]]:
    """Group items by their snapshot."""
    groups: dict[str, list[SavedData]] = {}
    for item in data:
        groups.setdefault(item.snapshot["id"], []).append(item)
    return list(groups.values())


def download(
    snapshot: dict[str, Any],
    sources: Sequence[Tree],
    root: str,
    options: Sequence[str] = (),
    on_event: Callable[[dict[str, Any]], Any] | None = None,
) -> None:
    """
    Restore trees of a snapshot, each under its full path.

    :param root: a directory for this snapshot alone, so that restic never writes through a link from another
    :param options: of `restic restore`
    :raises Failure: RestoreError (damaged) if a tree is missing or a link; see also `restic.run`
    """
    arguments = [*restore_arguments(snapshot, sources), *options, "--sparse", "--target", root]
    restic.run(history.source(snapshot), arguments, on_event)
    for source in sources:
        if not os.path.exists(without_links(root, source.path)):
            raise RestoreError("damaged", "missing in its snapshot", "choose another backup with --at", source.path)


def restore_arguments(snapshot: dict[str, Any], sources: Sequence[Tree]) -> list[str]:
    """Return the command of restic that selects some trees of a snapshot, without a target."""
    patterns = fetch.all_but({source.path for source in sources})  # restic refuses --include beside --exclude
    patterns += [restic.escape_pattern(path) for source in sources for path in source.excluded_paths]
    return ["restore", snapshot["id"], *(f"--exclude={pattern}" for pattern in patterns)]


def loader_mounts(
    version: AppVersion, recorded: list[dict[str, Any]], dumped: Collection[str], locate: Callable[[str], Mount | None]
) -> list[dict[str, Any]]:
    """
    Return the mounts for the container that loads a dump.

    :param recorded: those in the manifest, which are the live app's
    :param dumped: the names of the volumes that the dump rebuilds
    :param locate: returns what to mount in place of a path of the version, if anything
    """
    paths = {path: path for path in definition.mounted_paths(version)} | _volume_paths(version)
    mounts = [mount for mount in recorded if mount["source"] in dumped or mount["type"] == "tmpfs"]
    others = [mount for mount in recorded if mount not in mounts and mount["source"] in paths]
    located = [(mount, place) for mount in others if (place := locate(paths[mount["source"]]))]
    for mount, place in located:
        # Before its second attempt, the container could replace an inner mount with a link.
        is_outer = bool(paths_below(place.path, [other.path for _, other in located]))
        read_only = mount.get("read_only") or is_outer or not place.writable
        mounts.append({**mount, "type": "bind", "source": place.path, "read_only": read_only})
    return mounts


def load_dump(
    item: SavedData, folders: Mapping[str, str], mounts: list[dict[str, Any]], client: DockerClient, dirs: BackupDirs
) -> None:
    """
    Build a database from the dump of an item. The errors are those of `dump.load_into_directories`.

    :param folders: {name of a dumped volume: the directory for its files}; each is replaced
    :param mounts: from `loader_mounts`
    """
    for folder in folders.values():
        files.remove_tree(folder)
        os.makedirs(os.path.dirname(folder), exist_ok=True)
    confined = {**item.manifest, "container": {**item.manifest["container"], "mounts": mounts}}
    located = [mount["source"] for mount in mounts if mount["type"] == "bind" and mount["source"] not in folders]
    destinations = Destinations(tuple(map(os.path.realpath, located)))
    job.waiting(f"loading the dump of {item.name}")
    with dump.downloaded(history.source(item.snapshot), item.snapshot, item.manifest, item.name, dirs) as path:
        dump.load_into_directories(client, confined, path, folders, dirs, destinations)


def move(source: str, target: str) -> None:
    """Rename restored data in place of other restored data. Both paths are from `without_links`."""
    files.remove_tree(target)
    os.makedirs(os.path.dirname(target), exist_ok=True)
    os.rename(source, target)


def without_links(root: str, path: str) -> str:
    """Return an absolute path below `root`. Raise RestoreError (damaged) for a link, which Docker would follow."""
    if os.path.realpath(root + path) != os.path.realpath(root) + path:
        raise RestoreError("damaged", "the backup has a symlink in place of the data", "", path)
    return root + path


def create_like(original: str, path: str) -> None:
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


def _volume_paths(version: AppVersion) -> dict[str, str]:
    """Return {a volume's name in Docker and in manifests: its `definition.volume_path`}."""
    return {volume["name"]: definition.volume_path(volume) for volume in version.compose["volumes"].values()}
