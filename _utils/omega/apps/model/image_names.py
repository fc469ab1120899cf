"""The parts of an image's name, ``[REGISTRY/]PATH[:TAG][@DIGEST]`` (github.com/distribution/reference)."""

from __future__ import annotations

import re

from omega.apps.model import built_images

DOCKER_HUB = "docker.io"


def registry(image: str) -> str:
    """Return the HOST or HOST:PORT of an image's registry."""
    return _split_registry(image)[0]


def login_key(image: str) -> str:
    """Return the key of an image's registry in `auths` of Docker's config.json."""
    host = registry(image)
    return "https://index.docker.io/v1/" if host == DOCKER_HUB else host


def split_tag(image: str) -> tuple[str, str]:
    """Return (repository, tag). A digest is ignored."""
    name = image.partition("@")[0]
    tag = name.rpartition("/")[2].partition(":")[2]
    return name.removesuffix(f":{tag}"), tag or "latest"


def digest(image: str) -> str:
    """Return the digest in an image's name, such as sha256:4f2a...; "" if it has none."""
    return image.partition("@")[2]


def full_tag(image: str) -> str:
    """Return REGISTRY/PATH:TAG, which is the same for all spellings of a tag. A digest is ignored."""
    repository, tag = split_tag(image)
    host, path = _split_registry(repository)
    if host == DOCKER_HUB and "/" not in path:
        path = f"library/{path}"
    return f"{host}/{path}:{tag}"


def is_built(image: str) -> bool:
    """Return whether an image is in the master's registry of built images."""
    return bool(re.fullmatch(rf"[\d.]+:{built_images.PORTS['pull']}", registry(image)))


def is_imported(image: str) -> bool:
    """Return whether an import has copied an image to that registry."""
    return is_built(image) and split_tag(image)[1].startswith(built_images.IMPORTED)


def _split_registry(image: str) -> tuple[str, str]:
    first, slash, path = image.partition("/")
    if first == f"index.{DOCKER_HUB}":
        return DOCKER_HUB, path
    if slash and ("." in first or ":" in first or first == "localhost"):
        return first, path
    return DOCKER_HUB, image
