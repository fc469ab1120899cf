"""
Publish and rotate the swarm's join tokens.

Every node joins with the worker token, which the managers keep in Consul. The first token is published by the
bootstrap, under the election lock (omega.cluster.swarm.member.bootstrap), and a joining node fetches the token again
for each attempt (omega.cluster.swarm.member.join). The manager token is only ever rotated: managers are promoted by
NodeID.

The worker token is rotated and published under one Consul lock, so that no token is rotated that cannot be published.
No function here logs or returns a token.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.consul.client import ConsulError, KeyValueEntry
from omega.cluster.consul.lock import Lock
from omega.cluster.swarm import owner
from omega.cluster.swarm.api import MANAGER, WORKER, Engine, SwarmEntry, SwarmError, describe
from omega.cluster.swarm.manager import TIMEOUT, ManagerRun
from omega.cluster.swarm.record import PREFIX, TOKEN, SwarmMembership, SwarmStore

ROTATION = PREFIX + "rotation"  # the JSON value of a Rotation
PUBLISH_ATTEMPTS = 4


@dataclass(frozen=True)
class Rotation:
    """The swarm's membership at a rotation of the join tokens: the NodeIDs of all nodes and of the managers."""

    cluster_id: str = ""
    nodes: frozenset[str] = frozenset()
    managers: frozenset[str] = frozenset()

    @classmethod
    def of(cls, cluster_id: str, nodes: Iterable[SwarmEntry]) -> Rotation:
        """Return the membership in a node list. An entry of an unfinished join does not count as a member."""
        members = [node for node in nodes if node.hostname or node.ready]
        managers = frozenset(node.id for node in members if node.role == MANAGER)
        return cls(cluster_id, frozenset(node.id for node in members), managers)

    @classmethod
    def parse(cls, entry: KeyValueEntry | None) -> Rotation:
        """Parse the Consul key ROTATION; a missing key means that the tokens were never rotated."""
        data = entry.document() if entry else {}
        nodes, managers = (frozenset(data.get(key) or ()) for key in ("nodes", "managers"))
        return cls(data.get("cluster_id") or "", nodes, managers)

    def value(self) -> dict[str, Any]:
        """Return the JSON value to write."""
        return {"cluster_id": self.cluster_id, "nodes": sorted(self.nodes), "managers": sorted(self.managers)}

    def due_since(self, last: Rotation) -> list[str]:
        """Return the roles whose tokens must be rotated because the membership has changed since `last`."""
        other_swarm = self.cluster_id != last.cluster_id
        roles = []
        if other_swarm or self.nodes != last.nodes:
            roles.append(WORKER)
        if other_swarm or self.managers != last.managers:
            roles.append(MANAGER)
        return roles


def missing_nodes(
    site: dict[str, Any], nodes: Iterable[SwarmEntry], published: Mapping[str, SwarmMembership], alive: Collection[str]
) -> list[str]:
    """Return the site's nodes that are alive in Consul, but not ready in the swarm or not promoted yet."""
    names = site_nodes.nodes(site)
    by_name = {owner.current(published, node, names): node for node in nodes}

    def has_joined(name: str) -> bool:
        node = by_name.get(name)
        if node is None or not node.ready:
            return False
        return node.role == MANAGER or MANAGER not in site_nodes.roles(site, name)

    return [name for name in names if name in alive and not has_joined(name)]


class WorkerTokenPublisher(ManagerRun):
    """One run of the state `swarm.worker_token_published`."""

    def _attempt(self, test: bool) -> tuple[bool | None, str]:
        cluster_id, snapshot = self._preflight()
        is_current = snapshot.token_cluster == cluster_id and snapshot.token == self.engine.worker_token()
        if is_current or not (test or publish(self.engine, self.store, cluster_id)):
            return True, f"{self.store.node}: Consul has the current worker token"
        self.changes["worker token"] = {"old": "outdated" if snapshot.token else "absent", "new": "published"}
        if test:
            return None, f"{self.store.node} would publish the worker token in Consul"
        return True, f"{self.store.node} published the worker token in Consul"


