"""
The swarm's keys in Consul, through which the nodes agree on a single swarm.

The key `record` names the node that initialises the swarm. The holder of the election lock writes "initializing" before
`swarm init`, and "ready" with the ClusterID afterwards. The key is never deleted, so a second node cannot initialise
another swarm. "vacant" marks an attempt that is known to have created no swarm.

The worker token is the only secret in these keys. The manager token is never stored.
"""

from __future__ import annotations

import datetime
import logging
import re
import threading
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from typing import Any, cast

from omega.cluster.consul import lock as consul_lock
from omega.cluster.consul import policies
from omega.cluster.consul.client import Client, ConsulError, KeyValueEntry
from omega.cluster.consul.lock import Lock
from omega.system import formats

log = logging.getLogger(__name__)

PREFIX = policies.SWARM
LOCK = PREFIX + "lock"
RECORD = PREFIX + "record"
TOKEN = policies.WORKER_TOKEN
ROTATION_LOCK = PREFIX + "rotation-lock"
ROTATION_WAIT = 20.0  # seconds to wait for another manager that rotates the tokens
NODES = PREFIX + "nodes/"
UNLISTED = PREFIX + "unlisted/"  # <name>: {"node_id"}, a NodeID that the node must discard before it rejoins
PRESENCE_TTL = 10  # seconds, Consul's minimum; the session of a killed run expires within twice this time
PRESENCE_RENEW = 4
INITIALIZING, READY, VACANT = "initializing", "ready", "vacant"
# The values in a membership, which a worker writes: IDs, keywords and timestamps; an advertise address.
_WORD = re.compile(r"[\w:+.-]{1,64}", re.ASCII)
_ADDRESS = re.compile(r"([\w-]{1,63}(\.[\w-]{1,63}){0,3}|\[?[0-9a-fA-F:]{2,39}\]?)(:\d{1,5})?", re.ASCII)


@dataclass(frozen=True)
class SwarmRecord:
    """Consul's record of the cluster's swarm."""

    state: str  # INITIALIZING, READY or VACANT
    by: str  # name of the node that wrote it
    fence: int  # fencing token of the lock under which it was written
    cluster_id: str = ""
    at: str = ""  # when it was written, by that node's clock
    index: int = 0  # ModifyIndex of the key
    # NodeIDs of the managers that swarm.force_new_cluster removed.
    lost: tuple[str, ...] = ()

    def value(self) -> dict[str, Any]:
        """Return the JSON value to write."""
        value: dict[str, Any] = {
            "state": self.state,
            "by": self.by,
            "fence": self.fence,
            "cluster_id": self.cluster_id or None,
            "at": self.at or _now(),
        }
        if self.lost:
            value["lost"] = list(self.lost)
        return formats.SWARM.stamp(value)


@dataclass(frozen=True)
class SwarmMembership:
    """The swarm membership that a node publishes under its own key in Consul."""

    node_id: str = ""
    cluster_id: str = ""
    address: str = ""
    role_now: str = ""  # worker, manager, or empty while it is not in the swarm
    previous: tuple[str, ...] = ()  # NodeIDs this node had before
    present: bool = False  # a state run is in progress on the node (a session holds the key)
    problem: str = ""  # why the node must not be promoted
    at: str = field(default="", compare=False)  # time of the write, by the node's clock

    def value(self) -> dict[str, Any]:
        """Return the JSON value to write."""
        value = {
            "node_id": self.node_id or None,
            "cluster_id": self.cluster_id or None,
            "address": self.address,
            "role_now": self.role_now or None,
            "previous": list(self.previous),
            "at": _now(),
        }
        return {**value, "problem": self.problem} if self.problem else value


@dataclass(frozen=True)
class StoreSnapshot:
    """The contents of all the swarm's keys, from a single read."""

    record: SwarmRecord | None = None
    holder: str = ""  # name of the node that holds the election lock
    token_cluster: str = ""  # ClusterID of the swarm that the worker token belongs to
    published: dict[str, SwarmMembership] = field(default_factory=dict)  # by name
    stale: bool = False  # read from one server, because Consul has no leader
    unlisted: dict[str, str] = field(default_factory=dict)  # {name: NodeID that the node must discard}
    token: str = field(default="", repr=False)  # the worker token, never to be logged or returned


def _now() -> str:
    return datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds")


