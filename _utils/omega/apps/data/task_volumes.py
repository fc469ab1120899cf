"""The anonymous volumes of a Swarm service's running tasks, which Swarm deletes with each task."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from urllib.parse import quote

from omega.apps.migrate.survey import AbsolutePath
from omega.apps.run import docker_api
from omega.system import dockerd, service_data
from omega.system.errors import Refused
from omega.system.schema import Name


def unmounted(paths: Iterable[str], mounted: Iterable[str], labels: Mapping[str, str]) -> list[str]:
    """Return those of the container paths that are not `mounted`, and that the owner has not labelled as exempt."""
    others = {os.path.normpath(os.path.join("/", path)) for path in paths} - set(map(os.path.normpath, mounted))
    return sorted(path for path in others if not service_data.exemption(labels, "", path))


def find_nodes(service: str) -> list[Name]:
    """On a manager, return the NodeIDs of a service's running tasks."""
    filters = quote(json.dumps({"service": [service], "desired-state": ["running"]}))
    tasks = docker_api.engine("GET", f"/tasks?filters={filters}") or []
    return sorted({task["NodeID"] for task in tasks if task["Status"]["State"] in ("starting", "running")})


def find_targets(service: str) -> list[AbsolutePath]:
    """Return the container paths of the anonymous volumes of a service's task on this node."""
    return sorted(_directories(service))


def preserve(stack: str, service: str, volumes: dict[str, str]) -> None:
    """
    Turn the anonymous volumes of a service's task on this node into named volumes of its stack.

    Their directories are renamed. The container's mounts follow them, so it keeps running, and no write is lost.

    :param volumes: {container path: the name of its volume}
    :raises Refused: ``volume_exists`` if both volumes have content
    """
    moves = {}
    for target, directory in _directories(service).items():
        if target not in volumes:
            continue
        request = {"Name": volumes[target], "Labels": {dockerd.STACK_NAME: stack}}
        destination = docker_api.engine("POST", "/volumes/create", request)["Mountpoint"]
        if not os.listdir(destination):
            moves[directory] = destination
        elif os.listdir(directory):  # else an interrupted command has moved it
            cause = f"{service} has its data of {target} in {directory}, but volume {volumes[target]} has data too"
            hint = f"move the content of {destination} elsewhere, then try again"
            raise Refused("volume_exists", cause, hint)
    for directory, destination in moves.items():
        os.rename(directory, destination)
        os.mkdir(directory)


def _directories(service: str) -> dict[str, str]:
    """Return {container path: directory} of the anonymous volumes of a service's running container."""
    directories = {}
    for container in docker_api.containers(f"{dockerd.SERVICE_NAME}={service}"):
        if container["State"] not in ("running", "paused"):
            continue
        for mount in container["Mounts"]:
            if service_data.is_anonymous(mount.get("Name", "")):
                volume = docker_api.engine("GET", f"/volumes/{mount['Name']}")
                directories[os.path.normpath(mount["Destination"])] = volume["Mountpoint"]
    return directories
