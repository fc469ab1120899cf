"""
Creates, lists, restores and prunes the checkpoints of an app, on its node, and those of the NODE itself.

Each has a file ID.json in `naming.kept_of`, which is written before any data goes to it.
The functions that take an `App` need its lock, and raise Failure or OSError.
salt/apps runs this module twice a day, for `expire`.
"""

from __future__ import annotations

import contextlib
import glob
import os
import time
from collections.abc import Collection, Mapping
from dataclasses import asdict, replace

from omega.apps.data import aside, backends, scope
from omega.apps.data.model import ASIDE, BACKUP, DISPLACED, DUMP, INCOMING, NODE, POOL, UPDATE, Checkpoint
from omega.apps.data.writers import Writers
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.run import journal, replicas, runtime
from omega.apps.run.runtime import App
from omega.system import events, files, formats, layout, mounts, schema
from omega.system.errors import Failure
from omega.system.service_data import within

MIN_FREE = 100_000_000  # bytes: with less, a disk is too full for an app


def apps() -> list[str]:
    """Return the apps that have or had checkpoints on this node."""
    return sorted(os.path.basename(path).partition(".")[0] for path in glob.glob(naming.kept_of("*")))


def read_all(name: str) -> list[Checkpoint]:
    """Return the checkpoints of an app without the drafts, the oldest first."""
    return [item for item in _read(name) if _is_listed(item)]


def has_damaged_record(name: str) -> bool:
    """Return whether `naming.kept_of` may have data that `read_all` lacks."""
    return len(glob.glob(f"{naming.kept_of(name)}/*.json")) > len(_read(name))


def _is_listed(checkpoint: Checkpoint) -> bool:
    if checkpoint.kind == BACKUP:
        return bool(checkpoint.location)
    if checkpoint.kind == ASIDE:  # another disk may be absent
        return any(_is_on_other_disk(folder) or os.path.isdir(folder) for folder in checkpoint.folders.values())
    if checkpoint.kind == POOL and not os.path.ismount(layout.POOL):
        return bool(checkpoint.location)
    return os.path.isdir(checkpoint.location)


def find(app: App, checkpoint_id: str) -> Checkpoint:
    """Return the checkpoint with this ID. Raise Failure if there is none."""
    for checkpoint in read_all(app.name):
        if checkpoint.id == checkpoint_id:
            return checkpoint
    raise Failure(f"this node no longer has that checkpoint of {app.name}", f"rpiomega restore app {app.name}")


def describe_kept(app: App, release: float) -> list[str]:
    """Return a line for each checkpoint of a release with data that the app no longer has."""
    own = [item for item in read_all(app.name) if item.release == release]
    return [f"kept {item.describe()}" for item in own if item.reason not in (UPDATE, INCOMING)]


# -- saving ------------------------------------------------------------------------------------------------


def create(app: App, kind: str, reason: str, trees: list[Tree], version: str = "", release: float = 0.0) -> Checkpoint:
    """Record a checkpoint that has no data yet. The arguments are its fields."""
    draft = replace(_draft(app, kind, reason, trees), version=version, release=release)
    if kind != ASIDE:
        return write(draft)
    # The command that loads a dump may empty the database's disk.
    return _create_folders(draft, [tree.path for tree in trees] if reason == DUMP else ())


def _draft(app: App, kind: str, reason: str, trees: list[Tree]) -> Checkpoint:
    points = mount_points_of(trees)
    return Checkpoint(app.name, _next_id(app), kind, "", time.time(), trees, reason=reason, mount_points=points)


def mount_points_of(trees: list[Tree]) -> list[str]:
    """Return the present `Checkpoint.mount_points`, by which an absent disk differs from an empty folder."""
    return [point for point in mounts.known("1") if any(within(tree.path, point) for tree in trees)]


def _create_folders(draft: Checkpoint, leaving: Collection[str] = ()) -> Checkpoint:
    """Record a checkpoint of the kind ASIDE. The trees in `leaving` go to the file system of the records."""
    records = os.path.realpath(naming.kept_of(draft.app))
    folders = {}
    for tree in draft.trees:
        folders[tree.path] = aside.folder_for(draft.app, draft.id, records if tree.path in leaving else tree.path)
    checkpoint = write(replace(draft, folders=folders, location=" and ".join(sorted(set(folders.values())))))
    for folder in folders.values():
        aside.require_no_link(folder)
        os.makedirs(folder, 0o700, exist_ok=True)
    return checkpoint


