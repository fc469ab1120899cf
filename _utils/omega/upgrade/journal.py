"""
The upgrade lock, and the journal from which an interrupted upgrade is resumed. Both are stored in Consul.

The lock's session has a long TTL, because it must outlive the restart of the master's own Consul agent. The next run
does not wait for the TTL: a lock file on the master shows whether the holder's process is alive, and Consul's gossip
shows whether the master that took the lock is.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from typing import Any

from omega.consul import lock as consul_lock
from omega.consul.client import Client, ConsulError, transient_or_denied
from omega.consul.policies import PREFIX
from omega.core import consul_agent, files
from omega.core.polling import until
from omega.upgrade.errors import RETRY, UpgradeError

LOCK_KEY = PREFIX + "upgrade/lock"
JOURNAL_KEY = PREFIX + "upgrade/run"
LOCK_FILE = "/run/rpiomega/upgrade/lock"
# All in seconds.
SESSION_TTL = 900  # longer than it takes to replace Docker Engine and the Consul agent on a slow SD card
LOCK_TIMEOUT = 5
WRITE_TIMEOUT = 300
MAX_RESUME_AGE = 86400  # after that, the snapshots of an interrupted run are too old to roll back to


class Journal:
    """
    The state of an upgrade. The keys of `content`:

    - ``by``, ``components``, ``started``, ``step``: shown to a second run, which is refused
    - ``nodes``: the unfinished nodes by name, each with ``drained``, ``boot_id`` (before a planned reboot) and
      ``ports`` (``{port: service}`` that were open before the upgrade)
    - ``saved``: the paths of the snapshots; ``rebalance``: tasks have been moved
    - ``ended``, ``updated``: seconds since the epoch
    """

    def __init__(self, lock: consul_lock.Lock, content: dict[str, Any], index: int):
        self._lock, self.content, self._index = lock, content, index

    @property
    def nodes(self) -> dict[str, dict[str, Any]]:
        """The entries of the unfinished nodes."""
        return self.content.get("nodes") or {}

    def update(self, **changes: Any) -> None:
        """Change keys of the journal. Raise ConsulError if the lock was lost or Consul stays unavailable."""
        self.content = {**self.content, **changes}
        # The timestamp makes each value unique, so that a write whose response was lost can be recognised.
        value = {**self.content, "updated": time.time()}
        # An agent that has just been replaced denies every token until it has replayed its Raft log.
        self._index = until(
            lambda: self._lock.write(JOURNAL_KEY, value, self._index),
            WRITE_TIMEOUT,
            retry_on=transient_or_denied,
            failure=ConsulError(
                "timeout", f"cannot write {JOURNAL_KEY}", f"see `docker logs {consul_agent.CONTAINER}` on the master"
            ),
        )

    def update_node(self, name: str, **changes: Any) -> None:
        """Create or change a node's entry."""
        self.update(nodes={**self.nodes, name: {**self.nodes.get(name, {}), **changes}})

    def remove_node(self, name: str) -> None:
        """Remove the entry of a finished node."""
        self.update(nodes={other: entry for other, entry in self.nodes.items() if other != name})


def read(client: Client) -> tuple[dict[str, Any], int]:
    """Return the journal's content and ModifyIndex. Of an ended or expired run, only the unfinished nodes remain."""
    entry = client.get(JOURNAL_KEY)
    if entry is None:
        return {}, 0
    content = entry.document()
    if content.get("ended") or time.time() - content.get("updated", 0) > MAX_RESUME_AGE:
        content = {"nodes": content["nodes"]} if content.get("nodes") else {}
    return content, entry.modify_index


@contextlib.contextmanager
def upgrade_lock(client: Client, node: str, by: str, components: str, path: str = LOCK_FILE) -> Iterator[Journal]:
    """
    Hold the cluster's upgrade lock, and yield the journal: that of the interrupted run, if there is one.

    :param client: for the master's agent, with the management token
    :param node: the master's name
    :param by: the user who runs the upgrade
    :param components: the components to upgrade, separated by commas
    :param path: the lock file
    :raises UpgradeError: kind ``locked``, another upgrade is running
    :raises omega.consul.client.ConsulError: Consul is unavailable
    """
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with open(path, "a", encoding="utf-8") as file:
        files.lock(file, 0, lambda _: _locked_error(client))
        _release_stale_lock(client, node)
        try:
            with consul_lock.hold(
                client, LOCK_KEY, node, ttl=SESSION_TTL, lock_delay=0, wait=LOCK_TIMEOUT, checks=[]
            ) as lock:
                content, index = read(client)
                journal = Journal(lock, content, index)
                journal.update(
                    by=by, components=components, started=content.get("started") or int(time.time()), step=""
                )
                yield journal
        except ConsulError as error:
            if error.kind == "timeout" and LOCK_KEY in str(error):
                raise _locked_error(client) from None
            raise


def _release_stale_lock(client: Client, node: str) -> None:
    """Destroy the session of a dead run: one on this node, whose lock file the caller holds, or one on a dead node."""
    entry = client.get(LOCK_KEY)
    if entry is None or not entry.session:
        return
    holder = consul_lock.holder_name(client, entry)
    if holder != node and holder in client.alive():
        return
    client.put(LOCK_KEY, {"node": holder}, release=entry.session)
    client.session_destroy(entry.session)


def _locked_error(client: Client) -> UpgradeError:
    content, _ = read(client)
    cause = "another upgrade is running"
    if "started" in content:
        started = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(content["started"]))
        cause += f" ({content['components']}), started by {content['by']} at {started}"
    if content.get("step"):
        cause += f", now at `{content['step']}`"
    return UpgradeError("locked", cause, f"wait until it has ended, then {RETRY}")
