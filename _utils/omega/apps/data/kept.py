"""A node's part of `rpiomega kept`: the checkpoints, failovers' snapshots, and the copies of earlier releases."""

from __future__ import annotations

import contextlib
import glob
import os
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Optional

from omega.apps.data import aside, file_access, libraries, scope, store
from omega.apps.data.model import CONTENTS, FAILOVER, NODE, REPLACED, Checkpoint, Reason
from omega.apps.model import naming, ownership
from omega.apps.model.trees import Tree
from omega.apps.run import journal, runtime
from omega.apps.run.runtime import App
from omega.system import files, layout, mounts
from omega.system.errors import Failure
from omega.system.schema import Name, Timestamp

NAME_FORMAT = "kept-%Y%m%d-%H%M%S"  # of a failover's snapshot


@dataclass(frozen=True)
class KeptData:
    """
    A line of `rpiomega kept ls`. The fields are those of `Checkpoint`.

    :param app: for data of no app: the name of the node; "" in that node's own answer
    :param time: the Unix time at which it was set aside
    :param path: where the owner finds the files
    :param checkpoint: its ID; "" for a copy in `layout.REPLACED`, and for a failover's snapshot
    :param node: "" in a node's own answer
    :param is_of_node: it is a checkpoint of the NODE
    """

    app: Name
    name: Name
    time: Timestamp
    path: str
    reason: Reason = FAILOVER
    contents: str = CONTENTS[FAILOVER]
    expires: Optional[Timestamp] = None
    version: str = ""
    checkpoint: Name = ""
    node: Name = ""
    is_of_node: bool = False


def read_all() -> list[KeptData]:
    """Return what this node keeps, also of removed apps."""
    checkpoints = [checkpoint for app in store.apps() for checkpoint in store.read_all(app)]
    return [*map(_of_checkpoint, checkpoints), *_of_failovers(), *_of_earlier_releases()]


def names_on(path: str) -> list[str]:
    """Return "APP NAME" of the checkpoints that take space on the disk of a path, the oldest first."""
    points = mounts.known("1")
    disk = mounts.mount_point(os.path.realpath(path), points)
    found = []
    for app in store.apps():
        for item in store.read_all(app):
            if any(mounts.mount_point(folder, points) == disk for folder in item.folders.values()):
                found.append(item)
    found.sort(key=lambda item: int(item.id))
    return [f"{'NODE' if item.app == NODE else item.app} {item.name}" for item in found]


def _of_checkpoint(item: Checkpoint) -> KeptData:
    return KeptData(
        "" if item.app == NODE else item.app,
        item.name,
        int(item.id),
        item.location,
        item.reason,
        item.contents,
        item.expires,
        item.version,
        item.id,
        is_of_node=item.app == NODE,
    )


def _of_failovers() -> Iterator[KeptData]:
    for path in glob.glob(f"{layout.POOL}/*/kept-*"):
        app, name = path.split("/")[-2:]
        dated = re.match(r"kept-\d{8}-\d{6}", name)
        kept_at = time.mktime(time.strptime(dated[0], NAME_FORMAT)) if dated else os.path.getmtime(path)
        yield KeptData(app, name, kept_at, path, version=runtime.read_data_state(path).version)


def _of_earlier_releases() -> Iterator[KeptData]:
    for entry in glob.glob(f"{layout.REPLACED}/*"):
        path = os.readlink(entry) if os.path.islink(entry) else entry
        if os.path.lexists(path):  # the owner may have deleted it, or its disk is absent
            yield KeptData("", os.path.basename(entry), os.lstat(entry).st_mtime, path, REPLACED, CONTENTS[REPLACED])


def delete_replaced(name: str) -> None:
    """Delete a copy in `layout.REPLACED`. Raise Failure if it is gone, or a link leads elsewhere."""
    paths = {item.name: item.path for item in _of_earlier_releases()}
    if name not in paths:
        raise Failure(f"this node no longer has {name}", "rpiomega kept ls")
    aside.require_no_link(os.path.dirname(paths[name]))
    files.remove_tree(paths[name])
    files.remove(f"{layout.REPLACED}/{name}")


def delete(name: str, checkpoint_id: str) -> None:
    """Delete a checkpoint. Raise Failure if an unfinished release needs it, or its disk is absent."""
    app = App(name)
    with app.locked():
        store.delete(app, _find_unused(app, checkpoint_id))
        with contextlib.suppress(OSError):  # there are others
            os.rmdir(naming.kept_of(name))