class Draft:
    """A result of `create` that is about to get its data."""

    def __init__(self, app: App, checkpoint: Checkpoint) -> None:
        self.checkpoint = checkpoint
        self._backend = _backend(app, checkpoint)

    def prepare(self) -> None:
        """Copy most of the data while the app still runs."""
        self._backend.prepare(self.checkpoint)

    def save(self, writers: Writers) -> Checkpoint:
        """Copy the data durably, at an instant at which the writers are still."""
        writers.stop_replaced()
        created = time.time()  # the services that keep running write again soon after
        saved = self._backend.save(self.checkpoint, writers)
        return write(replace(saved, created=created))


def save(app: App, draft: Checkpoint) -> Checkpoint:
    """Copy the data of the stopped app durably."""
    return Draft(app, draft).save(Writers(app))


def uploaded(app: App, checkpoint: Checkpoint) -> Checkpoint:
    """Return a checkpoint with its snapshot. If it `is_pending`, upload it. A journal's copy may be outdated."""
    if not checkpoint.is_pending:
        return checkpoint
    backend = _backend(app, checkpoint)
    stored = write(backend.upload(find(app, checkpoint.id)))
    backend.discard_local(stored)
    return replace(checkpoint, snapshot=stored.snapshot, location=stored.location)


def set_aside(app: App, checkpoint: Checkpoint) -> None:
    """Rename the data of the stopped app into a checkpoint of the kind ASIDE, durably. It can be repeated."""
    for tree in current_trees(app, checkpoint):
        aside.move_tree(tree, checkpoint.place_of(tree.path))
    os.sync()
    write(checkpoint)


def displace(app: App, paths: Mapping[str, list[str]], release: float = 0.0) -> None:
    """Rename {the path of a tree: some files and directories in it} into a new checkpoint, which never expires."""
    counts = {root: sum(1 for path in entries for _ in Tree(path).files()) for root, entries in paths.items()}
    counts = {root: count for root, count in counts.items() if count}
    if counts:
        draft = _draft(app, ASIDE, DISPLACED, [Tree(root) for root in counts])
        checkpoint = _create_folders(replace(draft, release=release, counts=counts), _trees_to_relieve(app, paths))
        for path in (path for root in counts for path in paths[root]):
            aside.create_parents(path, checkpoint.place_of(path))
            aside.move(path, checkpoint.place_of(path))
        os.sync()
        events.record(f"{app.name}: kept {checkpoint.describe()}", "warning")
    for root in paths.keys() - counts.keys():
        for path in paths[root]:
            _remove_empty_directories(path)


def _trees_to_relieve(app: App, paths: Mapping[str, list[str]]) -> list[str]:
    """The files of a failed version may have filled a disk, on which no version could start. They leave if they can."""
    full = [root for root in paths if files.free_bytes(root) < MIN_FREE]
    entries = [Tree(path) for root in full for path in paths[root]]
    return [] if backends.lack_of_space(app, entries, copies=1) else full


def _remove_empty_directories(top: str) -> None:
    for directory, _, _ in os.walk(top, topdown=False):
        with contextlib.suppress(OSError):  # it has a file
            os.rmdir(directory)


def open_incoming(name: str, trees: list[Tree], origin: str, created: float = 0.0) -> Checkpoint:
    """
    Return the checkpoint in which a restore or a move stages its data, with what an interrupted one has left there.

    :param origin: the node that the data is from
    :param created: the Unix time of a backup; 0 for a move
    """
    app = App(name)
    with app.locked():
        if journal.phase(name) in journal.RENAMING:
            raise Failure(f"the last restore or move of {name} has not finished", "rpiomega status")
        incoming = None
        for earlier in read_all(name):
            if earlier.reason != INCOMING:
                continue
            if (earlier.trees, earlier.origin, earlier.created) == (trees, origin, created):
                incoming = earlier
            else:
                with contextlib.suppress(Failure):  # its disk is absent
                    delete(app, earlier)
        incoming = incoming or write(replace(create(app, ASIDE, INCOMING, trees), origin=origin, created=created))
        require_disks(app, incoming)
        for tree in trees:
            aside.require_no_link(incoming.place_of(tree.path))
            os.makedirs(incoming.folders[tree.path], 0o700, exist_ok=True)
            os.makedirs(os.path.dirname(incoming.place_of(tree.path)), exist_ok=True)
        return incoming


