"""Accepts minions' keys whose fingerprint on the board, read over SSH, is the one that the master has."""

from __future__ import annotations

from rpiomega.errors import NodeError
from rpiomega.node.steps.keys import Accept, Finger
from rpiomega.provision.keys import SILENT, UNSYNCED, Key, blame, compare, fail, silent, unsynced
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.session import Session

KEYS_TIMEOUT = 15.0


def accept(session: Session, bulk: Bulk) -> list[Key]:
    """Compare and accept the keys of the nodes of `bulk`; return them as they are afterwards.

    A node that does not answer or has no key fails in its row; so does one whose key is not the master's, and one whose
    minion does not answer the master within ANSWER_TIMEOUT: `salt '*'` would leave it out.
    """
    site, pool = session.site, session.pool
    fingers: dict[str, str] = {}

    def ask(row: Row) -> None:
        finger = session.node(row.name, row).step(Finger())
        if not finger:
            raise NodeError("its Salt minion has no key yet", f"run `rpiomega bootstrap {row.name}` first")
        fingers[row.name] = finger

    if not bulk.run(ask, pool.cancel) or not fingers:
        return []
    keys = compare(pool, site, fingers, KEYS_TIMEOUT)
    good = {key.name: key.own for key in keys if key.state == "waiting"}
    if good:
        session.master().step(Accept(good))
    for name in silent(pool, site, sorted(key.name for key in keys if key.state in ("waiting", "accepted"))):
        fail(bulk.rows[name], NodeError(*SILENT, "keys"))
    if good:
        # A first `state.apply NAME` would not sync our modules.
        for name in unsynced(pool, site, sorted(good)):
            bulk.rows[name].notes.append(UNSYNCED.format(name))
        keys = compare(pool, site, fingers, 0)
    blame(bulk, keys, site.master, KEYS_TIMEOUT)
    return keys
