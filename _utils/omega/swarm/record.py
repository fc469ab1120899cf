"""
The swarm's keys in Consul, by which the cluster's nodes agree on one swarm.

The key `record` says which node makes the swarm: "initializing" is written before `swarm init`, "ready" with the
ClusterID after it. It is created only once, by the holder of the election lock, and never deleted, so two nodes can
never initialise at the same time. "vacant" marks an attempt that certainly made no swarm. The worker token is the only
secret in these keys; no manager token is ever written.
"""

from __future__ import annotations

import datetime
import logging
import threading
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from typing import Any, cast

from omega.consul import lock as consul_lock
from omega.consul import policies
from omega.consul.client import Client, ConsulError, Entry
from omega.consul.lock import Lock

log = logging.getLogger(__name__)

PREFIX = policies.SWARM
LOCK = PREFIX + "lock"
RECORD = PREFIX + "record"
TOKEN = policies.WORKER_TOKEN
ROTATION_LOCK = PREFIX + "rotation-lock"
ROTATION_WAIT = 20.0  # seconds to wait for another manager that rotates the tokens
NODES = PREFIX + "nodes/"
UNLISTED = PREFIX + "unlisted/"  # <name>: {"node_id"}, a NodeID that the node has to give up: it joins again
DEMOTED = PREFIX + "demoted/"
PRESENCE_TTL = 10  # seconds, Consul's minimum: a run that was killed is gone for the others after at most twice that
PRESENCE_RENEW = 4
INITIALIZING, READY, VACANT = "initializing", "ready", "vacant"


@dataclass(frozen=True)
class Record:
    """Consul's record of the cluster's swarm."""

    state: str  # INITIALIZING, READY or VACANT
    by: str  # name of the node that wrote it
    fence: int  # of the lock under which it was written
    cluster_id: str = ""
    at: str = ""  # when it was written, by that node's clock
    index: int = 0  # its ModifyIndex
    # NodeIDs of managers that were given up when the swarm was re-created from one survivor (swarm.force_new_cluster).
    lost: tuple[str, ...] = ()

    def value(self) -> dict[str, Any]:
        """The JSON value to write."""
        value = {
            "state": self.state,
            "by": self.by,
            "fence": self.fence,
            "cluster_id": self.cluster_id or None,
            "at": self.at or _now(),
        }
        return {**value, "lost": list(self.lost)} if self.lost else value


@dataclass(frozen=True)
class Published:
    """What a node publishes of itself."""

    node_id: str = ""
    cluster_id: str = ""
    address: str = ""
    role_now: str = ""  # worker, manager, or empty while it is not in the swarm
    previous: tuple[str, ...] = ()  # NodeIDs this node had before
    present: bool = False  # its run is going on
    problem: str = ""  # why it must not be promoted
    wish: str = ""  # "demotion" while its run waits for that
    at: str = field(default="", compare=False)  # when it wrote that, by its clock

    def value(self) -> dict[str, Any]:
        """The JSON value to write."""
        value = {
            "node_id": self.node_id or None,
            "cluster_id": self.cluster_id or None,
            "address": self.address,
            "role_now": self.role_now or None,
            "previous": list(self.previous),
            "at": _now(),
        }
        return {**value, **{key: text for key, text in (("problem", self.problem), ("wish", self.wish)) if text}}


@dataclass(frozen=True)
class Snapshot:
    """All keys at one moment."""

    record: Record | None = None
    holder: str = ""  # who has the election lock
    token_cluster: str = ""  # ClusterID of the swarm that the worker token belongs to
    published: dict[str, Published] = field(default_factory=dict)  # by name
    stale: bool = False  # Consul has no leader: this is what one server knows
    unlisted: dict[str, str] = field(default_factory=dict)  # {name: NodeID} that a node has to give up: it joins again
    token: str = field(default="", repr=False)  # the worker token, never to be logged or returned
    # {name: NodeID} of managers that others demoted to let them join again
    demoted: dict[str, str] = field(default_factory=dict)


