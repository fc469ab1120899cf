"""
Remove images that no container of this node has used for days: each new release of a service leaves its old image on
the card.

The engine does not record when an image was last used, so RECORD does. Only images that their registry still has are
removed: what was built or loaded here has no other copy.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from omega.core import clock, files
from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient

RECORD = "/var/lib/rpiomega/docker-unused.json"
DAY = 24 * 3600


def since(unused: Iterable[str], before: dict[str, float], now: float) -> dict[str, float]:
    """Return {image ID: when it was first seen unused}, in seconds since 1970.

    :param unused: IDs of the images that no container has now
    :param before: what this function returned last time
    """
    return {image: min(before.get(image, now), now) for image in unused}


def prune(client: DockerClient, days: float, test: bool = False, record: str = RECORD) -> dict[str, Any]:
    """Remove the images that no container has used for `days` days and that their registry still has.

    :param days: 0: all that are unused now
    :param test: say what would be removed, remove nothing
    :return: {"removed": [names], "mb": their size, "kept": {name: why}, "unused": how many are not old enough}, and
        "comment" if nothing was done: why
    :raises EngineError: the engine does not answer
    """
    if clock.synchronised() is False:
        return {"removed": [], "mb": 0, "kept": {}, "unused": 0, "comment": "the clock is not synchronised yet"}
    with engine.asking("images cannot be listed"):
        used = {one["ImageID"] for one in client.api.containers(all=True)}
        images = {one["Id"]: one for one in client.api.images() if one["Id"] not in used}
    now = time.time()
    noted = since(images, _read(record), now)
    due = [image for image, first in noted.items() if now - first >= days * DAY]
    removed, kept = [], {}
    for image in due:
        name = _names(images[image])[0]
        why = _only_here(client, images[image]) or ("" if test else _remove(client, images[image]))
        if why:
            kept[name] = why
        else:
            removed.append(image)
    if not test:
        files.write(record, json.dumps({image: first for image, first in noted.items() if image not in removed}))
    return {
        "removed": [_names(images[image])[0] for image in removed],
        "mb": sum(images[image]["Size"] for image in removed) // 10**6,
        "kept": kept,
        "unused": len(images) - len(due),
    }


def _read(record: str) -> dict[str, float]:
    with contextlib.suppress(ValueError, AttributeError):
        return {image: float(first) for image, first in json.loads(files.read(record) or "{}").items()}
    return {}  # a file that a worn card has damaged: the count of days begins again


def _names(image: dict[str, Any]) -> list[str]:
    """Return an image's tags and digests, its ID if it has neither."""
    names = [*(image["RepoTags"] or []), *(image["RepoDigests"] or [])]
    return [name for name in names if "<none>" not in name] or [image["Id"]]


def _only_here(client: DockerClient, image: dict[str, Any]) -> str:
    """Return why an image could not be pulled again, "" if it could."""
    digests = [name for name in image["RepoDigests"] or [] if "<none>" not in name]
    if not digests:
        return "built or loaded on this node"
    try:
        with engine.asking("its registry does not offer it"):
            client.api.inspect_distribution(digests[0])
    except engine.EngineError as error:
        return str(error)
    return ""


def _remove(client: DockerClient, image: dict[str, Any]) -> str:
    """Remove all names of an image, and with the last name the image; return why it stays, "" if it was removed."""
    import docker

    try:
        with engine.asking("it stays", "it is tried again tomorrow"):
            for name in _names(image):
                # The digests of a repository go with its last tag.
                with contextlib.suppress(docker.errors.NotFound):
                    client.api.remove_image(name)
    except engine.EngineError as error:
        return str(error)
    return ""
