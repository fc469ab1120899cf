"""
Writes an app's data from one backup beside its live data, for the release that swaps the two.

The master chooses the trees and their places. The backup is untrusted, and provides only their content. Each part of a
tree is downloaded into a directory of its own, which another attempt continues. The parts are put together last.
"""

from __future__ import annotations

import contextlib
import errno
import glob
import os
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from omega.apps.model import mounts as app_mounts
from omega.apps.model import naming
from omega.apps.model.trees import Tree, is_directory, outermost
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.apps.sealed.definition import FOREIGN_VOLUMES
from omega.backup import history, state
from omega.backup.facts import volume_path
from omega.backup.groups import STAGING
from omega.backup.lock import run_lock
from omega.backup.restore import additions, app_data, dump, fetch, seed, ssh_keys, volume
from omega.backup.restore.app_data import SavedData, without_links
from omega.backup.restore.common import progress_callback
from omega.backup.restore.destinations import Destinations, copy_reserved, remove_privileges
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository import catalog, manifest
from omega.repository.errors import RestoreError, disk_errors
from omega.system import files, job, units
from omega.system.errors import Failure
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient


@dataclass(frozen=True)
class TreePart:
    """The `tree` that one `item` of the backup provides. It is restored in the directory `work`."""

    tree: Tree
    item: SavedData
    work: str

    @property
    def source(self) -> Tree:
        """Where the snapshot has it."""
        return Tree(self.item.source_of(self.tree.path), self.tree.excluded)

    @property
    def root(self) -> str:
        """The directory below which it has the path of its `source`. A transfer changes a snapshot's ID only."""
        return f"{self.work}/{naming.digest([self.item.snapshot['tree'], self.tree.path, self.tree.excluded])}"

    def restored(self, path: str) -> str:
        """Return where one of its paths is restored. Raise RestoreError (damaged) for a link on the way."""
        return without_links(self.root, self.item.source_of(path))


def parts_of(tree: Tree, data: Sequence[SavedData], work: str) -> list[TreePart]:
    """Return the parts of a tree, each before those below it. Raise RestoreError (not_found)."""
    containing = [item for item in data if item.has(tree.path)]
    if not containing:
        raise RestoreError("not_found", "not in that backup", "choose another backup with --at", tree.path)
    items = {tree.path: max(containing, key=lambda item: len(item.path))}
    for item in sorted(data, key=lambda item: item.path):
        if item.path in items or not tree.covers(item.path):
            continue
        outer = items[max((path for path in items if within(item.path, path)), key=len)]
        if item.is_dump or outer.snapshot is not item.snapshot or outer.source_of(item.path) != item.source:
            items[item.path] = item
    return [TreePart(Tree(path).without([*tree.excluded_paths, *items]), item, work) for path, item in items.items()]


