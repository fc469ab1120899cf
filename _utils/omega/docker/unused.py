"""
Remove images that have been unused for days. Each update of a service leaves its old image on the SD card.

The engine does not record when an image was last used, so RECORD does. Only images that are still in their registry are
removed: an image that was built or loaded on the node has no other copy. There are two exceptions: the images that
`rpiomega deploy` has built, because the cluster's registry deletes old versions, and the private images that a
deployment has pulled with a login that this node does not keep.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from omega.apps import naming
from omega.apps.node import journal, replicas, runtime
from omega.apps.node.images import registry, registry_errors, tags
from omega.apps.version import AppVersion
from omega.core import built_images, clock, files, image_names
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

    The images of an app's installed version and of a standby's copy are in use, even without a container. So a
    replaced version, which a failed deployment returns to, keeps its images for `days` days.

    :param days: 0 removes all images that are unused now
    :param test: only report what would be removed
    :return: ``{"removed": [names], "mb": their size, "kept": {name: reason}, "unused": number of unused images that are
        too recent}``, plus "comment" if the run was skipped
    :raises EngineError: the engine is unreachable
    """
    if clock.synchronised() is False:
        return {"removed": [], "mb": 0, "kept": {}, "unused": 0, "comment": "the clock is not synchronised yet"}
    versions = [*runtime.versions(), *map(AppVersion.from_text, replicas.versions())]
    versions += [entry.previous for entry in map(journal.read, journal.apps()) if entry]
    with engine.api_errors("images cannot be listed"):
        used = _used(client, versions)
        images = {item["Id"]: item for item in client.api.images() if item["Id"] not in used}
    now = time.time()
    first_unused = unused_since(images, _read(record), now)
    expired = [image for image, first in first_unused.items() if now - first >= days * DAY]
    removed = []
    kept = {}
    for image in expired:
        name = _names(images[image])[0]
        reason = _not_pullable(client, images[image], versions) or ("" if test else _remove(client, images[image]))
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


def _used(client: DockerClient, versions: list[AppVersion]) -> set[str]:
    """Return the IDs of the images of all containers, of these versions, and of the supervisor."""
    used = {item["ImageID"] for item in client.api.containers(all=True)}
    names = {service["image"] for version in versions for service in version.services.values()}
    for name in (*names, naming.SUPERVISOR_IMAGE):
        if image := runtime.image(name):
            used.add(image["Id"])
    return used


def _read(record: str) -> dict[str, float]:
    with contextlib.suppress(ValueError, AttributeError):
        return {image: float(first) for image, first in json.loads(files.read(record) or "{}").items()}
    return {}  # corrupt record: start counting again


def _names(image: dict[str, Any]) -> list[str]:
    """Return an image's tags and digests, its ID if it has neither."""
    names = [*(image["RepoTags"] or []), *(image["RepoDigests"] or [])]
    return [name for name in names if "<none>" not in name] or [image["Id"]]


def _not_pullable(client: DockerClient, image: dict[str, Any], versions: list[AppVersion]) -> str:
    """Return why an image could not be pulled again, "" if it could."""
    if built_images.LABEL in (image.get("Labels") or {}):
        return ""
    digests = [name for name in image["RepoDigests"] or [] if "<none>" not in name]
    if not digests:
        return "built or loaded on this node"
    key = image_names.login_key(digests[0])
    known = [registry.own_logins(), *(version.logins for version in versions)]
    logins = [auths[key] for auths in known if key in auths]
    if logins:
        errors = [_registry_error(client, digests[0], login) for login in logins]
        return errors[0] if all(errors) else ""
    error = _registry_error(client, digests[0], {})
    # Swarm keeps a stack's login to itself, and a removed app's login is gone. Both pull by digest. A local image has
    # the owner's tag; containerd's store gives it a digest too, and Docker Hub denies access to unknown names.
    was_pulled = all("@" in name or tags.is_managed(name, image["Id"]) for name in _names(image))
    needs_login = registry_errors.classify(error, digests[0], has_login=False).kind == registry_errors.NO_LOGIN
    return "" if was_pulled and needs_login else error


def _registry_error(client: DockerClient, name: str, login: dict[str, Any]) -> str:
    """Return why an image's registry does not offer it, "" if it does. `login`: an entry of Docker's `auths`."""
    auth_config = registry.auth_config(login) if login else None
    try:
        with engine.api_errors("not available from its registry"):
            client.api.inspect_distribution(name, auth_config)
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
