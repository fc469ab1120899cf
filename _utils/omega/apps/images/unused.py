"""
Remove unused images: after some days, or at once if space is short. Each update leaves its old image on the SD card.

The engine does not record when an image was last used, so RECORD does. Only images that are still in their registry are
removed: an image that was built or loaded on the node has no other copy. `prune` makes two exceptions: the images that
`rpiomega deploy` has built, because the cluster's registry deletes old versions, and the private images that a
deployment has pulled with a login that this node does not keep.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import time
from collections.abc import Iterable
from typing import Any
from urllib.parse import quote

from omega.apps.images import registry, registry_errors, tags
from omega.apps.images.registry_errors import RegistryProblem
from omega.apps.model import built_images, image_names, naming
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, journal, replicas, runtime
from omega.system import clock, files, job, layout

RECORD = "/var/lib/rpiomega/docker-unused.json"
KEEP_ALL = "/etc/rpiomega/keep-images"  # salt/docker/images.sls creates it for `docker.unused_images: 0`
DAY = 24 * 3600
Image = dict[str, Any]  # an entry of the Engine API's list of images
_LOCAL = RegistryProblem(registry_errors.OTHER, "built or loaded on this node")


def unused_since(unused: Iterable[str], previous: dict[str, float], now: float) -> dict[str, float]:
    """
    Return {image ID: Unix time at which the image was first seen unused}.

    :param unused: IDs of the images that no container uses now
    :param previous: the result of the last run
    """
    return {image: min(previous.get(image, now), now) for image in unused}


def prune(days: float, test: bool = False, record: str = RECORD) -> dict[str, Any]:
    """
    Remove the images that no container has used for `days` days and that can be pulled again.

    The images of an app's installed version and of a standby's copy are in use, even without a container. So a
    replaced version, which a failed deployment returns to, keeps its images for `days` days.

    :param days: 0 removes all images that are unused now
    :param test: only report what would be removed
    :return: ``{"removed": [names], "mb": their size, "kept": {name: reason}, "unused": number of unused images that are
        too recent}``, plus "comment" if the run was skipped
    :raises AppError: the engine is unreachable
    """
    if clock.synchronised() is False:
        return {"removed": [], "mb": 0, "kept": {}, "unused": 0, "comment": "the clock is not synchronised yet"}
    versions = _versions()
    images = {image["Id"]: image for image in _unused(versions, [])}
    now = time.time()
    first_unused = unused_since(images, _read(record), now)
    expired = [image for image, first in first_unused.items() if now - first >= days * DAY]
    removed = []
    kept = {}
    for image in expired:
        name = _names(images[image])[0]
        reason = _reason_to_keep(images[image], versions) or ("" if test else _remove(images[image]))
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


def ids() -> set[str]:
    """Return the IDs of the images that `prune` regards as unused. Raise AppError."""
    return {image["Id"] for image in _unused(_versions(), [])}


def dispensable(needed: list[str]) -> list[Image]:
    """
    Return the unused images that may go before their time. Their registries offer them now. Raise AppError.

    Those of each app's previous version stay for a rollback, and on a manager those of stacks without a task.

    :param needed: further images that stay, by name
    """
    if os.path.exists(KEEP_ALL):
        return []
    versions = _versions()
    previous = [name for version in versions for name in (files.read(_previous_file(version.name)) or "").split()]
    images = _unused(versions, [*needed, *previous, *_images_of_services()])
    return [image for image in images if not _pull_problem(image, versions)]


def free_space(needed: list[str]) -> int:
    """Remove the `dispensable` images, tell the caller, and return their number. Raise AppError."""
    removed = [_names(image)[0].partition("@")[0] for image in dispensable(needed) if not _remove(image)]
    if removed:
        job.note(f"removed unused images to free space on {socket.gethostname()}: {', '.join(removed)}")
    return len(removed)


def remember_previous(version: AppVersion) -> None:
    """Record the images of the version that a release has replaced. Raise OSError."""
    files.write(_previous_file(version.name), "\n".join(version.images))


def _previous_file(app: str) -> str:
    return f"{layout.APP_VERSIONS}/{app}/previous-images"


def _versions() -> list[AppVersion]:
    """Return the installed versions, those of the standby's copies, and both of each unfinished release."""
    versions = [*runtime.versions(), *map(AppVersion.from_text, replicas.versions())]
    for entry in filter(None, map(journal.read, journal.apps())):
        versions += [entry.previous, entry.version]
    return versions


