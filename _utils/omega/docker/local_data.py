"""Report and create the node-local data of services. Managers call both functions through Salt's peer interface."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from omega.apps import runtime
from omega.core import dockerd, service_data
from omega.core.errors import Failure
from omega.docker.engine import api_errors

if TYPE_CHECKING:
    from docker import DockerClient

DATA, EMPTY = "data", "empty"


def find(client: DockerClient, items: Iterable[Mapping[str, str]]) -> dict[str, Any]:
    """
    Report which volumes and bind mounts exist on this node.

    :param items: each has `label`, and `path` or `volume`. With `service` and `target`, the anonymous volume of that
        service's container counts too
    :return: ``{"found": {label: DATA or EMPTY}, "free": free bytes in the data root}``; missing items are omitted
    :raises EngineError: the engine is unreachable
    """
    with api_errors("volumes cannot be listed"):
        volumes = _volumes(client)
        paths = {
            item["label"]: item.get("path") or volumes.get(item["volume"]) or _anonymous(client, item) for item in items
        }
        free = shutil.disk_usage(client.info()["DockerRootDir"]).free
    found = {
        label: DATA if service_data.has_content(path) else EMPTY
        for label, path in paths.items()
        if os.path.exists(path)
    }
    return {"found": found, "free": free}


def create(client: DockerClient, items: Iterable[Mapping[str, str]]) -> list[str]:
    """
    Create missing bind mount sources, and move anonymous volumes into the named volumes that replace them.

    `docker compose` creates missing bind mount sources; Swarm does not.

    :param items: as for `find`
    :return: the labels of all items
    :raises Failure: a directory cannot be created or moved, or the engine is unreachable
    """
    items = list(items)
    for item in items:
        try:
            if item.get("path") and (disk := runtime.absent_disk(item["path"])):
                raise Failure(f"the disk at {disk} is not mounted", f"sudo mount --mkdir {disk}")
            if item.get("path") and not os.path.lexists(item["path"]):
                os.makedirs(item["path"], 0o755)
            elif item.get("service"):
                with api_errors(f"volume {item['volume']} cannot be created"):
                    _adopt(client, item)
        except OSError as error:
            raise Failure(f"{error.filename}: {error.strerror}", "correct that, then apply again") from None
    return [item["label"] for item in items]


def _adopt(client: DockerClient, item: Mapping[str, str]) -> None:
    old = _anonymous(client, item)
    if old and item["volume"] not in _volumes(client):
        # A bind mount follows a renamed directory, so the running container keeps writing to the same files.
        os.rename(old, client.api.create_volume(item["volume"])["Mountpoint"])
        os.mkdir(old)


def _volumes(client: DockerClient) -> dict[str, str]:
    """Return {name: data directory} for this node's volumes."""
    listed = client.api.volumes()["Volumes"] or []
    return {
        entry["Name"]: service_data.bound_folder(entry.get("Options") or {}) or entry["Mountpoint"] for entry in listed
    }


def _anonymous(client: DockerClient, item: Mapping[str, str]) -> str:
    """Return the folder of the anonymous volume at `target` in the service's newest container, "" if there is none."""
    if not item.get("service"):
        return ""
    containers = client.api.containers(all=True, filters={"label": f"{dockerd.SERVICE_NAME}={item['service']}"})
    for container in [entry for entry in containers if entry["State"] != "created"][:1]:  # the newest comes first
        for mount in container["Mounts"]:
            if mount["Destination"] == item["target"] and service_data.is_anonymous(mount.get("Name") or ""):
                return str(mount["Source"] or _volumes(client).get(mount["Name"], ""))
    return ""
