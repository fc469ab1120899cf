"""A node's answer to `rpiomega top`. Sizes are in bytes, and None stands for a value that was not measured."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Optional

from omega.board.usage import Usage
from omega.health.facts.owners import Owner
from omega.health.facts.power import PowerFacts
from omega.system.schema import Matches

# The kinds of disk items.
DATA = "data"
LOGS = "logs"
LAYERS = "layers"
SHARED = "shared"
KEPT = "kept"
ORPHANED = "orphaned"
IMAGES = "images"
UNUSED_IMAGES = "unused_images"
UNUSED_VOLUMES = "unused_volumes"
BUILD_CACHE = "build_cache"
JOURNAL = "journal"
PACKAGES = "packages"
BACKUPS = "backups"
POOL = "pool"
REGISTRY = "registry"
STATE = "state"
SWAP = "swap"
HOME = "home"
ITEM_KINDS = (
    *(DATA, LOGS, LAYERS, SHARED, KEPT, ORPHANED, IMAGES, UNUSED_IMAGES, UNUSED_VOLUMES, BUILD_CACHE),
    *(JOURNAL, PACKAGES, BACKUPS, POOL, REGISTRY, STATE, SWAP, HOME),
)


@dataclass(frozen=True)
class Consumer:
    """
    A container or a systemd unit.

    :param cpu: percent of all the node's cores together
    :param memory: the proportional set size of its processes
    :param io: bytes per second that it reads from disks and writes to them
    :param images: {image ID: size, with the layers that other images share}
    """

    owner: Owner
    cpu: Optional[float] = 0.0
    memory: Optional[int] = 0
    io: Optional[float] = 0.0
    images: dict[str, Optional[int]] = field(default_factory=dict)


@dataclass(frozen=True)
class DiskItem:
    """
    Something that takes space. No two items count the same file.

    :param path: "" for what Docker has measured
    :param is_complete: otherwise `size` is only what was counted in time
    """

    kind: Annotated[str, Matches("|".join(ITEM_KINDS))]
    owner: Owner = Owner()
    path: str = ""
    size: int = 0
    is_complete: bool = False


@dataclass(frozen=True)
class Disk:
    """A file system at the mount point `path`. With a `problem`, neither it nor its items were measured."""

    path: str
    items: list[DiskItem] = field(default_factory=list)
    used: Optional[int] = None
    free: Optional[int] = None
    problem: str = ""


@dataclass(frozen=True)
class NodeResources:
    """
    What a node uses.

    :param cpu: percent of all cores together, like `io_wait`
    :param docker_error: why the containers are unknown, or ""
    """

    usage: Usage
    power: PowerFacts
    cpu: Optional[float]
    io_wait: Optional[float]
    consumers: list[Consumer]
    disks: list[Disk]
    docker_error: str = ""