# -- restoring ---------------------------------------------------------------------------------------------


def require(app: App, checkpoint: Checkpoint) -> None:
    """Raise Failure unless `rewind` or `bring_back` could begin now."""
    current_trees(app, checkpoint)
    _backend(app, checkpoint).require(checkpoint)


def rewind(app: App, checkpoint: Checkpoint, release: float, keeps_folder: bool = True) -> None:
    """
    Copy a checkpoint over the data of the stopped app, durably. After an error or a power cut, call it again.

    The files that it does not have are displaced first.

    :param release: as in `Checkpoint`
    :param keeps_folder: False deletes those in the app's folder, because another checkpoint has them for good
    """
    trees = current_trees(app, checkpoint)
    checkpoint = uploaded(app, checkpoint)
    backend = _backend(app, checkpoint)
    backend.require(checkpoint)
    delete_drafts(app)
    displaced = {}
    for tree in trees:
        new_paths = backend.new_paths(checkpoint, tree)
        is_deleted = not keeps_folder or replicas.live_volume(app.name)  # no rename leaves the pool
        if is_deleted and within(tree.path, scope.folder_of(app.name)):
            for path in new_paths:
                files.remove_tree(path)
        else:
            displaced[tree.path] = new_paths
    displace(app, displaced, release)
    for tree in trees:
        backend.restore(checkpoint, tree)
    os.sync()


def bring_back(app: App, checkpoint: Checkpoint, release: float) -> None:
    """
    Rename a checkpoint of the kind ASIDE into its emptied trees, durably. It can be repeated.

    What it has beyond those trees, such as a library, becomes DISPLACED files of this `release`.
    """
    trees = current_trees(app, checkpoint)
    stored = [item for item in read_all(app.name) if item.id == checkpoint.id]
    for item in stored:
        write(replace(item, version=""))  # what stays is not all the data of a version
    for tree in trees:
        aside.move_tree(replace(tree, path=checkpoint.place_of(tree.path)), tree.path)
    os.sync()
    for item in stored:
        if item.reason == INCOMING or is_empty(item):
            delete(app, item)
        else:
            write(replace(item, version="", reason=DISPLACED, release=release, counts=count_files(item)))


def count_files(checkpoint: Checkpoint) -> dict[str, int]:
    """Return the present `Checkpoint.counts` of the kind ASIDE."""
    places = {root: checkpoint.place_of(root) for root in checkpoint.folders}
    counts = {root: sum(1 for _ in Tree(place).without(places.values()).files()) for root, place in places.items()}
    return {root: count for root, count in counts.items() if count}


def current_trees(app: App, checkpoint: Checkpoint) -> list[Tree]:
    """Return a checkpoint's trees without the disks and the writers that have come into them since."""
    require_disks(app, checkpoint)
    others = scope.foreign_claims(app.name)
    for tree in checkpoint.trees:
        aside.require_no_link(tree.path)
        for claim in others:
            if claim.path == tree.path and checkpoint.kind != ASIDE:
                hint = f"remove that mount or share; or to leave the path as it is: rpiomega restore app {app.name}"
                raise Failure(f"{tree.path} cannot be returned: {claim.describe()}", hint)
    return [tree.without([*(claim.path for claim in others), *mounts.known("1")]) for tree in checkpoint.trees]


def require_disks(app: App, checkpoint: Checkpoint) -> None:
    """Raise Failure unless the trees of a checkpoint are on the disks that they were on."""
    # The app's folder becomes a mount of the pool when replication is switched on.
    recorded = set(checkpoint.mount_points) - {scope.folder_of(app.name)}
    mounted = mounts.known("1").keys() - {scope.folder_of(app.name)}
    for tree in checkpoint.trees:
        former_disk = mounts.mount_point(tree.path, recorded)
        if disk := runtime.absent_disk(tree.path, former_disk):
            raise Failure(f"the disk at {disk} is not mounted", f"connect it, then: sudo mount --mkdir {disk}")
        disk = mounts.mount_point(tree.path, mounted)
        if checkpoint.mount_points and disk != former_disk:  # the first release recorded none
            cause = f"a disk has been mounted at {disk} since the checkpoint"
            raise Failure(cause, f"unmount it; or: rpiomega restore app {app.name}")


# -- deleting ----------------------------------------------------------------------------------------------


