"""The read-only function of `rpiomega top`."""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.apps.images import unused
from omega.apps.run import docker_api, runtime
from omega.board import usage
from omega.health.facts import owners
from omega.health.facts.owners import APP, Container, Owner
from omega.health.facts.power import read_power
from omega.health.top import activity, contents, disks
from omega.health.top.model import Consumer, Disk, DiskItem, NodeResources
from omega.system import containerd, dockerd, layout, mount_health, mounts

LIST_TIMEOUT = 10.0  # seconds to list the containers, the volumes or the data folder
# Before Docker 23, the types are ignored, and the engine also measures the volumes.
DISK_USAGE = "/system/df?type=image&type=build-cache"
DISK_USAGE_API = "1.51"  # later versions replace the fields of its response (moby, api/docs/CHANGELOG.md)


def read_resources(board: Board, name: str, seconds: float) -> NodeResources:
    """Return what this node's apps, containers and daemons use. A hung disk or engine leaves gaps in the result.

    :param name: count only the files of this app, stack or container; "" for all
    :param seconds: the time limit for counting files
    """
    listed = _ask_docker(board, "/containers/json?all=true", LIST_TIMEOUT)
    containers = listed or []
    # Counting files is work, so it must not begin before the activity is measured.
    current = activity.measure(board, {item["Id"]: owners.of_container(item) for item in containers})
    totals = usage.read(board)
    power = read_power(board)
    measured, disk_usage = _measure_disks(board, containers, name, seconds)
    consumers = [*current.consumers, activity.kernel(board, current, totals), *_images(containers, disk_usage, current)]
    docker_error = ""
    if listed is None:
        docker_error = "Docker does not respond"
        consumers += [Consumer(Owner(APP, owners.as_name(app)), None, None, None) for app in runtime.app_names()]
    return NodeResources(totals, power, current.cpu, current.io_wait, consumers, measured, docker_error)


def _measure_disks(board: Board, containers: Sequence[Container], name: str, seconds: float) -> tuple[list[Disk], Any]:
    """Return the disks, and Docker's DISK_USAGE or None. Docker measures its own store meanwhile."""
    table = mounts.table()
    docker_root = dockerd.data_root(board.read(layout.DOCKER_CONFIG))
    located = _locate(board, containers, table, docker_root)
    boundaries = {*table, *(item.path for disk in located for item in disk.items)}
    if name:
        located = [replace(disk, items=[item for item in disk.items if item.owner.name == name]) for disk in located]

    with ThreadPoolExecutor(max_workers=len(located) + 4) as pool:
        counting = [pool.submit(disks.measure, disk, boundaries, seconds) for disk in located]
        disk_usage = pool.submit(_disk_usage, board, seconds)
        with_sizes = pool.submit(_ask_docker, board, "/containers/json?all=true&size=true", seconds)
        info = pool.submit(_ask_docker, board, "/info", min(seconds, LIST_TIMEOUT))
        unused_images = pool.submit(_unused_images, seconds)
    stored = contents.of_images(disk_usage.result(), unused_images.result())
    stored += contents.of_layers(containers, with_sizes.result())
    store = disks.path_of(containerd.image_root(info.result() or {}) or docker_root, table)
    return _with_items([future.result() for future in counting], store, stored), disk_usage.result()


def _ask_docker(board: Board, path: str, seconds: float) -> Any:
    """Return the engine's response, or None. The timeout of `api.docker` alone would grow on a busy node."""
    if not dockerd.is_running():
        return None
    response = mount_health.call_with_timeout(path, functools.partial(api.docker, board, path, seconds), seconds)
    return response[0] if response else None


def _disk_usage(board: Board, seconds: float) -> Any:
    if not (version := _ask_docker(board, "/version", seconds)):
        return None
    api_version = min(version["ApiVersion"], DISK_USAGE_API, key=lambda text: [*map(int, text.split("."))])
    return _ask_docker(board, f"/v{api_version}{DISK_USAGE}", seconds)


def _unused_images(seconds: float) -> set[str] | None:
    if not dockerd.is_running():
        return None
    try:
        return mount_health.call_with_timeout(unused.ids, unused.ids, seconds)
    except docker_api.AppError:
        return None


def _locate(board: Board, containers: Sequence[Container], table: disks.MountTable, docker_root: str) -> list[Disk]:
    versions = runtime.versions(skip_unreadable=True)
    # Without the containers, every volume would seem unused.
    listed = _ask_docker(board, "/volumes", LIST_TIMEOUT) if containers else None
    volumes = (listed or {}).get("Volumes") or []
    in_data_folder = mount_health.call_with_timeout(
        layout.APP_DATA, lambda: contents.of_data_folder(board), LIST_TIMEOUT
    )
    items = [
        *contents.of_deployments(versions, containers, volumes, docker_root),
        *contents.of_system(board, docker_root),
        *(in_data_folder or []),
    ]
    expected = [*mounts.expected(), *(point for version in versions for point in version.disks.values())]
    return disks.locate(items, table, expected)


def _images(containers: Sequence[Container], disk_usage: Any, current: activity.Activity) -> Iterator[Consumer]:
    """Yield a consumer with the image of each container, so that a stopped app is listed too."""
    sizes = {image["Id"]: image["Size"] for image in (disk_usage or {}).get("Images") or []}
    measured = {consumer.owner for consumer in current.consumers}
    for container in containers:
        consumer = Consumer(
            owners.of_container(container), images={container["ImageID"]: sizes.get(container["ImageID"])}
        )
        if container["State"] == "running" and consumer.owner not in measured:  # it has a `cgroup_parent`
            consumer = replace(consumer, cpu=None, memory=None, io=None)
        yield consumer


def _with_items(measured: list[Disk], path: str, items: list[DiskItem]) -> list[Disk]:
    """Return the disks, with these further items on the one at `path`."""
    by_path = {disk.path: disk for disk in measured}
    disk = by_path.get(path, Disk(path))
    by_path[path] = replace(disk, items=[*disk.items, *items])
    return list(by_path.values())
