"""
Reconcile the swarm's nodes with the site file: gather facts, plan (omega.cluster.swarm.nodes.plan), act, repeat.

Any number of managers can do this concurrently, because node specs and Consul keys are written with the version that
was read.
"""

from __future__ import annotations

import datetime
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.swarm import confinement, maintenance, tokens
from omega.cluster.swarm import removal as swarm_removal
from omega.cluster.swarm.api import Engine, LocalNode, SwarmError
from omega.cluster.swarm.manager import TIMEOUT, ManagerRun, Skipped
from omega.cluster.swarm.member import run as member_run
from omega.cluster.swarm.member.roles import promote_waiting
from omega.cluster.swarm.nodes import labels, plan
from omega.cluster.swarm.owner import shown
from omega.cluster.swarm.record import NODES, UNLISTED, SwarmStore
from omega.cluster.swarm.waits import POLL_INTERVAL

CONVERGE_TIMEOUT = 60.0  # seconds after which a run fails if another manager keeps reverting its changes
# After an election, an entry may have another node's hostname for some seconds (seen on 26.1.5). A drain for that would
# stop an innocent node's tasks until the next apply.
HOSTNAME_GRACE = 30.0


class Reconciler(ManagerRun):
    """
    One run of `swarm.nodes_managed` on one node.

    :param gather: seconds to wait for nodes that are alive in Consul and still joining
    :param confirm_data: called after the labels are reconciled; returns (changes, warnings) for the data labels
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        site: dict[str, Any],
        gather: float = 20,
        timeout: float = TIMEOUT,
        confirm_data: Callable[[], tuple[dict[str, Any], list[str]]] = lambda: ({}, []),
    ) -> None:
        super().__init__(engine, store, site, timeout)
        self.gather = gather
        self.confirm_data = confirm_data
        self._started = time.monotonic()
        self._reconciled = False
        self._suspected = False
        self._tried: set[str] = set()  # nodes whose maintenance this run has tried to end

    def gather_facts(self) -> plan.NodeListFacts:
        """Return the current facts. Raise Skipped if this node cannot reconcile the swarm."""
        cluster_id, snapshot = self._preflight()
        facts = plan.NodeListFacts(
            site=self.site,
            cluster_id=cluster_id,
            nodes=tuple(self.engine.nodes()),
            published=snapshot.published,
            rotation=tokens.Rotation.parse(self._entries.get(tokens.ROTATION)),
            unlisted=snapshot.unlisted,
            now=datetime.datetime.now(datetime.timezone.utc),
            # Read after the nodes, because a maintenance record is written before its node is paused.
            maintenance=maintenance.records(self.store.client),
            tried=frozenset(self._tried),
        )
        return replace(facts, alive=self._alive_addresses()) if plan.needs_alive_nodes(facts) else facts

    def _check_worker(self, local: LocalNode) -> None:
        """Fail if the managers have marked this worker as removed, which its own engine does not notice."""
        mark = self._read_entries().get(UNLISTED + self.store.node)
        if local.node_id and mark and mark.document().get("node_id") == local.node_id:
            cause = f"the node gets no tasks: its entry {local.node_id} was removed from the node list"
            hint = f"run `sudo salt {self.store.node} state.apply` on the master to let it rejoin"
            raise Skipped(False, f"{cause}; {hint}")

    def _alive_addresses(self) -> dict[str, str]:
        """Return {name: address} of the nodes that are alive in Consul."""
        names = self.store.client.alive()
        client = self.store.client
        what = "listing the nodes of the catalog"
        nodes = client.request("get", "/v1/catalog/nodes", [("consistent", "1")], action=what)[1]
        return {node["Node"]: node["Address"] for node in nodes or [] if node["Node"] in names}

    def _attempt(self, test: bool) -> tuple[bool | None, str] | None:
        facts = self.gather_facts()
        if not test and plan.has_suspect(facts) and self._in_grace():
            time.sleep(POLL_INTERVAL)
            return None
        planned = plan.plan(facts)
        # A constraint would evict a service from a node that is about to get its labels, and so from its data.
        is_early = not test and plan.adds_member(planned)
        services = confinement.ConfinementPlan(blocked=True) if is_early else self._confine_services(facts, test)
        if services.blocked:  # new remote nodes have to stay drained
            facts = replace(facts, services_confined=False)
            planned = plan.plan(facts)
        for line in services.warnings:
            planned.warn(line)
        if test:
            self._execute(facts, planned, test=True)
            if planned.has_changes or services.confine:
                return None, self._comment(facts, planned, "would reconcile")
            return True, self._comment(facts, planned)
        elapsed = time.monotonic() - self._started
        if planned.has_changes:
            if elapsed > CONVERGE_TIMEOUT + self.gather:
                cause = f"changes are still pending after {elapsed:.0f} s, because another manager reverts them"
                hint = "run `sudo salt '*' saltutil.refresh_pillar`, then apply again"
                return False, self._comment(facts, planned, f"{cause}: {hint}")
            self._reconciled = True
            self._execute(facts, planned)
            return None
        if planned.awaited and elapsed < self.gather:
            self._promote()
            time.sleep(POLL_INTERVAL)
            return None
        confirmed, missing = self.confirm_data()
        self.changes.update(confirmed)
        for line in missing:
            planned.warn(line)
        self.warnings = planned.warnings
        return True, self._comment(facts, planned, "reconciled" if self._reconciled else "")

    def _in_grace(self) -> bool:
        """Return whether the first false hostname is recent. The run's timeouts start again with it, once."""
        if not self._suspected:
            self._suspected = True
            self._started = time.monotonic()
        return time.monotonic() - self._started < HOSTNAME_GRACE

    def _confine_services(self, facts: plan.NodeListFacts, test: bool) -> confinement.ConfinementPlan:
        """Add the missing constraints to the services; with `test` only record the changes."""
        remote = site_nodes.remote(self.site)
        services = confinement.read_plan(self.engine, facts.nodes, remote)
        for name in services.confine:
            with maintenance.unless_removed():
                if not test:
                    self.engine.update_service(name, lambda spec: confinement.confined(spec, remote))
                self._reconciled = True
                self._note("confined", name)
        return services

    def _comment(self, facts: plan.NodeListFacts, planned: plan.NodeListPlan, summary: str = "") -> str:
        head = f"{self.store.node}: swarm {facts.cluster_id}, {len(facts.nodes)} nodes"
        return "\n".join([f"{head}, {summary}" if summary else head, *planned.findings])

    def _execute(self, facts: plan.NodeListFacts, planned: plan.NodeListPlan, test: bool = False) -> None:
        """Execute the plan, or with `test` only record its changes."""
        for update in planned.updates:
            self._update(facts, update, test)
        for removal in planned.removals:
            if test or swarm_removal.remove(self.engine, removal.node):
                self._note("removed", f"{shown(removal.node)} ({removal.node.id}): {removal.why}")
        for name in planned.end_maintenance:
            self._tried.add(name)
            if test or maintenance.try_end(self.engine, self.store, name):
                self._note("back from maintenance", name)
        for name in planned.forget:
            if test or self._delete(NODES + name):
                self._note("forgotten in Consul", name)
        for name, node_id in planned.mark.items():
            key = UNLISTED + name
            if test or self.store.client.put_cas(key, {"node_id": node_id}, self._index(key)):
                self._note("not in the node list", f"{name} ({node_id})")
        for name in planned.unmark:
            if test or self._delete(UNLISTED + name):
                self._note("no longer marked as not in the node list", name)

    def _delete(self, key: str) -> bool:
        return self.store.client.delete(key, index=self._index(key))

    def _promote(self) -> None:
        """Promote candidates whose runs started after the managers' `swarm.member` had finished."""
        promoted, _ = promote_waiting(self.engine, self.store, member_run.member_spec(self.site, self.store.node))
        if promoted:
            self.changes.setdefault("promoted", []).extend(promoted)

    def _update(self, facts: plan.NodeListFacts, update: plan.NodeUpdate, test: bool) -> None:
        try:
            if test:
                before = labels.of(update.node)
                after = update.change(before)
            else:
                before, after = self.engine.update_node(update.node.id, update.change)
        except SwarmError as error:
            if error.kind != "not_found":
                raise
            return
        if before is after:
            return
        changed = self.changes.setdefault(plan.label(facts, update.node), {})
        for key in ("Availability", "Labels"):
            old = before.get(key) or {}
            new = after.get(key) or {}
            if old != new:
                first = changed.get(key.lower(), {"old": old})["old"]
                changed[key.lower()] = {"old": first, "new": new}

    def _note(self, key: str, item: str) -> None:
        self.changes.setdefault(key, []).append(item)