def is_empty(checkpoint: Checkpoint) -> bool:
    """Return whether a checkpoint of the kind ASIDE has no file, or its disks are absent."""
    return checkpoint.kind == ASIDE and not any(Tree(folder).has_files() for folder in checkpoint.folders.values())


def delete_drafts(app: App) -> None:
    """Free the space of the copies that were not completed."""
    for draft in _read(app.name):
        if not draft.location:
            delete(app, draft)


def is_changing(name: str) -> bool:
    """Return whether the data of an app, or of the NODE, has a journal. It may still need any checkpoint."""
    return bool(glob.glob(f"{layout.RESTORE_JOURNALS}/*.json") if name == NODE else journal.phase(name))


def prune(app: App) -> None:
    """Unless a release is unfinished, delete the drafts and the empty checkpoints, and upload the pending ones."""
    if is_changing(app.name):
        return
    for checkpoint in _read(app.name):
        is_unused = is_empty(checkpoint) and checkpoint.reason != INCOMING
        with contextlib.suppress(Failure, OSError):  # `expire` tries again
            if is_unused or not _is_listed(checkpoint):
                delete(app, checkpoint)
            else:
                _backend(app, checkpoint).discard_local(uploaded(app, checkpoint))


def expire() -> None:
    """Delete the checkpoints of all apps that have expired. A full disk is no reason: `status` tells the owner."""
    for app in map(App, apps()):
        with contextlib.suppress(Failure, OSError), app.locked(wait=False):
            if is_changing(app.name):
                continue
            prune(app)
            for checkpoint in read_all(app.name):
                if checkpoint.expires and checkpoint.expires < time.time():
                    delete(app, checkpoint)


def delete(app: App, checkpoint: Checkpoint) -> None:
    """Delete a checkpoint or a draft."""
    if checkpoint.kind == ASIDE:
        on_disks = [tree for tree in checkpoint.trees if _is_on_other_disk(checkpoint.folders[tree.path])]
        require_disks(app, replace(checkpoint, trees=on_disks))
        if checkpoint.version and len(set(checkpoint.folders.values())) > 1:  # a power cut may leave one of them
            write(replace(checkpoint, version=""))
    _backend(app, checkpoint).delete(checkpoint)
    files.remove(checkpoint.record)


# -- the records -------------------------------------------------------------------------------------------


def write(checkpoint: Checkpoint) -> Checkpoint:
    """Record a checkpoint durably, and return it."""
    os.makedirs(naming.kept_of(checkpoint.app), 0o700, exist_ok=True)
    files.write(checkpoint.record, formats.CHECKPOINT.dumps(asdict(checkpoint)), 0o600)
    return checkpoint


def _backend(app: App, checkpoint: Checkpoint) -> backends.Backend:
    return backends.BY_KIND[checkpoint.kind](app)


def _read(name: str) -> list[Checkpoint]:
    found = []
    for path in glob.glob(f"{naming.kept_of(name)}/*.json"):
        with contextlib.suppress(ValueError):  # damaged, or just deleted
            found.append(_relocated(parse(files.read(path) or "", path)))
    return sorted(found, key=lambda checkpoint: int(checkpoint.id))


def parse(text: str, path: str) -> Checkpoint:
    """Return the checkpoint in the text of a record. Raise ValueError if it is damaged, or NewerFormat."""
    checkpoint: Checkpoint = schema.decode(Checkpoint, formats.CHECKPOINT.loads(text, path), path)
    return checkpoint


def _relocated(checkpoint: Checkpoint) -> Checkpoint:
    """The owner may have copied all apps' folders to a disk since, for the site's `app_data`."""
    if not checkpoint.folders:
        return checkpoint
    here = f"{os.path.realpath(naming.kept_of(checkpoint.app))}/{checkpoint.id}"
    folders = {root: folder if _is_on_other_disk(folder) else here for root, folder in checkpoint.folders.items()}
    return replace(checkpoint, folders=folders, location=" and ".join(sorted(set(folders.values()))))


def _is_on_other_disk(folder: str) -> bool:
    return os.path.basename(os.path.dirname(folder)) == layout.KEPT_ON_DISK


def _next_id(app: App) -> str:
    """The Unix time, so that no ID is used twice; but ascending even if the clock is not."""
    successors = [int(checkpoint.id) + 1 for checkpoint in _read(app.name)]
    return str(max([int(time.time()), *successors]))


if __name__ == "__main__":
    expire()
