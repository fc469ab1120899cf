"""Accept the minions' keys whose fingerprint on the master equals the fingerprint read on the node over SSH."""

from __future__ import annotations

from omega.agent.call import Call
from omega.board.salt.keys import read_fingerprint
from rpiomega.errors import NodeError, Refused
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.session import Session
from rpiomega.setup import keys as minion_keys

KEYS_TIMEOUT = 60.0


def accept(session: Session, bulk: Bulk) -> list[minion_keys.Key]:
    """Verify and accept the keys of the nodes of `bulk`; return the keys in their new state.

    A node's row fails if the node is unreachable, if its key is missing or differs from the master's copy, or if its
    minion does not respond afterwards (kind ``unresponsive``), because `salt '*'` would skip the node.
    """
    site = session.site
    pool = session.pool
    fingerprints: dict[str, str] = {}

    def query(row: Row) -> None:
        fingerprint = session.node(row.name, row).step(Call.of(read_fingerprint))
        if not fingerprint:
            raise NodeError("the Salt minion has no key yet", f"run `rpiomega bootstrap {row.name}` first")
        fingerprints[row.name] = fingerprint

    if not bulk.run(query, pool.cancel) or not fingerprints:
        return []
    keys = minion_keys.compare(pool, site, fingerprints, KEYS_TIMEOUT, accept=True)
    accepted = sorted(key.name for key in keys if key.state in ("waiting", "accepted"))
    for name in minion_keys.unresponsive_minions(pool, site, accepted):
        error = Refused("unresponsive", minion_keys.NO_RESPONSE, minion_keys.NO_RESPONSE_HINT)
        minion_keys.fail(bulk.rows[name], error)
    minion_keys.fail_unusable(bulk, keys, site.master, KEYS_TIMEOUT)
    return keys
