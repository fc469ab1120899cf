"""
What each node has applied, so that one that was off learns what it has missed, or that it was removed.

A node records a revision of each topic when its states have installed it. The master and the managers send their record
to whoever connects to PORT (salt/catch_up). That needs no credential and no quorum, because those of a returning node
may be revoked. The Salt master signs each revision with its own key, which outlasts the eviction of any other node,
unlike Consul's CA. An answer counts only for its signed revisions, and one that is replayed is older than the truth.
"""

from __future__ import annotations

import hashlib
import json
import socket
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace

from omega.system import files, schema
from omega.system.schema import Ipv4Address, Name, Timestamp

# salt/rpiomega/defaults.yaml has both under `catch_up`.
PATH = "/etc/rpiomega/revisions.json"
PORT = 5487
IN_CONTACT = "/run/rpiomega-in-contact"  # exists if the master has answered the last poll, or served an apply since
TIMEOUT = 2.0  # seconds
MAX_BYTES = 1 << 20
# The topics. STATES: all that a highstate depends on, with a digest for SHARED and one for each node's own settings.
STATES = "states"
PAGE = "page"  # who may see the dashboard
MEMBERS = "members"  # a digest of each node's board
SHARED = "*"
MAX_FAILURES = 8  # of a node's own applies in a row; with their pauses, they take an hour
SHA256_DIGEST_INFO = bytes.fromhex("3031300d060960864801650304020105000420")  # RFC 8017, 9.2


@dataclass(frozen=True)
class Revision:
    """The digests of a topic, the master's time when the node received them, and its signature in hexadecimal."""

    time: Timestamp = 0.0
    digests: dict[str, str] = field(default_factory=dict)
    signature: str = ""

    def signed_text(self, topic: str) -> bytes:
        """Return what the master signs. Its first words set it apart from Salt's own messages."""
        return json.dumps(["rpiomega revision", topic, float(self.time), self.digests], sort_keys=True).encode()


@dataclass(frozen=True)
class MasterKey:
    """The Salt master's public RSA key, as hexadecimal numbers."""

    modulus: str = "0"
    exponent: str = "0"

    def has_signed(self, topic: str, revision: Revision) -> bool:
        """
        Return whether a revision has this key's signature. Raise ValueError if a number is malformed.

        The system's Python has no library for this. As in RFC 8017, 8.2.2, the padding is compared, never parsed.
        """
        modulus = int(self.modulus, 16)
        signature = int(revision.signature, 16)
        if not 0 < signature < modulus:
            return False
        suffix = b"\0" + SHA256_DIGEST_INFO + hashlib.sha256(revision.signed_text(topic)).digest()
        expected = b"\0\1" + suffix.rjust((modulus.bit_length() + 7) // 8 - 2, b"\xff")
        return pow(signature, int(self.exponent, 16), modulus) == int.from_bytes(expected, "big")


@dataclass(frozen=True)
class Applied:
    """
    The record of a node.

    :param peers: the addresses of the master and the managers, without the node's own
    :param addresses: of all nodes that it has known; the firewall admits them to PORT
    :param failures: how many of its last highstates in a row had a state that failed
    """

    node: Name = ""
    master: Name = ""
    peers: list[Ipv4Address] = field(default_factory=list)
    addresses: list[Ipv4Address] = field(default_factory=list)
    revisions: dict[str, Revision] = field(default_factory=dict)
    master_key: MasterKey = field(default_factory=MasterKey)
    failures: int = 0

    def of(self, topic: str) -> Revision:
        """Return the revision of a topic; an empty one if the node has none."""
        return self.revisions.get(topic, Revision())

    def with_revision(self, topic: str, revision: Revision) -> Applied:
        """Return the record after an apply of a topic. Also the same digests get the new time: they may be back."""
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
    """Return the names and the signed revisions of those of a node's peers that answer with any."""
    with ThreadPoolExecutor() as pool:
        return [record for record in pool.map(lambda address: _ask(address, own.master_key), own.peers) if record]


def _ask(address: str, key: MasterKey) -> Applied | None:
    try:
        record = _parse(_receive(address).decode())
        known = [topic for topic in (STATES, PAGE, MEMBERS) if record.of(topic).signature]
        signed = {topic: record.of(topic) for topic in known if key.has_signed(topic, record.of(topic))}
    except (OSError, ValueError, RecursionError):
        return None
    return Applied(record.node, revisions=signed) if signed else None


def _receive(address: str) -> bytes:
    """Return what a peer sends in time. Apps and the dashboard wait for this, however slowly it sends."""
    answer = b""
    with socket.create_connection((address, PORT), TIMEOUT) as connection:
        deadline = time.monotonic() + TIMEOUT
        while block := connection.recv(MAX_BYTES):
            answer += block
            if answer.endswith(b"\n") or len(answer) > MAX_BYTES or time.monotonic() > deadline:
                break
    return answer


def _parse(text: str) -> Applied:
    record: Applied = schema.decode(Applied, json.loads(text), "revisions", strict=False)
    return record
