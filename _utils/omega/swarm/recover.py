"""
What only an operator may start, after something is lost for ever: give up an attempt to make the swarm, or make the
swarm again from the one manager that is left.

`force-new-cluster` with another manager alive makes two swarms with one ClusterID. So every other known manager
is first checked for a sign of life, and before the act Consul records which ones are given up: `swarm.member` then
refuses a board that comes back with its old state.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Collection, Mapping
from typing import Any, NoReturn, Optional

from omega.core import service_data
from omega.core.polling import until_clear
from omega.swarm import check
from omega.swarm.api import MANAGER, Engine, Local, Node, SwarmError, describe
from omega.swarm.certificate import autolocked
from omega.swarm.record import INITIALIZING, READY, VACANT, Record, Store
from omega.swarm.waits import until_led

log = logging.getLogger(__name__)

MAX_RESTARTS = 5
Restart = Callable[[], Optional[str]]


def _refuse(text: str) -> NoReturn:
    raise SwarmError("refused", text)


def ensure_gossip(engine: Engine, restart: Restart, timeout: float) -> bool:
    """
    Restart this manager's engine until it listens on the gossip port; return whether it was restarted.

    `force-new-cluster` and `unlock` stop the engine's swarm node and start a new one at once. If libnetwork handles the
    stop after the start, as it may on a busy CPU, its event loop ends for good (moby#36860; libnetwork/controller.go:
    SetClusterProvider, clusterAgentInit). The swarm then has a leader, but no overlay network works. Measured on 26.1.5
    with GOMAXPROCS=1: 2 of 25 forced clusters, 19 of 73 unlocks. So one restart is not enough with autolock.

    :param restart: restarts the engine, and unlocks it if need be
    :param timeout: seconds until the engine leads the swarm after a restart
    :raises SwarmError: "error" if the port stays closed
    """
    address, restarts = engine.local().address, 0
    while closed := check.gossip_closed(address):
        log.warning("%s after %d restarts of the engine", closed, restarts)
        problem = closed if restarts == MAX_RESTARTS else restart()
        if problem:
            hint = "`sudo systemctl restart docker` on this node, then see `journalctl -u docker`"
            raise SwarmError("error", f"this manager leads the swarm, but no node can join it: {problem}", hint)
        restarts += 1
        engine.close()
        until_led(engine, timeout, "a restart of the engine", functools.partial(SwarmError, "no_leader"))
    return restarts > 0


def take_over(store: Store, node: str, address: str | None) -> tuple[Record, Record]:
    """
    Mark the open attempt of `node` to initialise the swarm as given up; returns (Record before, Record after).

    :param address: the node's address in the site, None if the site has it no more
    :raises SwarmError: "refused" if no attempt of that node is open, or if the node shows any sign of life
    """
    with store.hold() as lock:
        before = store.record()
        if before is None or before.state != INITIALIZING:
            _refuse("nothing to take over: no node's attempt to initialise is open")
        if before.by != node:
            _refuse(f"the open attempt is of {before.by}, not of {node}")
        if node in store.client.alive():
            _refuse(f"{node} is alive in Consul: apply the state swarm there, that ends its attempt either way")
        if address and check.answering({node: address}):
            _refuse(f"{address}:{check.CONTROL} answers, so {node} runs a swarm: apply the state swarm there")
        return before, store.write_record(lock, VACANT, before=before)


class Survivor:
    """
    One call of `swarm.force_new_cluster` on the manager that is left.

    :param managers: {name: address} of the other managers of the site
    :param timeout: seconds until it leads the swarm
    :param autolock: the swarm has autolock on, and this manager's key was decrypted (omega.swarm.unlocked)
    :param restart: restarts this node's engine; returns what went wrong, or None
    :param pin: pins the services with data to their nodes, before the swarm starts them elsewhere
    """

    def __init__(
        self,
        engine: Engine,
        store: Store,
        managers: Mapping[str, str],
        timeout: float = 120,
        autolock: bool = False,
        restart: Restart = lambda: "no way to restart it is known",
        pin: Callable[[], object] = lambda: None,
    ) -> None:
        self.engine, self.store, self.managers, self.timeout = engine, store, managers, timeout
        self.autolock, self.restart, self.pin = autolock, restart, pin

    def run(self, confirm: str) -> dict[str, Any]:
        """
        Make this manager the only one of swarm `confirm`.

        :return: dict: cluster_id, fence (old, new), given_up (NodeIDs), removed (hostnames), left (those still listed)
        :raises SwarmError: "refused" with the reason, before anything was done
        :raises ConsulError: another node holds the lock, or it was lost
        """
        local, others = self._entitled(confirm)
        with self.store.hold() as lock:
            before = self._record(confirm)
            self._alone(others)
            after = self.store.raise_fence(lock, before, [node_id for node_id, _ in others if node_id])
            lock.check()
            try:
                self.engine.force_new_cluster(local, self.autolock)
            except SwarmError as error:
                if error.kind == "api":  # refused, so the others are the swarm's managers as before
                    self.store.take_back(lock, after, before.lost)
                raise
            self._settled(confirm)
        self.pin()
        self.store.write_token(self.engine.worker_token(), confirm)
        self.engine.rotate_token(MANAGER)
        removed, left = self._clear(
            [
                one["ID"]
                for one in self.engine.raw_nodes()
                if one["Spec"]["Role"] == MANAGER and one["ID"] != local.node_id
            ]
        )
        ensure_gossip(self.engine, self.restart, self.timeout)
        fences = {"old": before.fence, "new": after.fence}
        given_up = [node_id for node_id in after.lost if node_id not in before.lost]
        return {"cluster_id": confirm, "fence": fences, "given_up": given_up, "removed": removed, "left": left}

    def _entitled(self, confirm: str) -> tuple[Local, list[tuple[str, str]]]:
        """Return (Local, [(NodeID or "", address)] of all other known managers); refuse if this node may not act."""
        info = self.engine.info()
        local = self.engine.local()
        if confirm != local.cluster_id:
            _refuse(f"confirm is {confirm!r}, but this node's swarm is {local.cluster_id or 'none'}")
        # After a restart a manager without a leader stays "pending" (moby daemon/cluster/noderunner.go).
        restarted = local.state == "pending" and local.control
        if not restarted and (local.state != "active" or not local.control):
            _refuse(f"{describe(local)}; only a manager that is left can do this")
        if not restarted and not local.leaderless:
            _refuse(f"swarm {confirm} has a leader: nothing is lost for ever; remove single managers by swarm.demote")
        locks = autolocked(local.data_root)
        if locks or locks is None:
            why = "autolock is on" if locks else f"whether autolock is on cannot be read below {local.data_root}"
            _refuse(f"{why}, and force-new-cluster breaks a locked swarm (moby#36852): restore a manager instead")
        peers = (info.get("Swarm") or {}).get("RemoteManagers") or []
        others = [(peer["NodeID"], peer["Addr"]) for peer in peers if peer["NodeID"] != local.node_id]
        for name, entry in self.store.snapshot().published.items():
            if name != self.store.node and entry.cluster_id == confirm and entry.role_now == MANAGER:
                others.append((entry.node_id, check.with_port(entry.address)))
        return local, others + [("", check.with_port(address)) for address in self.managers.values()]

    def _record(self, confirm: str) -> Record:
        record = self.store.record()
        if record is None or record.state != READY or record.cluster_id != confirm:
            held = f"{record.state} {record.cluster_id}".strip() if record else "nothing"
            _refuse(f"Consul's record must be of swarm {confirm}, it says {held}")
        return record

    def _alone(self, others: list[tuple[str, str]]) -> None:
        """Refuse if any other manager shows a sign of life."""
        seen = self.store.client.alive()
        if self.store.node not in seen:
            _refuse(
                f"Consul does not see {self.store.node} itself alive, so the others may be alive, too: repair it first"
            )
        alive = sorted(set(self.managers) & seen)
        if alive:
            _refuse(
                f"{', '.join(alive)} alive in Consul: start Docker there (`systemctl start docker`), a swarm whose "
                "majority is back recovers; or, if its swarm state is lost, keep it off until this is done"
            )
        addresses = dict.fromkeys(address for _, address in others)
        answering = check.answering({address: address for address in addresses}, check.CONNECT_TIMEOUT)
        if answering:
            _refuse(f"{', '.join(answering)} answers on the swarm port, so this is not the only manager left")

    def _settled(self, cluster_id: str) -> None:
        no_leader = functools.partial(SwarmError, "no_leader")
        now = until_led(self.engine, self.timeout, "force-new-cluster", no_leader).cluster_id
        if now != cluster_id:
            raise SwarmError("error", f"the engine now manages swarm {now}, not {cluster_id}")

    def _clear(self, node_ids: Collection[str]) -> tuple[list[str], list[str]]:
        """
        Take the given-up managers out of the node list, once the engine sees them as down. An entry with labels of data
        stays: the node's next board inherits them. Return (hostnames removed, hostnames left).
        """

        def lost() -> list[Node]:
            return [node for node in self.engine.nodes() if node.id in node_ids]

        until_clear(lambda: [node for node in lost() if node.state != "down"], self.timeout)
        removed = [
            one for one in lost() if one.state == "down" and not any(map(service_data.is_node_label, one.labels))
        ]
        for node in removed:
            self.engine.remove_node(node.id)
        return sorted(node.hostname for node in removed), sorted(node.hostname for node in lost())
