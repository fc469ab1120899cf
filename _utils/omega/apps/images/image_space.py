"""Whether images fit on this node. A pull that fills the card makes the running apps fail."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable

from omega.apps.images.registry_errors import DISK_FULL
from omega.apps.images.remote_image import RemoteImage
from omega.apps.run.docker_api import engine
from omega.system import containerd, files, job, units
from omega.system.errors import Refused

# An estimate, since manifests have no unpacked sizes: the download, and two and a half times that for its files.
GROWTH = 3.5
RESERVE = 200 * 10**6  # bytes that stay free
# For a download of which only the unpacked size is known. Less than in GROWTH, as the original of an import may be for
# another architecture.
COMPRESSION = 2
_HINT = "free some space there: `rpiomega top` shows what fills it"


def require(images: list[RemoteImage], reclaimable: int = 0) -> None:
    """Raise the `shortage`, if there is one."""
    if refusal := shortage(images, reclaimable):
        raise refusal


def shortage(images: list[RemoteImage], reclaimable: int = 0) -> Refused | None:
    """Return an error (``disk_full``) unless RESERVE is free after a pull. `reclaimable`: bytes that count as free."""
    root = _image_root()
    free = files.free_bytes(root) + reclaimable
    if needed(images, []) <= free:  # saves a request for each local image
        return None
    local = [engine("GET", f"/images/{image['Id']}/json") for image in engine("GET", "/images/json")]
    size = needed(images, [image["RootFS"].get("Layers") or [] for image in local if image])
    if size <= free:
        return None
    place = f"{root} on {socket.gethostname()}"
    cause = f"not enough free space for the images: {place} has {units.size(free)} of about {units.size(size)}"
    return Refused(DISK_FULL, cause, _HINT)


def guarding_sleep() -> Callable[[float], None]:
    """Return a `sleep` for a pull, which cancels it (``disk_full``) once half of the RESERVE is used."""
    root = _image_root()

    def sleep(seconds: float) -> None:
        if files.free_bytes(root) < RESERVE / 2:
            raise Refused(DISK_FULL, f"the images: they do not fit in {root} on {socket.gethostname()}", _HINT)
        job.sleep(seconds)

    return sleep


def _image_root() -> str:
    info = engine("GET", "/info")
    return str(containerd.image_root(info) or info["DockerRootDir"])


def estimate_downloads(layers: int, steps: list[int], total: int) -> list[int]:
    """
    Return `RemoteImage.sizes` for a local image.

    :param steps: the unpacked bytes in its history, the oldest first. An empty step may have a layer or not, so the
        others count for the uppermost layers, which are the last to be shared
    :param total: its bytes, in case its history is of no use
    """
    sizes = [size for size in steps if size > 0]
    if not sizes or len(sizes) > layers:
        sizes = [total]
    return [size // COMPRESSION for size in [0] * (layers - len(sizes)) + sizes]


def needed(images: Iterable[RemoteImage], local: Iterable[list[str]]) -> int:
    """Return the bytes that must be free for a pull. `local`: the layer IDs of each image that the node has."""
    present = {chain for layers in local for chain in _chains(layers)}
    sizes = {chain: size for image in images for chain, size in zip(_chains(image.layers), image.sizes)}
    download = sum(size for chain, size in sizes.items() if chain not in present)
    return int(GROWTH * download) + RESERVE


def _chains(layers: list[str]) -> list[tuple[str, ...]]:
    """Images share a layer only if all those below it are the same too (OCI Image Format, "Layer ChainID")."""
    return [tuple(layers[: index + 1]) for index in range(len(layers))]
