"""
Remove images that have been unused for days. Each update of a service leaves its old image on the SD card.

The engine does not record when an image was last used, so RECORD does. Only images that are still in their registry are
removed: an image that was built or loaded on the node has no other copy. The images of `rpiomega deploy` are an
exception, because the cluster's registry deletes old versions.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from omega.core import app_runtime, built_images, clock, files, replicas
from omega.core.app_version import AppVersion
from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient

RECORD = "/var/lib/rpiomega/docker-unused.json"
DAY = 24 * 3600


def unused_since(unused: Iterable[str], previous: dict[str, float], now: float) -> dict[str, float]:
    """
    Return {image ID: Unix time at which the image was first seen unused}.

    :param unused: IDs of the images that no container uses now
    :param previous: the result of the last run
    """
    return {image: min(previous.get(image, now), now) for image in unused}


def prune(client: DockerClient, days: float, test: bool = False, record: str = RECORD) -> dict[str, Any]:
    """
    Remove the images that no container has used for `days` days and that can be pulled again.

    :param days: 0 removes all images that are unused now
    :param test: only report what would be removed
    :return: ``{"removed": [names], "mb": their size, "kept": {name: reason}, "unused": number of unused images that are
        too recent}``, plus "comment" if the run was skipped
    :raises EngineError: the engine is unreachable
    """
    if clock.synchronised() is False:
        return {"removed": [], "mb": 0, "kept": {}, "unused": 0, "comment": "the clock is not synchronised yet"}
    with engine.api_errors("images cannot be listed"):
        used = {item["ImageID"] for item in client.api.containers(all=True)}
        for version in map(AppVersion.from_text, replicas.versions()):  # a standby has no containers
            found = (app_runtime.image(service["image"]) for service in version.services.values())
            used |= {image["Id"] for image in found if image}
        images = {item["Id"]: item for item in client.api.images() if item["Id"] not in used}
    now = time.time()
    first_unused = unused_since(images, _read(record), now)
    expired = [image for image, first in first_unused.items() if now - first >= days * DAY]
    removed, kept = [], {}
    for image in expired:
        name = _names(images[image])[0]
        reason = _not_pullable(client, images[image]) or ("" if test else _remove(client, images[image]))
        if reason:
            kept[name] = reason
        else:
            removed.append(image)
    if not test:
        files.write(record, json.dumps({image: first for image, first in first_unused.items() if image not in removed}))
    return {
        "removed": [_names(images[image])[0] for image in removed],
        "mb": sum(images[image]["Size"] for image in removed) // 10**6,
        "kept": kept,
        "unused": len(images) - len(expired),
    }


def _read(record: str) -> dict[str, float]:
    with contextlib.suppress(ValueError, AttributeError):
        return {image: float(first) for image, first in json.loads(files.read(record) or "{}").items()}
    return {}  # corrupt record: start counting again


def _names(image: dict[str, Any]) -> list[str]:
    """Return an image's tags and digests, its ID if it has neither."""
    names = [*(image["RepoTags"] or []), *(image["RepoDigests"] or [])]
    return [name for name in names if "<none>" not in name] or [image["Id"]]


def _not_pullable(client: DockerClient, image: dict[str, Any]) -> str:
    """Return why an image could not be pulled again, "" if it could."""
    if built_images.LABEL in (image.get("Labels") or {}):
        return ""
    digests = [name for name in image["RepoDigests"] or [] if "<none>" not in name]
    if not digests:
        return "built or loaded on this node"
    try:
        with engine.api_errors("not available from its registry"):
            client.api.inspect_distribution(digests[0])
    except engine.EngineError as error:
        return str(error)
    return ""


def _remove(client: DockerClient, image: dict[str, Any]) -> str:
    """Remove an image by removing all its names. Return the error message, or "" on success."""
    import docker

    try:
        with engine.api_errors("cannot be removed", "the next run will retry"):
            for name in _names(image):
                # Removing a repository's last tag also removes its digests.
                with contextlib.suppress(docker.errors.NotFound):
                    client.api.remove_image(name)
    except engine.EngineError as error:
        return str(error)
    return ""
