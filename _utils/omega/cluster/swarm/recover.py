"""
Manual disaster recovery: cancel a lost node's bootstrap, or restart the swarm from its last surviving manager.

Running `force-new-cluster` while another manager is alive creates two swarms with one ClusterID. Every other known
manager is therefore probed first, and the removed managers are recorded in Consul beforehand, so that `swarm.member`
rejects a board that returns with its old state.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Collection, Mapping
from typing import Any, NoReturn, Optional

from omega.cluster.swarm import check
from omega.cluster.swarm.api import MANAGER, Engine, LocalNode, SwarmEntry, SwarmError, describe
from omega.cluster.swarm.record import INITIALIZING, READY, VACANT, SwarmRecord, SwarmStore
from omega.cluster.swarm.waits import wait_for_leader
from omega.system import service_data
from omega.system.dockerd import autolocked
from omega.system.polling import until_clear

log = logging.getLogger(__name__)

Restart = Callable[[], Optional[str]]


def _refuse(text: str) -> NoReturn:
    raise SwarmError("refused", text)


def ensure_gossip(engine: Engine, restart: Restart, timeout: float) -> bool:
    """
    Restart this manager's engine unless it listens on the gossip port; return whether a restart was needed.

    `force-new-cluster` stops the engine's swarm node and immediately starts a new one. On a busy CPU libnetwork can
    handle the stop after the start, which ends its event loop permanently (moby#36860; libnetwork/controller.go,
    SetClusterProvider and clusterAgentInit). The swarm then has a leader but no working overlay network. Measured on
    26.1.5 with GOMAXPROCS=1: 2 of 25 forced clusters.

    :param restart: restarts the engine; returns an error message or None
    :param timeout: seconds to wait for a leader after the restart
    :raises SwarmError: "error" if the port stays closed
    """
    address = engine.local().address
    closed = check.gossip_closed(address)
    if not closed:
        return False
    log.warning("%s: restarting the engine", closed)
    problem = restart()
    if not problem:
        engine.close()
        wait_for_leader(engine, timeout, "a restart of the engine", functools.partial(SwarmError, "no_leader"))
        problem = check.gossip_closed(address)
    if problem:
        hint = "`sudo systemctl restart docker` on this node, then see `journalctl -u docker`"
        raise SwarmError("error", f"this manager leads the swarm, but no node can join it: {problem}", hint)
    return True


def take_over(store: SwarmStore, node: str, address: str | None) -> tuple[SwarmRecord, SwarmRecord]:
    """
    Cancel the unfinished bootstrap of `node`; return (old record, new record).

    :param address: the node's address in the site file, or None if it is no longer listed
    :raises SwarmError: "refused" if that node has no unfinished bootstrap, or if it is still alive
    """
    with store.hold() as lock:
        before = store.record()
        if before is None or before.state != INITIALIZING:
            _refuse("nothing to take over: no bootstrap is in progress")
        if before.by != node:
            _refuse(f"the unfinished bootstrap belongs to {before.by}, not to {node}")
        if node in store.client.alive():
            _refuse(f"{node} is alive in Consul: apply the state swarm there to finish or cancel its bootstrap")
        if address and check.answering({node: address}):
            _refuse(f"{address}:{check.CONTROL} answers, so {node} runs a swarm: apply the state swarm there")
        return before, store.write_record(lock, VACANT, before=before)


class QuorumRecovery:
    """
    One run of `swarm.force_new_cluster` on the surviving manager.

    :param managers: {name: address} of the other managers in the site file
    :param timeout: seconds to wait until this manager is the leader
    :param restart: restarts this node's engine; returns an error message or None
    :param on_leader: called as soon as this manager leads, which is when the swarm begins to schedule tasks
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        managers: Mapping[str, str],
        timeout: float = 120,
        restart: Restart = lambda: "no restart function is configured",
        on_leader: Callable[[], object] = lambda: None,
    ) -> None:
        self.engine = engine
        self.store = store
        self.managers = managers
        self.timeout = timeout
        self.restart = restart
        self.on_leader = on_leader

    def run(self, confirm: str) -> dict[str, Any]:
        """
        Restart the swarm whose ClusterID is `confirm` with this node as its only manager.

        :return: dict: cluster_id, fence ({"old", "new"}), lost_managers (NodeIDs removed from Raft), removed (hostnames
            removed from the node list), left (hostnames that are still listed)
        :raises SwarmError: "refused" if a preflight check fails; nothing has been changed
        :raises ConsulError: another node holds the lock, or the lock was lost
        """
        local, others = self._preflight(confirm)
        with self.store.hold() as lock:
            before = self._record(confirm)
            self._require_sole_survivor(others)
            after = self.store.raise_fence(lock, before, [node_id for node_id, _ in others if node_id])
            lock.check()
            try:
                self.engine.force_new_cluster(local)
            except SwarmError as error:
                if error.kind == "api":  # the engine rejected the request, so the other managers are still members
                    self.store.reset_lost(lock, after, before.lost)
                raise
            self._wait_until_leader(confirm)
        self.on_leader()
        self.store.write_token(self.engine.worker_token(), confirm)
        self.engine.rotate_token(MANAGER)
        managers = [node["ID"] for node in self.engine.raw_nodes() if node["Spec"]["Role"] == MANAGER]
        removed, left = self._remove_lost_managers([node_id for node_id in managers if node_id != local.node_id])
        ensure_gossip(self.engine, self.restart, self.timeout)
        fences = {"old": before.fence, "new": after.fence}
        lost = [node_id for node_id in after.lost if node_id not in before.lost]
        return {"cluster_id": confirm, "fence": fences, "lost_managers": lost, "removed": removed, "left": left}

    def _preflight(self, confirm: str) -> tuple[LocalNode, list[tuple[str, str]]]:
        """Check that this node may proceed; return it and [(NodeID or "", address)] of all other known managers."""
        info = self.engine.info()
        local = self.engine.local()
        if confirm != local.cluster_id:
            _refuse(f"confirm is {confirm!r}, but this node's swarm is {local.cluster_id or 'none'}")
        # After a restart a manager without a leader stays "pending" (moby daemon/cluster/noderunner.go).
        restarted = local.state == "pending" and local.control
        if not restarted and (local.state != "active" or not local.control):
            _refuse(f"{describe(local)}; run this on a surviving manager")
        if not restarted and not local.leaderless:
            _refuse(
                f"swarm {confirm} has a leader and needs no recovery; remove single managers with `rpiomega remove`"
            )
        locks = autolocked(local.data_root)
        if locks or locks is None:
            why = "autolock is on" if locks else f"cannot read the autolock state in {local.data_root}"
            _refuse(f"{why}, and force-new-cluster breaks a locked swarm (moby#36852): restore a manager instead")
        return local, self._other_managers(info, local)

    def _other_managers(self, info: dict[str, Any], local: LocalNode) -> list[tuple[str, str]]:
        """Return the managers that the engine, Consul and the site file know."""
        peers = (info.get("Swarm") or {}).get("RemoteManagers") or []
        others = [(peer["NodeID"], peer["Addr"]) for peer in peers if peer["NodeID"] != local.node_id]
        for name, entry in self.store.snapshot().published.items():
            # Only the site's managers count: a worker could name any NodeID and any address that answers.
            if name in self.managers and entry.cluster_id == local.cluster_id and entry.role_now == MANAGER:
                others.append((entry.node_id, check.with_port(entry.address)))
        return others + [("", check.with_port(address)) for address in self.managers.values()]

    def _record(self, confirm: str) -> SwarmRecord:
        record = self.store.record()
        if record is None or record.state != READY or record.cluster_id != confirm:
            held = f"{record.state} {record.cluster_id}".strip() if record else "nothing"
            _refuse(f"the record in Consul must name swarm {confirm}, but it contains {held}")
        return record

    def _require_sole_survivor(self, others: list[tuple[str, str]]) -> None:
        """Refuse if any other manager is alive in Consul or listens on its swarm port."""
        seen = self.store.client.alive()
        if self.store.node not in seen:
            _refuse(
                f"Consul does not list {self.store.node} itself as alive, so its view is unreliable: repair it first"
            )
        alive = sorted(set(self.managers) & seen)
        if alive:
            _refuse(
                f"{', '.join(alive)} alive in Consul: start Docker there (`systemctl start docker`), because the swarm "
                "recovers once a majority is back; if the swarm state there is lost, switch the board off first"
            )
        addresses = dict.fromkeys(address for _, address in others)
        answering = check.answering({address: address for address in addresses}, check.CONNECT_TIMEOUT)
        if answering:
            _refuse(f"{', '.join(answering)} answers on the swarm port, so this is not the only manager left")

    def _wait_until_leader(self, cluster_id: str) -> None:
        no_leader = functools.partial(SwarmError, "no_leader")
        now = wait_for_leader(self.engine, self.timeout, "force-new-cluster", no_leader).cluster_id
        if now != cluster_id:
            raise SwarmError("error", f"the engine now manages swarm {now}, not {cluster_id}")

    def _remove_lost_managers(self, node_ids: Collection[str]) -> tuple[list[str], list[str]]:
        """
        Remove the lost managers from the node list once they are down; return (hostnames removed, hostnames left).

        An entry with data labels stays, so that the replacement board inherits them.
        """

        def lost() -> list[SwarmEntry]:
            return [node for node in self.engine.nodes() if node.id in node_ids]

        until_clear(lambda: [node for node in lost() if node.state != "down"], self.timeout)
        removed = [
            node for node in lost() if node.state == "down" and not any(map(service_data.is_node_label, node.labels))
        ]
        for node in removed:
            self.engine.remove_node(node.id)
        return sorted(node.hostname for node in removed), sorted(node.hostname for node in lost())
