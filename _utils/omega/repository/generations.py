"""
The generations of each node's backup repository, and their record in the master's secrets.

Whoever has opened a restic repository knows its master key, which cannot be changed (restic#2409). A node therefore
starts a new repository, its next generation, when it leaves the cluster, is compromised or loses a role. The
earlier generations are retired. An ordinary new board continues the repository, with a new B2 key.

In the bucket, each generation is a folder inside the previous one: ``hosts/pi2``, ``hosts/pi2/2``, ``hosts/pi2/2/3``.
restic ignores that folder. A B2 key is restricted to one prefix, so it covers one generation and all later generations.
A new generation thus needs no new key, and a new key can exclude the earlier generations.

The disk has the same generations with the same passwords; see `omega.repository.backup_disk`.
"""

from __future__ import annotations

import hashlib
import hmac
import os
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.system import files, formats, rfc3339
from omega.system.errors import Failure

FILE = "generations.json"
ROLES = ("worker", "manager", "master")  # a role's backups contain secrets that the roles before it must not read
# The states of a B2 key that `rpiomega backup init` has to replace or has deleted.
EXPOSED, DELETED = "exposed", "deleted"


def prefix(node: str, generation: int = 1) -> str:
    """Return the prefix of a repository in the bucket, with a trailing slash."""
    return f"hosts/{node}/" + "".join(f"{number}/" for number in range(2, generation + 1))


def url(bucket: Mapping[str, Any], node: str, generation: int = 1) -> str:
    """Return the restic URL of a repository. `bucket`: a mapping with ``endpoint`` and ``bucket``."""
    return f"s3:{bucket['endpoint'].rstrip('/')}/{bucket['bucket']}/{prefix(node, generation).rstrip('/')}"


def key_path(node: str) -> str:
    """Return the path of a node's B2 key, relative to the backup secrets."""
    return f"nodes/{node}/key"


def merge(snapshots: Iterable[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Merge the snapshots of a node's generations, which are given and returned oldest first.

    A generation ends with the first snapshot of a later generation: anything after that came from the old board.
    """
    merged: list[dict[str, Any]] = []
    for generation in snapshots:
        if generation:
            start = min(rfc3339.seconds(str(item["time"])) for item in generation)
            merged = [item for item in merged if rfc3339.seconds(str(item["time"])) < start] + generation
    return merged


@dataclass
class NodeGenerations:
    """The repositories of one node.

    :param passwords: one for each generation, beginning with generation 1; the node backs up to the last
    :param role: the node's highest role
    :param oldest: the oldest generation that the node may read; it had a higher role in the generation before
    """

    passwords: list[str] = field(default_factory=list, repr=False)
    role: str = ROLES[0]
    oldest: int = 1


@dataclass
class GenerationRecord:
    """The content of FILE. Hold the lock of the secrets directory from `load` to `save`.

    :param nodes: includes the nodes that have left the site
    :param keys: path of a key file -> EXPOSED: a former board or role knows the key; or DELETED. Valid keys are
        omitted. ``recovery`` is EXPOSED after the master was stolen
    """

    nodes: dict[str, NodeGenerations] = field(default_factory=dict)
    keys: dict[str, str] = field(default_factory=dict)

    @classmethod
    def load(cls, folder: str) -> GenerationRecord:
        """Return the record in the folder of the backup secrets; an empty record if there is none. Raise Failure."""
        path = os.path.join(folder, FILE)
        try:
            content = formats.GENERATIONS.loads(files.read(path) or '{"nodes": {}, "keys": {}}', path)
            nodes = {name: NodeGenerations(**entry) for name, entry in content["nodes"].items()}
            return cls(nodes, dict(content["keys"]))
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            hint = "copy it from the master archive, or from the group `salt` of the master's backup"
            raise Failure(f"on the master, {path} is damaged", hint) from None

    def save(self, folder: str) -> None:
        """Write the record if it has changed."""
        path = os.path.join(folder, FILE)
        text = formats.GENERATIONS.dumps(asdict(self), indent=1, sort_keys=True) + "\n"
        if files.read(path) != text:
            files.write(path, text, 0o600, folder)

    def advance(self, node: str, generation: int, phrase: str) -> NodeGenerations:
        """Add the generations that a node lacks up to `generation`, and return its entry.

        A password is derived from the recovery phrase, so that a master that is restored from an older backup can open
        the repositories that were created after that backup.
        """
        entry = self.nodes.setdefault(node, NodeGenerations())
        secret = " ".join(phrase.split()).encode()
        for number in range(len(entry.passwords) + 1, generation + 1):
            entry.passwords.append(hmac.new(secret, prefix(node, number).encode(), hashlib.sha256).hexdigest())
        return entry

    def set_roles(self, roles: Mapping[str, Iterable[str]], phrase: str) -> None:
        """Record the roles of the site's nodes. A node that has lost a role loses access to its repositories so far."""
        for node, names in roles.items():
            entry = self.advance(node, 1, phrase)
            role = max([ROLES[0], *names], key=ROLES.index)
            if ROLES.index(role) < ROLES.index(entry.role):
                entry.oldest = len(entry.passwords) + 1
                self.advance(node, entry.oldest, phrase)
                known = ["maintenance", "reader", *map(key_path, roles)] if entry.role == "master" else [key_path(node)]
                self.keys.update(dict.fromkeys(known, EXPOSED))
            entry.role = role
