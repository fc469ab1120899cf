"""Reads an image's configuration and layer sizes from its registry, which the Engine API offers only after a pull."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Any

from omega.apps.images import registry, repository
from omega.apps.model import image_names
from omega.apps.run import docker_api
from omega.system import schema

_CONFIG = schema.Keys({}, Env=list[str], Labels=dict[str, str], Volumes=dict[str, Any], ExposedPorts=dict[str, Any])


@dataclass(frozen=True)
class RemoteImage:
    """An image's `Config`, and for each layer from the lowest its ID and its compressed size in bytes."""

    config: dict[str, Any]
    layers: list[str]
    sizes: list[int]


def read(image: str, stored: dict[str, Any]) -> RemoteImage | None:
    """
    Return an image for this node's architecture; None if that fails. The pull then reports the cause, or succeeds.

    The first call for an image costs one of Docker Hub's pulls.

    :param image: with its digest
    :param stored: as `AppVersion.logins`
    """
    digest = image_names.digest(image)
    if not digest:
        return None
    architecture = docker_api.engine("GET", "/version")["Arch"]
    key = image_names.login_key(image)
    for place in repository.places_of(image, registry.own_logins().get(key) or stored.get(key) or {}):
        with contextlib.suppress(*repository.ERRORS):
            return _read_from(place, digest, architecture)
    return None


def _read_from(place: repository.Repository, digest: str, architecture: str) -> RemoteImage:
    manifest = place.read_manifest(digest)
    if entries := manifest.get("manifests"):  # an index
        linux = [entry for entry in entries if entry.get("platform", {}).get("os") == "linux"]
        native = [entry for entry in linux if entry["platform"]["architecture"] == architecture]
        manifest = place.read_manifest((native or linux)[0]["digest"])
    image = place.read_config(manifest)
    config = image.get("config") or {}
    _CONFIG(config, "config")
    layers = schema.decode(list[str], image["rootfs"]["diff_ids"], "layers")
    return RemoteImage(config, layers, [int(layer["size"]) for layer in manifest["layers"]])