def _fence(lock: Lock) -> int:
    return cast(int, lock.fence)  # always set while the lock is held


def _record(entry: KeyValueEntry) -> SwarmRecord:
    data = entry.content(formats.SWARM)
    if data.get("state") not in (INITIALIZING, READY, VACANT):
        raise ConsulError("bad_request", f"Consul key {entry.key}: unknown state {data.get('state')!r}")
    if data["state"] == INITIALIZING and not data.get("by"):
        raise ConsulError("bad_request", f"Consul key {entry.key}: initializing without the node (`by`)")
    if data["state"] == READY and not data.get("cluster_id"):
        raise ConsulError("bad_request", f"Consul key {entry.key}: ready without a cluster_id")
    return SwarmRecord(
        data["state"],
        str(data.get("by") or ""),
        int(data.get("fence") or 0),
        data.get("cluster_id") or "",
        data.get("at") or "",
        entry.modify_index,
        tuple(data.get("lost") or ()),
    )


def _published(entry: KeyValueEntry) -> SwarmMembership:
    """Parse a node's membership. An invalid value counts as empty, so that one node cannot block the others."""
    try:
        data = entry.document()
    except ConsulError as error:
        log.warning("%s; `swarm.member` on that node rewrites it", error)
        data = {}
    previous = data["previous"] if isinstance(data.get("previous"), list) else []
    return SwarmMembership(
        node_id=_matching(_WORD, data.get("node_id")),
        cluster_id=_matching(_WORD, data.get("cluster_id")),
        address=_matching(_ADDRESS, data.get("address")),
        role_now=_matching(_WORD, data.get("role_now")),
        previous=tuple(node_id for node_id in previous if _matching(_WORD, node_id)),
        present=bool(entry.session),
        problem=data["problem"] if isinstance(data.get("problem"), str) else "",  # used only for the site's managers
        at=_matching(_WORD, data.get("at")),
    )


def _matching(pattern: re.Pattern[str], value: Any) -> str:
    return value if isinstance(value, str) and pattern.fullmatch(value) else ""


def snapshot_of(entries: Iterable[KeyValueEntry], stale: bool = False) -> StoreSnapshot:
    """Parse Consul's entries below PREFIX. Raise ConsulError if the record is invalid."""
    record = None
    holder = ""
    token_cluster = ""
    token = ""
    published = {}
    unlisted = {}
    for entry in entries:
        if entry.key == RECORD:
            record = _record(entry)
        elif entry.key == LOCK and entry.session:
            holder = str(entry.document().get("node") or f"session {entry.session}")
        elif entry.key == TOKEN:
            data = entry.document()
            token_cluster = data.get("cluster_id") or ""
            token = data.get("token") or ""
        elif entry.key.startswith(NODES) and entry.key != NODES:
            published[entry.key[len(NODES) :]] = _published(entry)
        elif entry.key.startswith(UNLISTED) and entry.key != UNLISTED:
            unlisted[entry.key[len(UNLISTED) :]] = _published(entry).node_id
    return StoreSnapshot(
        record=record,
        holder=holder,
        token_cluster=token_cluster,
        published=published,
        stale=stale,
        unlisted=unlisted,
        token=token,
    )


