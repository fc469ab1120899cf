"""
One upgrade at a time, and what it has begun: a lock and a journal in Consul.

The run is a process on the Salt master. Its session outlives a restart of the master's own Consul agent, which is a
step of the run, so its TTL is long. The next run does not wait until it expires: a lock file on the master shows
whether the process is alive, and Consul's gossip whether the master that took the lock is.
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
from omega.core import files
from omega.core.errors import Failure
from omega.core.polling import until

LOCK = PREFIX + "upgrade/lock"
RUN = PREFIX + "upgrade/run"
FILE = "/run/rpiomega/upgrade/lock"
TTL = 900  # seconds: longer than an engine and its Consul agent take to be replaced on a slow card
WAIT = 5
BACK_TIMEOUT = 300
RESUMED = 86400  # seconds within which an interrupted run is resumed: what it has saved is old after that


class Busy(Failure):
    """Another run is at work."""


class Journal:
    """
    The run as Consul has it; `content` is its value.

    by, since, what: who began it, when and what is upgraded; at: the step; nodes: {name: {"drained": bool, "boot":
    identity before its reboot, "ports": {port: service} that answered there before its turn}} of those it has begun
    with; saved: where swarm and Consul were saved; ended: when
    """

    def __init__(self, lock: consul_lock.Lock, content: dict[str, Any], index: int):
        self._lock, self.content, self._index = lock, content, index

    def write(self, **changes: Any) -> None:
        """Change keys of the journal; refused by Consul once the lock is lost."""
        self.content = {**self.content, **changes}
        # Unique, so that a write whose answer was lost is recognised.
        value = {**self.content, "written": time.time()}
        # An agent that has just been replaced has no token until it has read its log.
        late = ConsulError("timeout", f"{RUN} cannot be written", "see `docker logs rpiomega-consul` on the master")
        self._index = until(
            lambda: self._lock.write(RUN, value, self._index), BACK_TIMEOUT, retry_on=transient_or_denied, failure=late
        )

    def node(self, name: str, **changes: Any) -> None:
        """Note what was begun with a node."""
        nodes = self.content.get("nodes") or {}
        self.write(nodes={**nodes, name: {**nodes.get(name, {}), **changes}})

    def done(self, name: str) -> None:
        """Forget a node that works again."""
        self.write(nodes={key: value for key, value in (self.content.get("nodes") or {}).items() if key != name})


def read(client: Client) -> tuple[dict[str, Any], int]:
    """
    Return the journal and its ModifyIndex. If the run has ended, or nobody has resumed it within a day, the journal has
    only the nodes that the run could not finish, and is empty if there are none.
    """
    entry = client.get(RUN)
    if entry is None:
        return {}, 0
    content = entry.document()
    if content.get("ended") or time.time() - content.get("written", 0) > RESUMED:
        content = {"nodes": content["nodes"]} if content.get("nodes") else {}
    return content, entry.modify_index


@contextlib.contextmanager
def only(client: Client, node: str, by: str, what: str, path: str = FILE) -> Iterator[Journal]:
    """
    Be the only upgrade of the cluster while the block runs; yields the Journal, of the interrupted run if there is one.

    :param client: of the master's agent, with the management token
    :param node: the master's name
    :param by: who runs it, for others
    :param what: is upgraded
    :param path: of the lock file
    :raises Busy: naming who is at work, and since when
    :raises omega.consul.client.ConsulError: Consul does not answer
    """
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with open(path, "a", encoding="utf-8") as file:
        files.lock(file, 0, lambda late: _busy(client))
        _release_dead(client, node)
        try:
            with consul_lock.hold(client, LOCK, node, ttl=TTL, lock_delay=0, wait=WAIT, checks=[]) as lock:
                content, index = read(client)
                journal = Journal(lock, content, index)
                since = content.get("since") or int(time.time())
                journal.write(by=by, what=what, since=since, at="")
                yield journal
        except ConsulError as error:
            if error.kind == "timeout" and LOCK in str(error):
                raise _busy(client) from None
            raise


def _release_dead(client: Client, node: str) -> None:
    """End the session of a run whose process is gone: of this machine, as we have its lock file, or of a dead one."""
    entry = client.get(LOCK)
    if entry is None or not entry.session:
        return
    holder = consul_lock.holder_name(client, entry)
    if holder != node and holder in client.alive():
        return
    client.put(LOCK, {"node": holder}, release=entry.session)
    client.session_destroy(entry.session)


def _busy(client: Client) -> Busy:
    content, _ = read(client)
    since = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(content.get("since", time.time())))
    cause = f"{content.get('by', 'somebody')} upgrades {content.get('what', 'the cluster')} since {since}"
    step = content.get("at")
    return Busy(cause + f", now at `{step}`" * bool(step), "wait for its end, then run this again")