def count_returnable(name: str, checkpoint_id: str) -> dict[str, int]:
    """Return {path: the number of files that `put_back` would add there}."""
    app = App(name)
    checkpoint = _find_unused(app, checkpoint_id)
    counts = {tree.path: len(_returnable(checkpoint, tree)) for tree in _writable_trees(app, checkpoint)}
    return {path: count for path, count in counts.items() if count}


def put_back(name: str, checkpoint_id: str) -> int:
    """Move loose files back to their places, without replacing any. Return the number of those that stay kept."""
    app = App(name)
    with app.locked():
        checkpoint = _find_unused(app, checkpoint_id)
        for tree in _writable_trees(app, checkpoint):
            for path in _returnable(checkpoint, tree):
                aside.create_parents(checkpoint.place_of(path), path)
                aside.move(checkpoint.place_of(path), path)
        os.sync()
        if store.is_empty(checkpoint):
            store.delete(app, checkpoint)
            return 0
        counts = store.count_files(checkpoint)
        store.write(replace(checkpoint, counts=counts))
        return sum(counts.values())


def undo_file_restore(name: str, checkpoint_id: str) -> str:
    """Copy the files that `restore file` has replaced back into their mount. Return a line about the present ones."""
    app = App(name)
    checkpoint = _find_unused(app, checkpoint_id)
    trees = _writable_trees(app, checkpoint)
    if not trees:
        cause = f"the files of {checkpoint.name} would become a part of another app's data"
        raise Failure(cause, f"copy them from {checkpoint.location}")
    root = trees[0].path
    place = checkpoint.place_of(root)
    aside.require_no_link(place)
    if file_access.is_open(root + path.removeprefix(place) for path, _ in Tree(place).files()):
        raise Failure(f"a running program has a file of {checkpoint.name} open", f"first run `rpiomega stop {name}`")
    restored = file_access.restore(file_access.MountAccess(file_access.AppFile(name, root)), place)
    os.sync()
    delete(name, checkpoint_id)
    return f"kept {restored.kept.describe()}" if restored.kept else "no present file differed"


def add_missing(name: str, checkpoint_id: str, path: str) -> int:
    """Move what a restore has staged for a library into it, without replacing a file. Return the number of files."""
    app = App(name)
    with app.locked():
        incoming = store.find(app, checkpoint_id)
        trees = [tree for tree in store.current_trees(app, incoming) if tree.path == path]
        count = sum(aside.add_tree(replace(tree, path=incoming.place_of(path)), path) for tree in trees)
        os.sync()
        return count


def _writable_trees(app: App, checkpoint: Checkpoint) -> list[Tree]:
    """Return the trees of a checkpoint, without the paths that have become the own data of another app."""
    if not checkpoint.folders:
        raise Failure(f"{checkpoint.name} is not a folder of loose files", f"copy them from {checkpoint.location}")
    if mixture := journal.unusable_data(app.name):
        raise mixture
    claims = scope.foreign_claims(app.name)
    if version := app.installed():
        claims += [replace(claim, path=os.path.realpath(claim.path)) for claim in ownership.claims_of(version)]
    trees = []
    for tree in store.current_trees(app, checkpoint):
        owner = ownership.owner_of(tree.path, claims)
        if owner.app == app.name or owner.use == ownership.LIBRARY:
            trees.append(tree)
    return trees


def _returnable(checkpoint: Checkpoint, tree: Tree) -> list[str]:
    """A journal or a table from another time would damage the database that it is added to."""
    place = replace(tree, path=checkpoint.place_of(tree.path))
    aside.require_no_link(place.path)
    paths = [tree.path + path.removeprefix(place.path) for path, _ in place.files()]
    return [path for path in paths if _is_free(path) and not libraries.is_part_of_database(path, tree.path)]


def _is_free(path: str) -> bool:
    """Return whether nothing is at a path, and neither a file nor a link is on the way to it."""
    nearest = path
    while not os.path.lexists(nearest):
        nearest = os.path.dirname(nearest)
    return nearest != path and os.path.isdir(nearest) and os.path.realpath(nearest) == nearest


def _find_unused(app: App, checkpoint_id: str) -> Checkpoint:
    if app.name == NODE and store.is_changing(NODE):
        raise Failure("an unfinished restore may need this data", "salt-call --local backup_restore.finish")
    entry = journal.read(app.name)
    if entry and checkpoint_id in [item.id for item in (entry.checkpoint, entry.source, entry.failed) if item]:
        raise Failure(f"an unfinished change of {app.name} needs this data", "rpiomega status")
    return store.find(app, checkpoint_id)
