"""
Pull by digest, run under the tag: some programs inspect their own container, and expect the name from the Compose file.

A container keeps the image that it was created from. So a tag must name the pinned image only while Compose creates the
containers (`App.start`), and apps with different digests of one tag take turns. This module sets the tags, and
remembers which of a node's tags exist only for that purpose.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any
from urllib.parse import quote, urlencode

from omega.apps.model import image_names, naming
from omega.apps.model.version import AppVersion
from omega.system import files, layout, service_data


def of_services(version: AppVersion) -> dict[str, str]:
    """
    Return {service: its `image_names.full_tag`} for the services that run under a tag in place of their pin.

    A digest that the project has chosen, or built, gets no tag: it could replace any image of the node.
    """
    digests: dict[str, str] = {}
    tags = {}
    for name, service in sorted(version.services.items()):
        image = service["image"]
        digest = image.partition("@")[2]
        if not digest or image in version.fixed_images or image_names.is_built(image):
            continue
        tag = image_names.full_tag(image)
        digests.setdefault(tag, digest)
        if digests[tag] == digest:  # redis and redis:latest may have been pinned on different days
            tags[name] = tag
    return tags


def applied_to(version: AppVersion) -> AppVersion:
    """Return a version whose services have the image names of the project, and their pins as labels."""
    tagged = replace(version, compose=copy.deepcopy(version.compose))
    for name in of_services(version):
        service = tagged.services[name]
        service["labels"][service_data.IMAGE_LABEL] = service["image"]
        service["image"] = service["image"].partition("@")[0]
        service["pull_policy"] = "never"
    return tagged


@contextlib.contextmanager
def holding(image_ids: dict[str, str], engine: Callable[[str, str], Any], wait: Callable[..., Any]) -> Iterator[None]:
    """Set the tags of {tag: image ID}, and keep other apps from moving them. The functions are those of `runtime`."""
    os.makedirs(layout.IMAGE_TAGS, 0o700, exist_ok=True)
    with contextlib.ExitStack() as stack:
        for tag in sorted(image_ids):  # in one order, so that two apps cannot deadlock
            lock = stack.enter_context(open(lock_file(tag), "w", encoding="ascii"))
            wait(f"another app that uses {tag}", functools.partial(files.try_lock, lock))
            stack.enter_context(_tagged(image_ids[tag], tag, engine))
        yield


@contextlib.contextmanager
def _tagged(image_id: str, tag: str, engine: Callable[[str, str], Any]) -> Iterator[None]:
    """Let a tag name an image. A tag that somebody else has set returns to its own image afterwards."""
    before = (engine("GET", f"/images/{quote(tag)}/json") or {}).get("Id", "")
    if before == image_id:
        yield
        return
    is_borrowed = before and not is_managed(tag, before)
    if not is_borrowed:
        mark_managed(tag, image_id)
    repository, name = image_names.split_tag(tag)
    query = urlencode({"repo": repository, "tag": name})
    engine("POST", f"/images/{image_id}/tag?{query}")
    try:
        yield
    finally:
        if is_borrowed:
            engine("POST", f"/images/{before}/tag?{query}")


def lock_file(tag: str) -> str:
    """Return the file that an app locks while it relies on a tag."""
    return f"{_state_file(tag)}.lock"


def mark_managed(tag: str, image_id: str) -> None:
    """Record that an app gives this tag to this image."""
    files.write(_state_file(tag), image_id)


def is_managed(tag: str, image_id: str) -> bool:
    """Return whether an image has a tag from an app, and not from somebody's `docker pull`, `build` or `load`."""
    return files.read(_state_file(tag)) == image_id


def _state_file(tag: str) -> str:
    return f"{layout.IMAGE_TAGS}/{naming.digest(image_names.full_tag(tag))}"
