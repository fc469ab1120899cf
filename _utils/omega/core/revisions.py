"""
What each node has applied, so that one that was off learns what it has missed, or that it was removed.

A node records a revision of each topic when its states have installed it. The master and the managers send their record
to whoever connects to PORT (salt/catch_up). That needs no credential and no quorum, because those of a returning node
may be revoked. So an answer is not authenticated, and never grants or installs anything.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace

from omega.core import files, schema
from omega.core.schema import Ipv4Address, Name, Timestamp

# salt/rpiomega/defaults.yaml has both under `catch_up`.
PATH = "/etc/rpiomega/revisions.json"
PORT = 5487
TIMEOUT = 2.0  # seconds
MAX_BYTES = 1 << 20
# The topics. STATES: all that a highstate depends on, with a digest for SHARED and one for each node's own settings.
STATES = "states"
PAGE = "page"  # who may see the dashboard
MEMBERS = "members"  # a digest of each node's board
SHARED = "*"


@dataclass(frozen=True)
class Revision:
    """The digests of a topic, and the master's time when the node received them."""

    time: Timestamp = 0.0
    digests: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Applied:
    """
    The record of a node.

    :param peers: the addresses of the master and the managers, without the node's own
    :param addresses: of all nodes that it has known; the firewall admits them to PORT
    """

    node: Name = ""
    master: Name = ""
    peers: list[Ipv4Address] = field(default_factory=list)
    addresses: list[Ipv4Address] = field(default_factory=list)
    revisions: dict[str, Revision] = field(default_factory=dict)

    def of(self, topic: str) -> Revision:
        """Return the revision of a topic; an empty one if the node has none."""
        return self.revisions.get(topic, Revision())

    def with_revision(self, topic: str, revision: Revision) -> Applied:
        """Return the record after an apply of a topic. The same digests keep their time."""
        if revision.digests == self.of(topic).digests:
            return self
        return replace(self, revisions={**self.revisions, topic: revision})


def newest(topic: str, records: Iterable[Applied]) -> Revision:
    """Return the latest revision of a topic among some records, of which there is at least one."""
    return max((record.of(topic) for record in records), key=lambda revision: revision.time)


def is_outdated(topic: str, own: Applied, peers: list[Applied], key: str = SHARED) -> bool:
    """Return whether a peer has applied a later revision of a topic, in which the digest `key` differs."""
    return newest(topic, [own, *peers]).digests.get(key) != own.of(topic).digests.get(key)


def was_removed(own: Applied, peers: list[Applied]) -> bool:
    """Return whether the cluster has since removed a node, or given its name to another board."""
    return own.node in own.of(MEMBERS).digests and is_outdated(MEMBERS, own, peers, own.node)


def has_missed_apply(own: Applied, peers: list[Applied]) -> bool:
    """Return whether a node lacks a change that concerns it. A node that was added since does not count."""
    former_members = own.of(MEMBERS).digests.keys() - newest(MEMBERS, [own, *peers]).digests.keys()
    has_old_states = is_outdated(STATES, own, peers) or is_outdated(STATES, own, peers, own.node)
    return has_old_states or is_outdated(PAGE, own, peers) or bool(former_members)


def read(path: str = "") -> Applied:
    """Return this node's record. A missing or damaged one has no revision, and so is older than any other."""
    try:
        return _parse(files.read(path or PATH) or "{}")
    except (OSError, ValueError):
        return Applied()


def write(record: Applied) -> None:
    """Replace this node's record."""
    files.write(PATH, json.dumps(asdict(record), sort_keys=True) + "\n")


def ask_peers(own: Applied) -> list[Applied]:
    """Return the records of those of a node's peers that answer."""
    with ThreadPoolExecutor() as pool:
        return [record for record in pool.map(_ask, own.peers) if record]


def _ask(address: str) -> Applied | None:
    try:
        with socket.create_connection((address, PORT), TIMEOUT) as connection, connection.makefile("rb") as answer:
            return _parse(answer.readline(MAX_BYTES).decode())
    except (OSError, ValueError, RecursionError):
        return None


def _parse(text: str) -> Applied:
    record: Applied = schema.decode(Applied, json.loads(text), "revisions", strict=False)
    return record
