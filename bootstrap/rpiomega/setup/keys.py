"""Compare the minions' keys on the master with those on the nodes, and wait for the minions to respond."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from omega.agent.call import Call
from omega.agent.step import Step
from omega.board.salt.keys import AcceptKeys, read_minion_keys, wait_for_minions
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site, SiteNode

RESPONSE_TIMEOUT = 300.0  # seconds; these nodes are up, and a slow board needs minutes to start its minion after a boot
NO_RESPONSE = f"the minion did not respond to the master within {RESPONSE_TIMEOUT:.0f} s"
NO_RESPONSE_HINT = "see `sudo journalctl -u salt-minion` on the node"


@dataclass
class Key:
    """A minion's key. `fingerprint`: as read on the node; `on_master`: key state -> fingerprint."""

    name: str
    fingerprint: str
    on_master: dict[str, str] = field(default_factory=dict)
    evicted: bool = False

    @property
    def state(self) -> str:
        """Return ``waiting``, ``accepted``, ``rejected``, ``evicted``, ``mismatch``, or ``unknown`` (no key)."""
        if self.evicted:
            return "evicted"
        for state, fingerprint in self.on_master.items():
            if fingerprint == self.fingerprint and state != "denied":
                return state
        return "mismatch" if self.on_master else "unknown"


def compare(pool: Pool, site: Site, fingerprints: dict[str, str], timeout: float, accept: bool = False) -> list[Key]:
    """Return the minions' keys, after waiting up to `timeout` seconds for the master to receive them.

    :param fingerprints: minion -> fingerprint as read on the node
    :param accept: accept the pending keys that have these fingerprints, and return the keys' new state
    :raises NodeError: the master cannot be queried
    """
    steps: list[Step[Any]] = [Call.of(read_minion_keys, fingerprints, timeout)]
    if accept:
        steps += [AcceptKeys(fingerprints), Call.of(read_minion_keys, fingerprints)]
    outcomes = _master(pool, site).steps(steps)
    evicted = outcomes[AcceptKeys].result if accept else []
    return [
        Key(name, fingerprints[name], states, name in evicted)
        for name, states in outcomes[read_minion_keys].result.items()
    ]


def fail_unusable(bulk: Bulk, keys: list[Key], master: SiteNode, timeout: float) -> None:
    """Mark each node as failed whose key cannot be used; the error's `kind` is the key's state.

    :param timeout: seconds that `compare` has waited
    """
    for key in keys:
        row = bulk.rows[key.name]
        if row.state == "done" and key.state in ("mismatch", "unknown", "rejected", "evicted"):
            fail(row, _key_error(key, master, timeout))


def fail(row: Row, error: NodeError) -> None:
    """Mark a node as failed after its own steps have succeeded."""
    error.step = "keys"
    row.error = error
    row.state = "failed"
    row.log(f"FAILED keys: {error}")


def unresponsive_minions(pool: Pool, site: Site, names: list[str]) -> list[str]:
    """Wait up to RESPONSE_TIMEOUT seconds for minions to respond to the master; return those that do not."""
    if not names:
        return []
    addresses = {name: node.address for name, node in site.nodes.items()}
    return _master(pool, site).step(Call.of(wait_for_minions, addresses, names, RESPONSE_TIMEOUT))


def _master(pool: Pool, site: Site) -> Node:
    return Node(reach.connected(pool, site, site.master.name, 10))


def _key_error(key: Key, master: SiteNode, timeout: float) -> NodeError:
    delete = f"run `sudo salt-key -d {key.name}` on the master, then the same command again"
    if key.state == "unknown":
        cause = f"the master did not receive this minion's key within {timeout:.0f} s"
        hint = f"check that the node can reach {master.address}:4505 and :4506; see `journalctl -u salt-minion`"
    elif key.state == "evicted":
        cause = "this node was evicted as compromised, and the board may still be the same"
        hint = f"switch it off, connect a blank board, and run `rpiomega replace {key.name}`"
    elif key.state == "rejected":
        cause = "the master has rejected this minion's key"
        hint = delete
    else:
        held = ", ".join(f"{state} {fingerprint}" for state, fingerprint in key.on_master.items())
        cause = f"the master has a different key for this node ({held}; on the node: {key.fingerprint})"
        hint = f"if the node was reinstalled, {delete}"
    return Refused(key.state, cause, hint)
