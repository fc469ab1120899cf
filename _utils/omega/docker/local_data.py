"""Which data of services this node has, and how it makes room for new data. The managers ask for both."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from omega.core import dockerd, service_data
from omega.core.errors import Failure
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

DATA, EMPTY = "data", "empty"


def find(client: DockerClient, items: Iterable[Mapping[str, str]]) -> dict[str, Any]:
    """
    Return {"found": {label: DATA or EMPTY} of the items that exist here, "free": bytes on the engine's disk}.

    :param items: each has `label`, and `path` or `volume`. With `service` and `target`, the anonymous volume of that
        service's container counts, too
    :raises EngineError: the engine does not answer
    """
    with asking("the engine does not say which volumes it has"):
        volumes = _volumes(client)
        paths = {
            item["label"]: item.get("path") or volumes.get(item["volume"]) or _anonymous(client, item) for item in items
        }
        free = shutil.disk_usage(client.info()["DockerRootDir"]).free
    found = {
        label: DATA if service_data.has_content(at) else EMPTY for label, at in paths.items() if os.path.exists(at)
    }
    return {"found": found, "free": free}


def create(client: DockerClient, items: Iterable[Mapping[str, str]]) -> list[str]:
    """
    Create missing folders of bind mounts, as `docker compose` does and Swarm does not, and move the content of
    anonymous volumes into the named volumes that replace them. Return the labels of all items.

    :param items: as of `find`
    :raises Failure: a folder cannot be created or moved; the engine does not answer
    """
    items = list(items)
    for item in items:
        try:
            if item.get("path") and not os.path.lexists(item["path"]):
                os.makedirs(item["path"], 0o755)
            elif item.get("service"):
                with asking(f"volume {item['volume']} cannot be created"):
                    _adopt(client, item)
        except OSError as error:
            raise Failure(f"{error.filename}: {error.strerror}", "correct that, then apply again") from None
    return [item["label"] for item in items]


def _adopt(client: DockerClient, item: Mapping[str, str]) -> None:
    old = _anonymous(client, item)
    if old and item["volume"] not in _volumes(client):
        # A mount follows its folder: the running container goes on writing to the same files.
        os.rename(old, client.api.create_volume(item["volume"])["Mountpoint"])
        os.mkdir(old)


def _volumes(client: DockerClient) -> dict[str, str]:
    """Return {name: folder with its data} of this node's volumes."""
    listed = client.api.volumes()["Volumes"] or []
    return {one["Name"]: service_data.bound_folder(one.get("Options") or {}) or one["Mountpoint"] for one in listed}


def _anonymous(client: DockerClient, item: Mapping[str, str]) -> str:
    """Return the folder of the anonymous volume at `target` in the service's newest container, "" if there is none."""
    if not item.get("service"):
        return ""
    containers = client.api.containers(all=True, filters={"label": f"{dockerd.SERVICE_NAME}={item['service']}"})
    for container in [one for one in containers if one["State"] != "created"][:1]:  # the newest comes first
        for mount in container["Mounts"]:
            if mount["Destination"] == item["target"] and service_data.is_anonymous(mount.get("Name") or ""):
                return str(mount["Source"] or _volumes(client).get(mount["Name"], ""))
    return ""
