"""Lists what may fill a node's disks. It accesses no path that an app mounts, whose disk may hang."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Sequence
from typing import Any

from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.health.facts import owners
from omega.health.facts.owners import Container, Owner
from omega.health.top import model
from omega.health.top.model import DiskItem
from omega.system import layout, mounts
from omega.system.service_data import bound_folder, is_system_path, within

# The registries' paths are those of salt/rpiomega/defaults.yaml.
SYSTEM_PATHS = {
    "/home": model.HOME,
    "/srv/rpiomega": model.STATE,
    "/var/cache/apt": model.PACKAGES,
    "/var/cache/rpiomega": model.STATE,
    "/var/cache/salt": model.STATE,
    "/var/lib/docker-registry": model.REGISTRY,
    "/var/lib/rpiomega": model.STATE,
    "/var/lib/rpiomega-registry": model.REGISTRY,
    "/var/log/journal": model.JOURNAL,
    layout.POOL_IMAGE: model.POOL,
    layout.REPLACED: model.KEPT,
}


def of_system(board: Board, docker_root: str) -> Iterator[DiskItem]:
    """Yield the folders of the system and the cluster."""
    for path, kind in SYSTEM_PATHS.items():
        yield DiskItem(kind, path=path)
    yield DiskItem(model.STATE, path=f"{docker_root}/swarm")
    if backups := (board.read(layout.BACKUP_FOLDER) or "").strip():
        yield DiskItem(model.BACKUPS, path=backups)
    for line in (board.read("/proc/swaps") or "").splitlines()[1:]:
        path, kind = line.split()[:2]
        if kind == "file":
            yield DiskItem(model.SWAP, path=mounts.plain(path))
    for entry in board.glob(f"{layout.REPLACED}/*"):
        if os.path.islink(entry):
            yield DiskItem(model.KEPT, path=os.readlink(entry))


def of_data_folder(board: Board) -> list[DiskItem]:
    """Return the apps' checkpoints, and the folders that have no app. The data folder may be on a disk that hangs."""
    items = []
    installed = runtime.app_names()
    for path in board.glob(f"{layout.APP_DATA}/*"):
        name = os.path.basename(path).partition(".")[0]
        if path == naming.kept_of(name):
            items.append(DiskItem(model.KEPT, Owner(owners.APP, owners.as_name(name)), path))
        elif path == naming.folder_of(name) and name not in installed:
            items.append(DiskItem(model.ORPHANED, path=path))
    return items


def of_deployments(
    versions: Sequence[AppVersion], containers: Sequence[Container], volumes: Sequence[dict[str, Any]], docker_root: str
) -> Iterator[DiskItem]:
    """Yield the data and the logs of apps, stacks and other containers. `volumes`: as the Engine API lists them."""
    folders = {volume["Name"]: bound_folder(volume["Options"] or {}) or volume["Mountpoint"] for volume in volumes}
    uses = [*_uses_of_apps(versions), *_uses_of_containers(containers, folders)]
    writers: dict[str, set[Owner]] = {path: set() for path, _, _ in uses}
    for path, owner, is_writable in uses:
        if is_writable:
            writers[path].add(owner)
    for path, found in writers.items():
        if found or not any(within(path, outer) for outer in writers if writers[outer]):
            yield _data(path, found)
    for volume in volumes:
        if not volume["Options"] and volume["Mountpoint"] not in writers:
            yield DiskItem(model.UNUSED_VOLUMES, path=volume["Mountpoint"])
    for container in containers:
        yield DiskItem(model.LOGS, owners.of_container(container), f"{docker_root}/containers/{container['Id']}")


def _uses_of_apps(versions: Sequence[AppVersion]) -> Iterator[tuple[str, Owner, bool]]:
    """Yield (path, owner, whether it writes there). The versions are known even while Docker is down."""
    for version in versions:
        yield naming.folder_of(version.name), Owner(owners.APP, version.name), True
        for service in version.services:
            for path, use in version.mounted_by(service).items():
                yield path, Owner(owners.APP, version.name, owners.as_name(service)), use != "read-only"


def _uses_of_containers(containers: Sequence[Container], folders: dict[str, str]) -> Iterator[tuple[str, Owner, bool]]:
    for container in containers:
        owner = owners.of_container(container)
        for mount in container.get("Mounts") or []:
            if mount["Type"] == "volume" and mount["Name"] in folders:
                yield folders[mount["Name"]], owner, mount["RW"]
            elif mount["Type"] == "bind" and owner.kind != owners.CLUSTER and not is_system_path(mount["Source"]):
                yield mount["Source"], owner, mount["RW"]


def _data(path: str, writers: Collection[Owner]) -> DiskItem:
    """A path belongs to the one service that writes there, or else to the one app or stack."""
    for candidates in (writers, {Owner(owner.kind, owner.name) for owner in writers}):
        if len(candidates) == 1:
            return DiskItem(model.DATA, next(iter(candidates)), path)
    return DiskItem(model.SHARED, path=path)


def of_images(usage: dict[str, Any] | None, unused: Collection[str] | None) -> list[DiskItem]:
    """
    Return the space of the images and the build cache.

    :param usage: the Engine API's /system/df; None if it has not answered in time, like `unused`
    :param unused: the IDs of the images that no container and no app needs
    """
    if usage is None or unused is None:
        return [DiskItem(model.IMAGES), DiskItem(model.BUILD_CACHE)]
    images = [image for image in usage.get("Images") or [] if image["Id"] in unused]
    reclaimable = sum(image["Size"] - max(image["SharedSize"], 0) for image in images)
    sizes = {
        model.IMAGES: max(usage.get("LayersSize", 0) - reclaimable, 0),
        model.UNUSED_IMAGES: reclaimable,
        # A shared entry is a layer of an image.
        model.BUILD_CACHE: sum(entry["Size"] for entry in usage.get("BuildCache") or [] if not entry["Shared"]),
    }
    return [DiskItem(kind, size=size, is_complete=True) for kind, size in sizes.items()]


def of_layers(containers: Sequence[Container], with_sizes: Sequence[Container] | None) -> list[DiskItem]:
    """Return what each container has written outside its mounts. `with_sizes`: None if Docker was too slow."""
    sizes = {container["Id"]: container.get("SizeRw", 0) for container in with_sizes or []}
    return [
        DiskItem(model.LAYERS, owners.of_container(item), "", sizes.get(item["Id"], 0), item["Id"] in sizes)
        for item in containers
    ]