def _now() -> str:
    return datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds")


def _fence(lock: Lock) -> int:
    return cast(int, lock.fence)  # a lock that is held has one


def _record(entry: Entry) -> Record:
    data = entry.document()
    if data.get("state") not in (INITIALIZING, READY, VACANT):
        raise ConsulError("bad_request", f"Consul key {entry.key}: unknown state {data.get('state')!r}")
    if data["state"] == INITIALIZING and not data.get("by"):
        raise ConsulError("bad_request", f"Consul key {entry.key}: initializing without the node (`by`)")
    if data["state"] == READY and not data.get("cluster_id"):
        raise ConsulError("bad_request", f"Consul key {entry.key}: ready without a cluster_id")
    return Record(
        data["state"],
        str(data.get("by") or ""),
        int(data.get("fence") or 0),
        data.get("cluster_id") or "",
        data.get("at") or "",
        entry.modify_index,
        tuple(data.get("lost") or ()),
    )


def _published(entry: Entry) -> Published:
    """Return a node's Published; an invalid entry counts as empty, so that one node cannot stop all others."""
    try:
        data = entry.document()
    except ConsulError as error:
        log.warning("%s; `swarm.member` on that node rewrites it", error)
        data = {}
    names = ("node_id", "cluster_id", "address", "role_now", "problem", "wish", "at")
    said = {name: data[name] for name in names if isinstance(data.get(name), str)}
    former = data["previous"] if isinstance(data.get("previous"), list) else []
    previous = tuple(node_id for node_id in former if isinstance(node_id, str))
    return Published(**said, previous=previous, present=bool(entry.session))


def snapshot_of(entries: Iterable[Entry], stale: bool = False) -> Snapshot:
    """Return the Snapshot of Consul's entries below PREFIX."""
    record, holder, token_cluster, token = None, "", "", ""
    published, unlisted, demoted = {}, {}, {}
    for entry in entries:
        if entry.key == RECORD:
            record = _record(entry)
        elif entry.key == LOCK and entry.session:
            holder = str(entry.document().get("node") or f"session {entry.session}")
        elif entry.key == TOKEN:
            data = entry.document()
            token_cluster, token = data.get("cluster_id") or "", data.get("token") or ""
        elif entry.key.startswith(NODES) and entry.key != NODES:
            published[entry.key[len(NODES) :]] = _published(entry)
        elif entry.key.startswith(UNLISTED) and entry.key != UNLISTED:
            unlisted[entry.key[len(UNLISTED) :]] = _published(entry).node_id
        elif entry.key.startswith(DEMOTED):
            demoted[entry.key[len(DEMOTED) :]] = entry.text()
    return Snapshot(
        record=record,
        holder=holder,
        token_cluster=token_cluster,
        published=published,
        stale=stale,
        unlisted=unlisted,
        token=token,
        demoted=demoted,
    )


