"""Check the architecture of a `docker save` archive. Docker loads any image, and fails when it runs it."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator

# {Debian's name: the name in image configurations}, where they differ (OCI image specification, config.md)
OCI_NAMES = {"armhf": "arm", "armel": "arm", "i386": "386"}
MAX_CONFIG_SIZE = 1 << 20  # bytes; larger files are layers


def mismatch(path: str, architecture: str) -> str:
    """Return why the archive at `path` is unusable on a Debian `architecture`, as the predicate of a sentence.

    The result is "" if the archive has a matching image, or if only Docker can read it (zstd) or report its damage.
    """
    try:
        found = set(_architectures(path))
    except (tarfile.TarError, EOFError, OSError):
        return ""
    if not found or OCI_NAMES.get(architecture, architecture) in found:
        return ""
    return f"contains an image for {', '.join(sorted(found))}, but this node is {architecture}"


def hint(architecture: str) -> str:
    """Return how to provide the archive for a Debian `architecture`."""
    platform = f"linux/{OCI_NAMES.get(architecture, architecture)}"
    return f"save the image for {platform} with `docker save`, and set consul.archive.{architecture} to that file"


def _architectures(path: str) -> Iterator[str]:
    """Yield the architecture of each image configuration. manifest.json is not used: it lists only one platform."""
    with tarfile.open(path, "r|*") as archive:
        for member in archive:
            file = archive.extractfile(member) if member.isfile() and member.size <= MAX_CONFIG_SIZE else None
            try:
                config = json.load(file) if file else None
            except ValueError:  # a small layer
                continue
            if isinstance(config, dict) and "rootfs" in config and config.get("architecture"):
                yield str(config["architecture"])
