"""
Remove this node from its swarm without force: drain, demote, update its membership in Consul, leave.

Docker keeps the entry of a node that has left (moby#24106). The node therefore publishes its former NodeID in Consul,
and the managers remove that entry in `swarm.nodes_managed`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.api import MANAGER, WORKER, Engine, LocalNode, SwarmError, demotion_problem, describe
from omega.cluster.swarm.member.plan import PREVIOUS
from omega.cluster.swarm.nodes import labels as spec
from omega.cluster.swarm.record import SwarmMembership, SwarmStore
from omega.cluster.swarm.waits import retried, wait


class LeaveRun:
    """
    One run of the state `swarm.absent`.

    :param drain_timeout: seconds to wait until a manager's tasks have moved to other nodes
    :param demote_timeout: seconds to wait until a manager's demotion has taken effect
    """

    def __init__(
        self, engine: Engine, store: SwarmStore, drain_timeout: float = 120, demote_timeout: float = 60
    ) -> None:
        self.engine = engine
        self.store = store
        self.drain_timeout = drain_timeout
        self.demote_timeout = demote_timeout
        self.changes: dict[str, dict[str, Any]] = {}
        self.warnings: list[str] = []

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """Leave the swarm, or with `test` only predict it. Return (result, comment) and fill `changes`."""
        local, refused = retried(self._preflight, self.engine, test)
        if refused:
            return False, refused
        node = self.store.node
        try:
            before = self._published()
        except ConsulError as error:
            # An interrupted removal may have uninstalled the Consul agent. By then the node had left and published
            # that.
            if test or local.state != "inactive" or error.kind != "unreachable":
                raise
            return True, f"{node} is in no swarm; Consul could not be updated: {error.message}"
        if local.state == "inactive":
            if not before.node_id:
                return True, f"{node} is in no swarm"
            self._withdraw(before, before.node_id, test)
            verb = "would be" if test else "was"
            return None if test else True, f"{node} is in no swarm; its membership in Consul {verb} cleared"
        if local.control and test:
            self._predict_step_down(local)
        elif local.control:
            self._step_down(local)
        self._withdraw(before, local.node_id, test)
        if not test:
            self.engine.leave()
        self.changes["swarm"] = {"old": f"{local.role} of {local.cluster_id}", "new": "inactive"}
        if test:
            order = "be drained, demoted and leave" if local.control else "leave"
            return None, f"{node} would {order} swarm {local.cluster_id}"
        return True, f"{node} has left swarm {local.cluster_id}"

    def _preflight(self) -> tuple[LocalNode, str]:
        """Return the local node, and the reason why it must not leave ("" if it may)."""
        local = self.engine.local()
        if local.leaderless:
            raise SwarmError("no_leader", describe(local))
        if local.state not in ("active", "inactive"):
            return local, f"{self.store.node}: {describe(local)}"
        problem = demotion_problem(self.engine.nodes(), local.node_id) if local.control else ""
        return local, f"{self.store.node} stays in swarm {local.cluster_id}: {problem}" if problem else ""

    def _published(self) -> SwarmMembership:
        return self.store.snapshot().published.get(self.store.node) or SwarmMembership()

    def _withdraw(self, before: SwarmMembership, node_id: str, test: bool) -> None:
        """Publish that this node is in no swarm, with `node_id` as a former NodeID."""
        if not test:
            previous = tuple(dict.fromkeys([*before.previous, node_id]))[-PREVIOUS:]
            self.store.publish(SwarmMembership(address=before.address, previous=previous))
        if before.role_now or before.node_id:
            self.changes["published"] = {"old": before.role_now or None, "new": None}

    def _predict_step_down(self, local: LocalNode) -> None:
        availability = self.engine.find(local.node_id).availability
        if availability != spec.DRAIN:
            self.changes["availability"] = {"old": availability, "new": spec.DRAIN}
        self.changes["role"] = {"old": MANAGER, "new": WORKER}

    def _step_down(self, local: LocalNode) -> None:
        before, after = self.engine.update_node(local.node_id, spec.hold(spec.DRAIN))
        if before is not after:
            self.changes["availability"] = {"old": before["Availability"], "new": spec.DRAIN}
        self._until(
            lambda: ", ".join(self.engine.running_tasks(local.node_id)),
            self.drain_timeout,
            "the tasks on this node to move away (see `docker node ps self`)",
        )
        refused = demotion_problem(self.engine.nodes(), local.node_id)
        if refused:
            raise SwarmError("refused", f"the node was drained but cannot leave the swarm: {refused}")
        self.engine.update_node(local.node_id, lambda spec: {**spec, "Role": WORKER})
        self.changes["role"] = {"old": MANAGER, "new": WORKER}
        # The engine stops being a manager after it has left the Raft membership (swarmkit: manager/role_manager.go).
        self._until(
            lambda: "still a manager" if self.engine.local().control else "",
            self.demote_timeout,
            "the demotion to take effect",
        )

    def _until(self, probe: Callable[[], str], timeout: float, description: str) -> None:
        problem = wait(probe, timeout, self.engine)
        if problem:
            raise SwarmError(
                "refused", f"timed out after {timeout:g} s waiting for {description}: {problem}; run again"
            )