class Store:
    """The swarm's keys, read and written for `node`."""

    def __init__(self, client: Client, node: str) -> None:
        self.client, self.node = client, node
        self._session: str | None = None
        self._over = threading.Event()

    def snapshot(self, stale_allowed: bool = False) -> Snapshot:
        """
        Return a Snapshot by one consistent read. If Consul has no leader, and with `stale_allowed`, by a stale read.
        """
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
        """Context manager: the lock under which the worker token is rotated, and its copy in Consul written."""
        return consul_lock.hold(self.client, ROTATION_LOCK, self.node, wait=ROTATION_WAIT)

    def record(self) -> Record | None:
        """Record, None if there is none."""
        entry = self.client.get(RECORD)
        return _record(entry) if entry else None

    def write_record(self, lock: Lock, state: str, cluster_id: str = "", before: Record | None = None) -> Record:
        """
        Write the record under the lock in place of `before` (None: there must be none); returns the new one.

        :raises ConsulError: "conflict" if it has changed, "lost" if the lock is not ours any more
        """
        if before and before.state == READY:
            raise ConsulError("conflict", f"Consul key {RECORD}: swarm {before.cluster_id} is recorded for good")
        return self._replace(lock, before, Record(state, self.node, _fence(lock), cluster_id, _now()))

    def raise_fence(self, lock: Lock, before: Record, lost: Iterable[str]) -> Record:
        """
        Replace the ready record `before` by one of the same swarm, with this node's name and the lock's fence, in which
        the managers with the NodeIDs `lost` are given up, too. Return the new record.
        """
        given_up = tuple(dict.fromkeys([*before.lost, *lost]))
        return self._replace(lock, before, replace(before, by=self.node, fence=_fence(lock), at=_now(), lost=given_up))

    def take_back(self, lock: Lock, record: Record, lost: tuple[str, ...]) -> Record:
        """Replace the record by one in which only the managers with the NodeIDs `lost` are given up; return it."""
        return self._replace(lock, record, replace(record, lost=lost))

    @staticmethod
    def _replace(lock: Lock, before: Record | None, new: Record) -> Record:
        return replace(new, index=lock.write(RECORD, new.value(), before.index if before else 0))

    def write_token(self, token: str, cluster_id: str) -> None:
        """Publish the worker token of `cluster_id`."""
        self.client.put(TOKEN, {"token": token, "cluster_id": cluster_id})

    def token(self, cluster_id: str) -> str | None:
        """The worker token of `cluster_id`, or None. For this project's own use: never return it."""
        entry = self.client.get(TOKEN)
        data = entry.document() if entry else {}
        return data.get("token") if data.get("cluster_id") == cluster_id else None

    def write_demoted(self, name: str, node_id: str) -> None:
        """Record for node `name` that its NodeID was demoted: its engine may not learn that from the swarm."""
        self.client.put(f"{DEMOTED}{name}", node_id)

    def forget_demoted(self, name: str) -> None:
        """Delete what `write_demoted` wrote."""
        self.client.delete(f"{DEMOTED}{name}")

    # -- this node's own entry ------------------------------------------------------------------------------

    def show_presence(self) -> None:
        """Let the others see that this node's run is going on, until `end_presence` or the process has ended."""
        if self._session is None:
            name = f"{NODES}{self.node}"
            self._session = self.client.session_create(name, ttl=PRESENCE_TTL, lock_delay=0)
            arguments = (self.client.clone(), self._session)
            threading.Thread(target=self._renew, args=arguments, name=f"renew {name}", daemon=True).start()

    def _renew(self, client: Client, session: str) -> None:
        while not self._over.wait(PRESENCE_RENEW):
            try:
                client.session_renew(session)
            except ConsulError as error:
                if error.kind == "lost":
                    return
                log.info("%s: its presence is not renewed: %s", self.node, error)

    def publish(self, published: Published) -> None:
        """Write this node's entry; it shows that the run goes on, if `show_presence` was called."""
        key, value = f"{NODES}{self.node}", published.value()
        try:
            held = self._session and self._take(key, value)
        except ConsulError as error:
            if "invalid session" not in str(error):  # it ended while this process stood still
                raise
            self._session = None
            self.show_presence()
            held = self._take(key, value)
        if not held:  # no `show_presence`, or another run on this node took it at this very moment
            self.client.put(key, value)

    def _take(self, key: str, value: dict[str, Any]) -> bool:
        """
        Write this node's entry and lock it with this run's session; return whether that worked. If a former run still
        has the entry (it was killed, and its session lives for up to twice the TTL), its session is destroyed first.
        """
        if self.client.put(key, value, acquire=self._session):
            return True
        entry = self.client.get(key)
        if entry and entry.session:
            self.client.session_destroy(entry.session)
        return self.client.put(key, value, acquire=self._session)

    def end_presence(self) -> None:
        """End what `show_presence` began; the entry stays."""
        self._over.set()
        if self._session:
            session, self._session = self._session, None
            entry = self.client.get(f"{NODES}{self.node}")
            if entry and entry.session == session:
                self.client.put(entry.key, entry.value, release=session)
            self.client.session_destroy(session)