class SwarmStore:
    """Access to the swarm's keys in Consul on behalf of `node`."""

    def __init__(self, client: Client, node: str) -> None:
        self.client = client
        self.node = node
        self._session: str | None = None
        self._stop_renewing = threading.Event()

    def snapshot(self, stale_allowed: bool = False) -> StoreSnapshot:
        """Read all keys consistently. With `stale_allowed`, fall back to a stale read if Consul has no leader."""
        try:
            return snapshot_of(self.client.list(PREFIX))
        except ConsulError as error:
            if error.kind != "no_leader" or not stale_allowed:
                raise
            return snapshot_of(self.client.list(PREFIX, stale=True), stale=True)

    def hold(self, wait: float = consul_lock.WAIT) -> AbstractContextManager[Lock]:
        """Win the swarm's election, by the same protocol as `consul.elect`; `wait`: seconds to wait for the lock."""
        return consul_lock.hold(self.client, LOCK, self.node, wait=wait)

    def hold_rotation(self) -> AbstractContextManager[Lock]:
        """Return a context manager for the lock under which the worker token is rotated and published."""
        return consul_lock.hold(self.client, ROTATION_LOCK, self.node, wait=ROTATION_WAIT)

    def record(self) -> SwarmRecord | None:
        """Return the swarm record, or None if there is none."""
        entry = self.client.get(RECORD)
        return _record(entry) if entry else None

    def write_record(
        self, lock: Lock, state: str, cluster_id: str = "", before: SwarmRecord | None = None
    ) -> SwarmRecord:
        """
        Replace the record `before` (None: create it) under the lock; return the new record.

        :raises ConsulError: "conflict" if the record has changed or is final, "lost" if the lock was lost
        """
        if before and before.state == READY:
            raise ConsulError("conflict", f"Consul key {RECORD}: swarm {before.cluster_id} is permanently recorded")
        return self._replace(lock, before, SwarmRecord(state, self.node, _fence(lock), cluster_id, _now()))

    def raise_fence(self, lock: Lock, before: SwarmRecord, lost: Iterable[str]) -> SwarmRecord:
        """Add the NodeIDs `lost` to the record's removed managers, with this lock's fence; return the new record."""
        removed = tuple(dict.fromkeys([*before.lost, *lost]))
        return self._replace(lock, before, replace(before, by=self.node, fence=_fence(lock), at=_now(), lost=removed))

    def reset_lost(self, lock: Lock, record: SwarmRecord, lost: tuple[str, ...]) -> SwarmRecord:
        """Reset the record's removed managers to `lost`, which undoes `raise_fence`; return the new record."""
        return self._replace(lock, record, replace(record, lost=lost))

    @staticmethod
    def _replace(lock: Lock, before: SwarmRecord | None, new: SwarmRecord) -> SwarmRecord:
        return replace(new, index=lock.write(RECORD, new.value(), before.index if before else 0))

    def write_token(self, token: str, cluster_id: str) -> None:
        """Publish the worker token of `cluster_id`."""
        self.client.put(TOKEN, {"token": token, "cluster_id": cluster_id})

    def token(self, cluster_id: str) -> str | None:
        """Fetch the worker token of swarm `cluster_id`, or None. It is a secret: never log it or return it to Salt."""
        entry = self.client.get(TOKEN)
        data = entry.document() if entry else {}
        return data.get("token") if data.get("cluster_id") == cluster_id else None

    # -- this node's membership ------------------------------------------------------------------------------

    def show_presence(self) -> None:
        """Start a session that shows other nodes that this run is in progress, until `end_presence` or exit."""
        if self._session is None:
            name = f"{NODES}{self.node}"
            self._session = self.client.session_create(name, ttl=PRESENCE_TTL, lock_delay=0)
            arguments = (self.client.clone(), self._session)
            threading.Thread(target=self._renew, args=arguments, name=f"renew {name}", daemon=True).start()

    def _renew(self, client: Client, session: str) -> None:
        while not self._stop_renewing.wait(PRESENCE_RENEW):
            try:
                client.session_renew(session)
            except ConsulError as error:
                if error.kind == "lost":
                    return
                log.info("%s: cannot renew the presence session: %s", self.node, error)

    def publish(self, published: SwarmMembership) -> None:
        """Write this node's membership. After `show_presence`, also acquire the key with the run's session."""
        key = f"{NODES}{self.node}"
        value = published.value()
        try:
            held = self._session and self._acquire(key, value)
        except ConsulError as error:
            if "invalid session" not in str(error):  # the session expired while this process was suspended
                raise
            self._session = None
            self.show_presence()
            held = self._acquire(key, value)
        if not held:  # no session, or a concurrent run on this node has just acquired the key
            self.client.put(key, value)

    def _acquire(self, key: str, value: dict[str, Any]) -> bool:
        """
        Write this node's key and acquire it with this run's session; return whether that succeeded.

        The session of a killed run can hold the key for up to twice the TTL, so such a session is destroyed first.
        """
        if self.client.put(key, value, acquire=self._session):
            return True
        entry = self.client.get(key)
        if entry and entry.session:
            self.client.session_destroy(entry.session)
        return self.client.put(key, value, acquire=self._session)

    def end_presence(self) -> None:
        """Release this node's key and destroy the session. The key's value stays."""
        self._stop_renewing.set()
        if self._session:
            session = self._session
            self._session = None
            entry = self.client.get(f"{NODES}{self.node}")
            if entry and entry.session == session:
                self.client.put(entry.key, entry.value, release=session)
            self.client.session_destroy(session)
