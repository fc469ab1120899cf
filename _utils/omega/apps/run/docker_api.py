"""Asks this node's Docker Engine about the containers and images of apps and their supervisors."""

from __future__ import annotations

import json
import os
from typing import Any
from urllib.parse import quote

from omega.apps.model import naming
from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.system import dockerd, local_api, process
from omega.system.errors import ClassifiedFailure

ENGINE_TIMEOUT = 120.0  # seconds
IMAGE_BUILDER = "/usr/local/lib/rpiomega/supervisor-image"  # installed by salt/apps/image.sls


class AppError(ClassifiedFailure):
    """
    An app cannot be started.

    `kind`: engine, silent (dockerd is), pull, mount, volume (Docker cannot mount one), compose, busy, or unhealthy (a
    dependency is, which may pass).
    """


def engine(method: str, path: str, body: Any = None) -> Any:
    """Return the response of the Engine API; None for status 404. Raise AppError for any other failure."""
    try:
        response = local_api.request(dockerd.SOCKET, method, path, ENGINE_TIMEOUT, body)
    except ConnectionError as error:
        raise AppError("silent", f"Docker does not respond: {error}", "see `journalctl -u docker`") from None
    if response.status >= 400 and response.status != 404:
        raise AppError("engine", response.message)
    return None if response.status == 404 else response.data


def containers(*labels: str) -> list[dict[str, Any]]:
    """Return the containers that have all these labels (KEY or KEY=VALUE), running or not."""
    filters = quote(json.dumps({"label": labels} if labels else {}))
    return list(engine("GET", f"/containers/json?all=true&filters={filters}"))


def image(name: str) -> Any:
    """Return an image of this node as the Engine API describes it; None if the node does not have it."""
    found = engine("GET", f"/images/{quote(name)}/json")
    digest = name.partition("@")[2]
    if found or not digest:
        return found
    # In containerd's store, a prune leaves an image in use only its tag. When that moves, the image has no name left,
    # but its ID is the digest.
    found = engine("GET", f"/images/{quote(digest)}/json")
    return found if found and not found["RepoTags"] else None


def lacks_supervisor_image() -> bool:
    """Return whether this node is set up for apps, but Swarm could not start a supervisor on it."""
    return os.path.exists(IMAGE_BUILDER) and not image(naming.SUPERVISOR_IMAGE)


def restore_supervisor_image() -> None:
    """Build the supervisor's image if it was pruned, without waiting for the node's timer. Raise AppError."""
    if lacks_supervisor_image():
        result = process.run([IMAGE_BUILDER, naming.SUPERVISOR_IMAGE], ENGINE_TIMEOUT)
        if result.returncode:
            raise AppError("engine", f"cannot build the supervisor's image: {result.error}", "rpiomega doctor")


def supervisors(app: str) -> list[dict[str, Any]]:
    """Return the containers of an app's supervisor, the newest first. An image can set its label, but no mount."""
    found = containers(f"{SUPERVISOR_LABEL}={app}")
    return [item for item in found if any(mount.get("Source") == "/" for mount in item["Mounts"])]


def is_routed(supervisor: dict[str, Any]) -> bool:
    """Return whether the container of a supervisor is on the ingress's network. Without an ingress, none is."""
    return bool(supervisor["HostConfig"]["NetworkMode"] != "host")