class JoinTokenRotator(ManagerRun):
    """
    One run of the state `swarm.join_tokens_rotated`.

    :param defer_while_joining: do not rotate while nodes that are alive in Consul have not joined
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        site: dict[str, Any],
        timeout: float = TIMEOUT,
        defer_while_joining: bool = False,
    ) -> None:
        super().__init__(engine, store, site, timeout)
        self.defer_while_joining = defer_while_joining

    def _attempt(self, test: bool) -> tuple[bool | None, str]:
        membership, roles, missing = self._plan()
        if roles and not test:
            with self.store.hold_rotation() as lock:
                membership, roles, missing = self._plan()  # another manager may have rotated before the lock was free
                if roles:
                    self._rotate(lock, roles, membership)
        if not roles:
            return True, f"{self.store.node}: no rotation of the join tokens is due"
        self.changes["rotated"] = roles
        if missing:
            # A node that cannot join must not keep a leaked token valid.
            self.warnings.append(
                f"{', '.join(missing)}: alive in Consul, but not in the swarm in the desired role; the join tokens are "
                "rotated regardless: apply the states there"
            )
        if test:
            return None, f"{self.store.node} would rotate the join tokens: {', '.join(roles)}"
        return True, f"{self.store.node} rotated the join tokens: {', '.join(roles)}"

    def _plan(self) -> tuple[Rotation, list[str], list[str]]:
        """Return (the current membership, the roles whose tokens to rotate, the nodes that have not joined)."""
        cluster_id, snapshot = self._preflight()
        nodes = self.engine.nodes()
        membership = Rotation.of(cluster_id, nodes)
        roles = membership.due_since(Rotation.parse(self._entries.get(ROTATION)))
        missing = missing_nodes(self.site, nodes, snapshot.published, self.store.client.alive()) if roles else []
        if missing and self.defer_while_joining:
            roles = []
        return membership, roles, missing

    def _rotate(self, lock: Lock, roles: list[str], membership: Rotation) -> None:
        for role in roles:
            lock.check()
            self.engine.rotate_token(role)
        if WORKER in roles:
            _write_token(self.engine, self.store, lock, membership.cluster_id)
        # Written last, so that the next run repeats an interrupted rotation.
        lock.write(ROTATION, membership.value(), self._index(ROTATION))


def publish(engine: Engine, store: SwarmStore, cluster_id: str) -> bool:
    """
    Write the swarm's worker token to Consul; return False if Consul already had it.

    :param cluster_id: ClusterID of the recorded swarm, which `engine` manages
    :raises SwarmError: "conflict" if the token keeps changing concurrently
    """
    with store.hold_rotation() as lock:
        lock.check()
        return _write_token(engine, store, lock, cluster_id)


def rotate(engine: Engine, store: SwarmStore, role: str) -> None:
    """
    Rotate the join token of `role`, and publish it if it is the worker token. The manager token needs no Consul.

    :raises SwarmError: "refused" for an invalid role, or if the swarm is not the one recorded in Consul
    :raises ConsulError: Consul is unavailable; nothing has been changed
    """
    if role not in (WORKER, MANAGER):
        raise SwarmError("refused", f"role {role!r}: must be worker or manager")
    if role == MANAGER:
        engine.rotate_token(role)
        return
    cluster_id = recorded_cluster_id(engine, store)
    with store.hold_rotation() as lock:
        lock.check()
        engine.rotate_token(role)
        _write_token(engine, store, lock, cluster_id)


def recorded_cluster_id(engine: Engine, store: SwarmStore) -> str:
    """
    Return the ClusterID of the swarm that `engine` manages.

    :raises SwarmError: "no_leader", "not_manager", or "refused" if the swarm is not the one recorded in Consul
    """
    local = engine.local()
    if not local.control or local.leaderless:
        raise SwarmError("no_leader" if local.leaderless else "not_manager", describe(local))
    record = store.record()
    if not record or record.cluster_id != local.cluster_id:
        raise SwarmError("refused", f"swarm {local.cluster_id} is not the one recorded in Consul: nothing is changed")
    return local.cluster_id


def _write_token(engine: Engine, store: SwarmStore, lock: Lock, cluster_id: str) -> bool:
    """Write the token until Consul and the engine agree, because a manual rotation does not take the lock."""
    changed = False
    for _ in range(PUBLISH_ATTEMPTS):
        value = {"token": engine.worker_token(), "cluster_id": cluster_id}
        entry = store.client.get(TOKEN)
        if entry and entry.json() == value:
            return changed
        changed = True
        try:
            lock.write(TOKEN, value, entry.modify_index if entry else 0)
        except ConsulError as error:
            if error.kind != "conflict":  # the bootstrap writes the token under the election lock instead
                raise
    raise SwarmError("conflict", "the worker token is being changed concurrently; run again")
