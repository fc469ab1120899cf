"""The data of an app on its node: prepares it for a version, finds it, and deletes it."""

from __future__ import annotations

import contextlib
import functools
import glob
import os
from dataclasses import dataclass
from urllib.parse import quote

from omega.apps.data import scope, store
from omega.apps.data.model import BACKUP, INCOMING, Checkpoint
from omega.apps.model import naming
from omega.apps.model.trees import outermost
from omega.apps.model.version import AppVersion
from omega.apps.run import replicas
from omega.apps.run.docker_api import AppError, engine
from omega.apps.run.runtime import STATE_FILE, App, absent_disk
from omega.system import dockerd, files, job, layout, mounts, process
from omega.system.errors import Failure
from omega.system.polling import until_clear
from omega.system.service_data import has_content, within

UNKNOWN_SIZE = -1
SIZE_TIMEOUT = 5  # seconds for the size of one path
VOLUME_TIMEOUT = 60  # seconds: Swarm removes the containers of a removed service a moment later


@dataclass(frozen=True)
class PlainVolume:
    """A volume in Docker's own `directory`, which belongs at `target` in the app's folder."""

    name: str
    directory: str
    target: str
    driver: str

    def problem(self) -> str:
        """Return why `adopt_volumes` could not keep the original, with a hint; or ""."""
        if self.driver != "local" or os.path.islink(self.directory) or mounts.inside(self.directory):
            return f"volume {self.name} has a driver, a link or a mount point of its own; declare it as `external`"
        return ""

    def name_of_original(self) -> str:
        """Return an unused name for the volume that keeps the original."""
        name = self.name + files.BACKUP_SUFFIX
        return files.free_name(name, exists=lambda candidate: bool(engine("GET", f"/volumes/{quote(candidate)}")))


def plain_volumes(version: AppVersion) -> list[PlainVolume]:
    """Return the app's volumes from `docker compose` or a stack. Docker would silently ignore our options for them."""
    found = []
    for volume in version.own_volumes():
        existing = engine("GET", f"/volumes/{quote(volume['name'])}")
        if existing and not existing["Options"]:
            target = volume["driver_opts"]["device"]
            found.append(PlainVolume(volume["name"], existing["Mountpoint"], target, existing.get("Driver", "local")))
    return found


def adopt_volumes(app: App, version: AppVersion) -> None:
    """Copy the `plain_volumes` into the app's folder, and keep the originals under other names. Raise Failure."""
    for volume in plain_volumes(version):
        if problem := volume.problem():
            raise Failure(problem)
        if has_content(volume.directory):
            _copy_volume(app, volume)
            _keep_original(app, volume)
        engine("DELETE", f"/volumes/{quote(volume.name)}")


def _copy_volume(app: App, volume: PlainVolume) -> None:
    if has_content(volume.target):
        raise Failure(f"both volume {volume.name} and {volume.target} have data", "remove the one that is outdated")
    os.makedirs(os.path.dirname(volume.target), exist_ok=True)
    partial = f"{app.folder}/.adopting"
    files.remove_tree(partial)
    command = ["cp", "--archive", "--reflink=auto", volume.directory, partial]
    exit_code, _ = app.run(command, f"the copy of {volume.name}")
    if exit_code:
        raise Failure(f"cannot copy volume {volume.name} to {volume.target}", "check the free space")
    os.sync()
    os.rename(partial, volume.target)


def _keep_original(app: App, volume: PlainVolume) -> None:
    """Move a volume's files to a new volume. The app needs its name, and Docker cannot rename a volume."""
    request = {"Name": volume.name_of_original(), "Labels": {naming.ORIGINAL_LABEL: app.name}}
    original = engine("POST", "/volumes/create", request)
    os.rename(volume.directory, original["Mountpoint"])
    os.mkdir(volume.directory)
    os.sync()


def create_directories(app: App, version: AppVersion) -> None:
    """Create the directories that a version mounts for the first time. The preflight has ruled out lost data."""
    for path in version.paths():
        if os.path.lexists(path) or path in version.files:
            continue
        if disk := absent_disk(path, version.disks.get(path, "")):  # a recovery after a boot has had no preflight
            raise Failure(f"the disk at {disk} is not mounted", f"connect it, then: sudo mount --mkdir {disk}")
        leaves_folder = within(path, app.folder) and not app.contains(path)
        if not leaves_folder:
            os.makedirs(path)


def set_replication(app: App, mode: str) -> None:
    """Move the app's folder into the pool or out of it, as `AppVersion.replicate` requires. That stops the app."""
    is_in_pool = bool(replicas.live_volume(app.name))
    if mode and not is_in_pool:
        job.waiting(f"moving the data of {app.name} into the pool")
        replicas.call("", "enable", app.name, mode=mode)
    elif is_in_pool and not mode:
        job.waiting(f"moving the data of {app.name} out of the pool")
        replicas.call("", "disable", app.name)


