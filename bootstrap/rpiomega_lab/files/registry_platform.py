"""Runs in a card's image, on the registry's network: adds this architecture to the stand-in for python:3-slim.

Format: "Manifest List" in manifest-v2-2.md of github.com/distribution/distribution.
"""

from __future__ import annotations

import json
import urllib.request
from typing import Any

import registry_images as images

IMAGE = "python:3-slim"
REPOSITORY = "http://127.0.0.1/v2/library/python"
MANIFEST = f"{images.TYPE}.distribution.manifest.v2+json"
LIST = f"{images.TYPE}.distribution.manifest.list.v2+json"


def get(path: str) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    request = urllib.request.Request(f"{REPOSITORY}/{path}", headers={"Accept": f"{MANIFEST}, {LIST}"})
    with opener.open(request) as response:
        return response.read()


def list_entry(manifest: bytes) -> dict[str, Any]:
    """Return the entry of an image in a manifest list."""
    config = json.loads(get(f"blobs/{json.loads(manifest)['config']['digest']}"))
    platform = {"os": config["os"], "architecture": config["architecture"]}
    return {"mediaType": MANIFEST, "size": len(manifest), "digest": images.digest(manifest), "platform": platform}


if __name__ == "__main__":
    native = get("manifests/3-slim")
    if json.loads(native)["mediaType"] != LIST:
        recipe, settings = images.IMAGES[IMAGE]
        images.push("python:foreign", [images.layer(images.BASE), images.layer(recipe)], settings)
        entries = [list_entry(native), list_entry(get("manifests/foreign"))]
        body = json.dumps({"schemaVersion": 2, "mediaType": LIST, "manifests": entries})
        images.send("PUT", f"{REPOSITORY}/manifests/3-slim", body.encode(), LIST)
