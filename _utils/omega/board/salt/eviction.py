"""The master's record of an eviction. It keeps the facts that the eviction itself deletes from the cluster."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Optional

from omega.agent.board import Board
from omega.agent.files import File, FileStep
from omega.system import formats, layout, schema

RECORD = "/var/lib/rpiomega/evictions/{}.json"


@dataclass(frozen=True)
class Exposure:
    """The result of `swarm.exposure`: what a node had received from the swarm."""

    manager: bool = False
    services: list[str] = field(default_factory=list)
    seen: list[str] = field(default_factory=list)
    others: list[str] = field(default_factory=list)
    data: dict[str, str] = field(default_factory=dict)
    labels: list[str] = field(default_factory=list)


@dataclass
class EvictionRecord:
    """The state of an eviction.

    :param manager: the node was a swarm manager or a Consul server, or may have been
    :param b2_files: the files of ``b2.credentials`` that it had
    :param exposure: None until the swarm was queried
    :param rotating: Consul may be unavailable, because only some agents have the new secrets
    :param provider: of a cloud node
    :param monitor: it was the monitoring node
    """

    manager: bool
    b2_files: list[str] = field(default_factory=list)
    exposure: Optional[Exposure] = None
    rotating: bool = False
    provider: str = ""
    monitor: bool = False


def read_eviction(board: Board, name: str) -> Optional[EvictionRecord]:
    """Return the record of a node's last eviction, or None."""
    path = RECORD.format(name)
    text = board.read(path)
    return schema.decode(EvictionRecord, formats.EVICTION.loads(text, path), path) if text is not None else None


@dataclass
class WriteEviction(FileStep):
    """Writes the record of a node's eviction."""

    step_name = "write_eviction"

    name: str
    record: EvictionRecord

    def file(self) -> File:
        return File(RECORD.format(self.name), formats.EVICTION.dumps(asdict(self.record), indent=2) + "\n", 0o600)


@dataclass
class BlockNode(FileStep):
    """Blocks or unblocks a node's name. The master accepts no key for a blocked name, and gives it no secrets.

    An evicted board may still be running when the user adds its name to the site file again.
    """

    step_name = "block_node"

    name: str
    blocked: bool = True

    def file(self) -> File:
        text = f"Removed by `rpiomega replace {self.name}`, or with the node's instance.\n" if self.blocked else None
        return File(block_file(self.name), text, 0o600)


def block_file(name: str) -> str:
    """Return the path of the file that blocks a node's name."""
    return f"{layout.SECRETS}/{layout.EVICTED.format(name)}"
