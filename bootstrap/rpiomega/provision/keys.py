"""Minions' keys as the master has them, beside those seen on the boards; and who answers the master with its key."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from rpiomega.errors import NodeError
from rpiomega.node.steps.keys import Answering, Keys, Synced
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool
from rpiomega.site import Node as SiteNode
from rpiomega.site import Site

ANSWER_TIMEOUT = 60.0
SILENT = (f"no answer to the master within {ANSWER_TIMEOUT:.0f} s", "see `sudo journalctl -u salt-minion` there")
UNSYNCED = "{0} has not synced its modules: `sudo salt {0} saltutil.sync_all` on the master"


@dataclass
class Key:
    """A minion's key: fingerprint on the minion, and state -> fingerprint of what the master has."""

    name: str
    own: str
    seen: dict[str, str] = field(default_factory=dict)

    @property
    def state(self) -> str:
        """Return waiting, accepted, rejected, "unknown" (no key yet) or "mismatch"."""
        for state, finger in self.seen.items():
            if finger == self.own and state != "denied":
                return state
        return "mismatch" if self.seen else "unknown"


def compare(pool: Pool, site: Site, fingers: dict[str, str], timeout: float) -> list[Key]:
    """Ask the master which keys it has, at most `timeout` seconds until all are there. Raise NodeError, SshError."""
    remote = reach.connected(pool, site, site.master.name, 10)
    found = Node(remote).step(Keys(fingers, timeout))
    return [Key(name, fingers[name], seen) for name, seen in found.items()]


def blame(bulk: Bulk, keys: list[Key], master: SiteNode, timeout: float) -> None:
    """Mark each node as failed whose key the master rejected, lacks, or has differently; `timeout`: see `compare`."""
    for key in keys:
        row = bulk.rows[key.name]
        if row.state == "done" and key.state in ("mismatch", "unknown", "rejected"):
            fail(row, _key_error(key, master, timeout))


def fail(row: Row, error: NodeError) -> None:
    """Mark a node as failed whose own steps went well."""
    row.error, row.state = error, "failed"
    row.log(f"FAILED keys: {error}")


def silent(pool: Pool, site: Site, names: list[str]) -> list[str]:
    """Wait, ANSWER_TIMEOUT seconds at most, until these minions answer the master; return those that do not."""
    if not names:
        return []
    remote = reach.connected(pool, site, site.master.name, 10)
    step = Answering(_addresses(site), names, ANSWER_TIMEOUT)
    return Node(remote).step(step)


def unsynced(pool: Pool, site: Site, names: Iterable[str]) -> list[str]:
    """Have those of these minions that are connected to the master sync their modules; return who did not."""
    remote = reach.connected(pool, site, site.master.name, 10)
    step = Synced(_addresses(site), list(names))
    return Node(remote).step(step)


def _addresses(site: Site) -> dict[str, str]:
    return {name: node.address for name, node in site.nodes.items()}


def _key_error(key: Key, master: SiteNode, timeout: float) -> NodeError:
    if key.state == "unknown":
        cause = f"the master has not seen this minion's key within {timeout:.0f} s"
        hint = f"check that {master.address}:4505 and :4506 can be reached from the board; `journalctl -u salt-minion`"
        return NodeError(cause, hint, "keys")
    if key.state == "rejected":
        return NodeError(
            "its key was rejected on the master",
            f"`sudo salt-key -d {key.name}` there, then run the same command again",
            "keys",
        )
    held = ", ".join(f"{state} {finger}" for state, finger in key.seen.items())
    hint = f"if the board was rewritten, `sudo salt-key -d {key.name}` on the master, then run the bootstrap again"
    return NodeError(f"the master has another key under this name ({held}; the board's is {key.own})", hint, "keys")
