"""The node's part of an import: it installs the copied data, or sets it aside again. All functions raise Failure."""

from __future__ import annotations

import os
from urllib.parse import quote

from omega.apps.data import scope, store
from omega.apps.data.model import IMPORTED, Checkpoint
from omega.apps.migrate import departure, directory, rsync
from omega.apps.migrate.survey import AbsolutePath
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import release
from omega.apps.run.docker_api import engine
from omega.apps.run.runtime import App
from omega.system import files
from omega.system.errors import Failure


def create_volume(name: str) -> AbsolutePath:
    """Create a volume unless it exists, and return its directory."""
    engine("POST", "/volumes/create", {"Name": name})
    return directory_of(name)


def directory_of(name: str) -> AbsolutePath:
    """Return the directory of an existing volume, without links."""
    return os.path.realpath(engine("GET", f"/volumes/{quote(name)}")["Mountpoint"])


def staging_of_file(place: str) -> str:
    """Return the directory into which a single file is copied, on its way to a place in a checkpoint."""
    return place + files.TEMPORARY


def install(
    version: AppVersion, options: release.ReleaseOptions, directories: list[str], single_files: list[str]
) -> list[str]:
    """
    Call `release.receive` for the copies at these places in `options.source`, and return its result.

    The project's files that were among them keep their owners: a deployment sends them only once they have changed.
    """
    for staging in (*directories, *map(staging_of_file, single_files)):
        files.remove(directory.lock_file_of(staging))
    for place in single_files:
        os.replace(f"{staging_of_file(place)}/{rsync.SINGLE_FILE}", place)
        os.rmdir(staging_of_file(place))
    app = App(version.name)
    incoming = store.find(app, options.source)
    _require_room(app, incoming)
    os.makedirs(incoming.place_of(scope.folder_of(app.name)), 0o700, exist_ok=True)  # all may stay in host paths
    os.sync()
    kept = release.receive(version, options)
    present = {path: file.digest for path, file in version.files.items() if os.path.lexists(path)}
    app.update_data_state(sent=present)
    return kept


def _require_room(app: App, incoming: Checkpoint) -> None:
    """A release leaves alone what another app or disk has inside a tree, so the copy of that part would be lost."""
    for planned, current in zip(incoming.trees, store.current_trees(app, incoming)):
        for path in sorted(set(current.excluded_paths) - set(planned.excluded_paths)):
            if Tree(incoming.place_of(path)).has_files():
                cause = f"{path} belongs to another app or disk on this node, so it cannot get the copy"
                raise Failure(cause, "choose another node with --node")


def remove_containers(name: str) -> None:
    """Stop an app, and free the names of its containers. It stays installed, so an import can still go on with it."""
    app = App(name)
    with app.locked():
        if version := app.installed():
            app.remove_containers(version)


def withdraw(version: AppVersion, trees: list[Tree]) -> list[str]:
    """
    Remove an app whose original counts again, and set these trees aside. Return `release.Activation.kept`.

    The journal makes that one step: without its version, the next import would take the app's data for another's.
    """
    release.settle(version.name)
    trees = [tree for tree in trees if tree.has_files()]
    if not trees:
        release.uninstall(version.name)
        return []
    remove_containers(version.name)
    app = App(version.name)
    with app.locked():
        return departure.remove_keeping_data(app, version, trees, IMPORTED, writer="")


def note_original(name: str, stopped_at: int) -> None:
    """Record `DataState.imported`, which tells this app's data from that of a later app of its name."""
    App(name).update_data_state(imported=stopped_at)