@dataclass(frozen=True)
class Staging:
    """
    The staging of a backup for `version`.

    :param places: {a tree's path: where its content goes}, on the same file system. A place may be inside another
    :param exclude: the node's ``backup.exclude``
    :param libraries: the paths of those trees of which only the files are staged that the node lacks
    """

    version: AppVersion
    trees: Sequence[Tree]
    places: Mapping[str, str]
    client: DockerClient
    dirs: BackupDirs
    exclude: Sequence[str] = ()
    libraries: Sequence[str] = ()

    def run(self, snapshots: Sequence[dict[str, Any]]) -> None:
        """
        Fill the places from results of `history.snapshots`.

        :raises RestoreError: forbidden, not_found, no_space, damaged, link, not_restored, busy
        :raises Failure: restic or Docker has failed
        """
        destinations = self._require_destinations()
        with run_lock(self.dirs), disk_errors(f"the data of {self.version.name}"):
            data = self._find_data(snapshots)
            by_tree = {tree.path: parts_of(tree, data, self._work_folder(tree)) for tree in self.trees}
            parts = [part for group in by_tree.values() for part in group]
            self._remove_leftovers(parts)
            replacing = [part for path, group in by_tree.items() if path not in self.libraries for part in group]
            self._download(replacing)
            for items in app_data.by_snapshot([part.item for part in replacing if part.item.is_dump]):
                self._load_dump(items[0], replacing)
            for tree in sorted(self.trees, key=lambda tree: tree.path):
                if tree.path in self.libraries:
                    self._stage_missing(tree, by_tree[tree.path], destinations)
                    continue
                self._assemble(tree, by_tree[tree.path])
                self._sanitize(tree, destinations)
                self._link_unsaved(tree, by_tree[tree.path])
            for part in parts:
                files.remove_tree(part.work)
                # Or else the rest of a node's restore would bring older data.
                state.clear_restore_failure(self.dirs.state_file, f"volume {part.item.name}")
            os.sync()

    def _require_destinations(self) -> Destinations:
        """The owner has allowed the paths that the version names, but not all that a link may lead to."""
        with api_errors("cannot read Docker's data root"):
            docker_root = self.client.info()["DockerRootDir"]
        folder = os.path.realpath(naming.folder_of(self.version.name))
        destinations = Destinations((folder, *self.version.paths()), docker_root)
        external = [self._real_path(f"{FOREIGN_VOLUMES}/{name}") for name in self.version.external("volumes")]
        for tree in self.trees:
            if tree.path not in external:
                destinations.require(tree.path, self.version.name)
        return destinations

    def _find_data(self, snapshots: Sequence[dict[str, Any]]) -> list[SavedData]:
        """Return the items with this node's real paths. The version that wrote them may have had other mounts."""
        data = [replace(item, path=self._real_path(item.path)) for item in app_data.all_data(self.version, snapshots)]
        return [item for item in data if item.path]

    def _real_path(self, path: str) -> str:
        """Return where a `SavedData.path` is on this node; "" if nowhere, or if an app may have redirected it."""
        folder = naming.folder_of(self.version.name)
        if within(path, folder):
            return os.path.realpath(folder) + path.removeprefix(folder)
        if within(path, FOREIGN_VOLUMES):
            existing = volume.inspect(self.client, os.path.basename(path))
            return os.path.realpath(volume_path(existing)) if existing else ""
        installed = runtime.installed_mounts()
        try:
            return app_mounts.resolve_trusted(path, installed)
        except Failure:
            return ""

    def _outermost_place(self, tree: Tree) -> str:
        return next(place for place in outermost(self.places.values()) if within(self.places[tree.path], place))

    def _work_folder(self, tree: Tree) -> str:
        return self._outermost_place(tree) + STAGING

    def _remove_leftovers(self, parts: list[TreePart]) -> None:
        """Remove all that an earlier attempt has left, except the downloads that restic can check and continue."""
        dump.clean_up(self.client, self.dirs)
        for place in outermost(self.places.values()):
            files.remove_tree(place)
        downloads = {part.root for part in parts if not part.item.is_dump}
        for work in {part.work for part in parts}:
            os.makedirs(work, mode=0o700, exist_ok=True)
            for path in set(glob.glob(f"{glob.escape(work)}/*")) - downloads:
                files.remove_tree(path)

    def _download(self, parts: list[TreePart]) -> None:
        sizes = _sizes(parts)
        required: Counter[int] = Counter()
        for part, size in zip(parts, sizes):
            device = os.stat(part.work).st_dev
            required[device] += size - _allocated_bytes(part.root)
            hint = "free some space, since the current data is kept too; see `rpiomega kept ls`"
            fetch.require_space(part.work, required[device], part.tree.path, hint)
        for part in parts:
            if not part.item.is_dump:
                reserved = required[os.stat(part.work).st_dev]
                seed.from_live(part.tree, part.restored(part.tree.path), reserved, history.source(part.item.snapshot))
                progress = progress_callback(self.dirs, part.tree.path, 0)  # restic knows the total
                app_data.download(part.item.snapshot, [part.source], part.root, ["--verify", "--delete"], progress)
                _report(remove_privileges(part.restored(part.tree.path)))  # before a dump's container mounts it

    def _stage_missing(self, tree: Tree, parts: list[TreePart], destinations: Destinations) -> None:
        for part in parts:
            if part.item.is_dump:
                job.note(f"{part.tree.path} gets no files: the backup has a database's dump of it")
                continue
            missing = additions.find_missing(part.item.snapshot, part.source, part.tree.path)
            if missing.withheld:
                count = units.count(len(missing.withheld), "file")
                job.note(f"leaving out {count} that would damage a present database, such as {missing.withheld[0]!a}")
            if not missing.paths:
                continue
            required = missing.size - _allocated_bytes(part.root)
            fetch.require_space(part.work, required, part.tree.path, "free some space; see `rpiomega kept ls`")
            progress = progress_callback(self.dirs, part.tree.path, missing.size)
            additions.download(part.item.snapshot, missing, part.root, progress)
            app_data.move(part.restored(part.tree.path), self._staged(tree, part.tree.path))
        place = self.places[tree.path]
        if os.path.lexists(place):
            _report(remove_privileges(place))
            actions, _ = destinations.protect(tree.path, place)
            _report(actions)

    def _load_dump(self, item: SavedData, parts: list[TreePart]) -> None:
        loaded = [part for part in parts if part.item.snapshot is item.snapshot]
        # The database needs all its volumes, even those that are no longer the app's own.
        scratch = f"{loaded[0].root}.unused"
        folders = {entry["name"]: f"{scratch}/{number}" for number, entry in enumerate(item.manifest["volumes"])}
        folders |= {part.item.name: part.restored(part.item.path) for part in loaded}
        borrowed = [self._real_path(path) for path, use in self.version.paths().items() if use == "read-only"]

        def locate(path: str) -> app_mounts.Mount | None:
            real = self._real_path(path)
            for part in parts:
                if part.tree.covers(real):
                    return app_mounts.Mount(part.restored(real), writable=True)
            return app_mounts.Mount(real, writable=False) if real and real in borrowed else None

        mounts = app_data.loader_mounts(self.version, item.manifest["container"]["mounts"], folders, locate)
        app_data.load_dump(item, folders, mounts, self.client, self.dirs)

    def _staged(self, tree: Tree, path: str) -> str:
        """Return the place of a path of a tree. Raise RestoreError (damaged) for a link on the way."""
        root = os.path.dirname(self._outermost_place(tree))
        return without_links(root, self.places[tree.path].removeprefix(root) + path.removeprefix(tree.path))

    def _assemble(self, tree: Tree, parts: list[TreePart]) -> None:
        for part in parts:
            restored = part.restored(part.tree.path)
            if not os.path.exists(restored):
                raise RestoreError("not_found", "not in that backup", "choose another with --at", part.tree.path)
            app_data.move(restored, self._staged(tree, part.tree.path))
        for path in tree.excluded_paths:  # a restore command may have created them
            parent = self._staged(tree, os.path.dirname(path))
            files.remove_tree(os.path.join(parent, os.path.basename(path)))

    def _sanitize(self, tree: Tree, destinations: Destinations) -> None:
        place = self.places[tree.path]
        _report(remove_privileges(place))
        actions, reserved = destinations.protect(tree.path, place)
        _report(actions)
        copy_reserved(tree.path, place, [path for path in reserved if tree.covers(path)])
        if is_directory(place):
            _report(ssh_keys.merge(tree.path, place))

    def _link_unsaved(self, tree: Tree, parts: list[TreePart]) -> None:
        """Let the files that a wildcard has kept out of the backup stay in place. A tree excludes only fixed paths."""
        applied = {pattern for part in parts for pattern in part.item.snapshot.get("excludes") or ()}
        patterns = [pattern for pattern in self.exclude if pattern in applied and not catalog.is_literal(pattern)]
        if not (patterns and is_directory(tree.path)):
            return
        try:
            self._link_files(tree, manifest.exclude_matcher(patterns))
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.EXDEV):  # no hard links, as on exFAT
                raise
            job.note(f"in {tree.path}, the files that match `backup.exclude` are set aside with the current data")

    def _link_files(self, tree: Tree, is_unsaved: Callable[[str], bool]) -> None:
        # By descriptors, because the running app could replace a directory with a link.
        for folder, folders, names, descriptor in os.fwalk(tree.path):
            folders[:] = [name for name in folders if tree.covers(f"{folder}/{name}")]
            for name in names:
                if tree.covers(f"{folder}/{name}") and is_unsaved(f"{folder}/{name}"):
                    target = f"{self._create_directory(tree, folder)}/{name}"
                    with contextlib.suppress(FileExistsError, FileNotFoundError):
                        os.link(name, target, src_dir_fd=descriptor, follow_symlinks=False)

    def _create_directory(self, tree: Tree, path: str) -> str:
        staged = self._staged(tree, path)
        if not os.path.exists(staged):
            self._create_directory(tree, os.path.dirname(path))
            app_data.create_like(path, staged)
        return staged


def _sizes(parts: list[TreePart]) -> list[int]:
    """Return the bytes of each part; or more, if all that fits twice, which leaves room for `seed`."""
    limits = [part.item.max_size() for part in parts]
    if all(2 * sum(limits) + fetch.MARGIN <= shutil.disk_usage(part.work).free for part in parts):
        return limits
    return [part.item.measure(part.source) for part in parts]


def _allocated_bytes(path: str) -> int:
    return sum(status.st_blocks * 512 for _, status in Tree(path).files())


def _report(actions: list[str]) -> None:
    for action in actions:
        job.note(action)