def last_writer(name: str) -> str:
    """Return the ID of the version that has last written an app's data. Raise Failure if that is lost."""
    app = App(name)
    state = app.data_state()
    if state.is_damaged:
        cause = f"{app.folder}/{STATE_FILE} is damaged, so nothing tells which project has written that data"
        raise Failure(cause, "choose another name with --name; or to start on that data, delete this file")
    return state.version


def measure(paths: list[str]) -> dict[str, int]:
    """Return the bytes below each path; UNKNOWN_SIZE if counting them takes too long."""
    return {path: _size(path) for path in paths}


def _size(path: str) -> int:
    result = process.run(["du", "--summarize", "--block-size=1", "--", os.path.realpath(path)], SIZE_TIMEOUT)
    return int(result.stdout.split()[0]) if result.stdout else UNKNOWN_SIZE


def find(name: str) -> dict[str, int]:
    """
    Return {path or volume: bytes} of the data that this node keeps of an app or stack.

    :raises Failure: a disk is mounted in that data, so `delete` would refuse
    """
    _require_no_mounts(name)
    found = measure(_folders(name))
    for path in glob.glob(f"{layout.POOL}/{name}") + glob.glob(f"{layout.POOL}/{name}/kept-*"):
        found[path] = UNKNOWN_SIZE  # snapshots share their blocks
    for volume, directory in _stack_volumes(name).items():
        found[volume] = _size(directory)
    return found


def find_kept(name: str) -> list[str]:
    """Describe the copies of the owner's files that this node has made for an app, and that `delete` leaves."""
    kept = []
    for volume in engine("GET", "/volumes")["Volumes"] or []:
        if (volume["Labels"] or {}).get(naming.ORIGINAL_LABEL) == name:
            kept.append(f"the data from before rpiomega in volume {volume['Name']}")
    kept += [checkpoint.describe() for checkpoint in store.read_all(name) if _is_spared(checkpoint)]
    return sorted(kept)


def delete(name: str) -> None:
    """Remove an app from this node, and delete all that `find` returns. Raise Failure if a volume is in use."""
    _require_no_mounts(name)
    pool = replicas.read_status() or replicas.PoolState()
    if name in pool.apps or os.path.isdir(f"{layout.POOL}/{name}"):
        replicas.call("", "delete", name)

    app = App(name)
    with app.locked():
        app.remove(app.installed())
        for checkpoint in store.read_all(name):
            if checkpoint.kind == BACKUP and not _is_spared(checkpoint):
                with contextlib.suppress(Failure):  # without the backups, the snapshot only takes their space
                    store.delete(app, checkpoint)
    for folder in _folders(name):
        files.remove_tree_atomically(folder)  # the next deployment would start on half of the data
    with app.locked():
        store.prune(app)

    for volume in _stack_volumes(name):
        delete_volume = functools.partial(engine, "DELETE", f"/volumes/{quote(volume)}")
        if error := until_clear(delete_volume, VOLUME_TIMEOUT, AppError):
            raise Failure(error, "remove the containers that use it, then run the same command again")


def _require_no_mounts(name: str) -> None:
    paths = [*_folders(name), *_stack_volumes(name).values()]
    if replicas.is_mounted(name):  # the folder itself is a mount of the pool
        folder = naming.folder_of(name)
        paths = [path for path in paths if path != folder] + mounts.below(os.path.realpath(folder))
    for path in paths:
        mounts.require_none_inside(path)


def _folders(name: str) -> list[str]:
    """Return an app's folder, and the copies of it that moves, restores and updates have left."""
    checkpoints = store.read_all(name)
    paths = {folder for item in checkpoints if not _is_spared(item) for folder in item.folders.values()}
    if not any(map(_is_spared, checkpoints)) and not store.has_damaged_record(name):
        paths.add(os.path.realpath(naming.kept_of(name)))
    folders = [naming.folder_of(name), *outermost(paths)]
    return [folder for folder in folders if os.path.lexists(folder) or os.path.lexists(folder + files.DELETED)]


def _is_spared(checkpoint: Checkpoint) -> bool:
    """`rm --volumes` deletes no host path, and so no checkpoint that may have the only copy of a file from one."""
    folder = scope.folder_of(checkpoint.app)
    return checkpoint.reason != INCOMING and not all(within(tree.path, folder) for tree in checkpoint.trees)


def _stack_volumes(name: str) -> dict[str, str]:
    """Return {volume: its directory} of the volumes that a stack has created, except for paths and shares.

    Docker labels a volume only as it creates it, so one that is older than the stack lacks the label.
    """
    found = {}
    for volume in engine("GET", "/volumes")["Volumes"] or []:
        if (volume["Labels"] or {}).get(dockerd.STACK_NAME) == name and not volume["Options"]:
            found[volume["Name"]] = volume["Mountpoint"]
    return found