def _images_of_services() -> list[str]:
    if not docker_api.engine("GET", "/info")["Swarm"].get("ControlAvailable"):
        return []
    specs = [service["Spec"]["TaskTemplate"].get("ContainerSpec") for service in docker_api.engine("GET", "/services")]
    return [spec["Image"] for spec in specs if spec]


def _unused(versions: list[AppVersion], needed: list[str]) -> list[Image]:
    """Return the images other than those of any container, of these versions, of the supervisor, and `needed`."""
    used = {container["ImageID"] for container in docker_api.containers()}
    names = {version.located(image) for version in versions for image in version.images}
    for name in {*names, *needed, naming.SUPERVISOR_IMAGE}:
        if image := docker_api.image(name):
            used.add(image["Id"])
    return [image for image in docker_api.engine("GET", "/images/json") if image["Id"] not in used]


def _read(record: str) -> dict[str, float]:
    with contextlib.suppress(ValueError, AttributeError):
        return {image: float(first) for image, first in json.loads(files.read(record) or "{}").items()}
    return {}  # corrupt record: start counting again


def _names(image: Image) -> list[str]:
    """Return an image's tags and digests, its ID if it has neither."""
    names = [*(image["RepoTags"] or []), *(image["RepoDigests"] or [])]
    return [name for name in names if "<none>" not in name] or [image["Id"]]


def _reason_to_keep(image: Image, versions: list[AppVersion]) -> str:
    """Return why `prune` keeps an expired image, or ""."""
    if built_images.LABEL in (image.get("Labels") or {}):
        return ""
    problem = _pull_problem(image, versions)
    if not problem:
        return ""
    # Swarm keeps a stack's login to itself, and a removed app's login is gone. Both pull by digest. A local image has
    # the owner's tag; containerd's store gives it a digest too, and Docker Hub denies access to unknown names.
    was_pulled = all("@" in name or tags.is_managed(name, image["Id"]) for name in _names(image))
    return "" if was_pulled and problem.kind == registry_errors.NO_LOGIN else problem.detail


def _pull_problem(image: Image, versions: list[AppVersion]) -> RegistryProblem | None:
    """Return why an image could not be pulled again under each of its names; None if it could."""
    digests = {_repository(name): name for name in _names(image) if "@" in name}
    if not all(_repository(name) in digests for name in _names(image)):
        return _LOCAL
    problems = (_registry_problem(name, versions) for name in digests.values())
    return next(filter(None, problems), None)


def _repository(name: str) -> str:
    return image_names.split_tag(name)[0]


def _registry_problem(name: str, versions: list[AppVersion]) -> RegistryProblem | None:
    """Ask for a digest with the login of each app that has one for its registry. Return None if it is offered."""
    key = image_names.login_key(name)
    problem = None
    for logins in [version.logins for version in versions if key in version.logins] or [{}]:
        try:
            registry.read_manifest(name, logins)
        except registry.RegistryError as error:
            problem = error.problem
        else:
            return None
    return problem


def _remove(image: Image) -> str:
    """Remove an image by removing all its names. Return the error message, or "" on success."""
    try:
        for name in _names(image):  # removing a repository's last tag also removes its digests
            docker_api.engine("DELETE", f"/images/{quote(name)}")
    except docker_api.AppError as error:
        return f"cannot be removed: {error.message}"
    return ""
