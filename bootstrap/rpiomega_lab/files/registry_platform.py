"""Runs in a card's image, on the registry's network: adds this architecture to the stand-in for python:3-slim."""

from __future__ import annotations

import json
import urllib.request
from typing import Any

import registry_images as images

IMAGE = "python:3-slim"


def index_entries() -> list[dict[str, Any]]:
    """Return the descriptors in the image's index."""
    request = urllib.request.Request(f"{images.repository(IMAGE)}/manifests/3-slim", headers={"Accept": images.INDEX})
    with images.OPENER.open(request) as response:
        return json.load(response)["manifests"]


if __name__ == "__main__":
    entries = index_entries()
    if images.platform() not in [entry["platform"] for entry in entries]:
        recipe, settings = images.IMAGES[IMAGE]
        layers = [images.layer(images.BASE), images.layer(recipe)]
        entries.append(images.push_image(IMAGE, layers, settings, images.platform()))
        images.push_index(IMAGE, entries)
