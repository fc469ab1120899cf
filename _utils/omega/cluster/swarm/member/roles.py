"""Role changes: promoting other nodes, and stepping down as a manager."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from omega.cluster.swarm import check
from omega.cluster.swarm.api import MANAGER, WORKER, Engine, SwarmError, describe
from omega.cluster.swarm.member import plan
from omega.cluster.swarm.member.facts import MemberFacts, MemberSpec, MemberStep
from omega.cluster.swarm.waits import POLL_INTERVAL, StepFailed
from omega.system.polling import TimedOut, until, until_clear

if TYPE_CHECKING:
    from omega.cluster.swarm.member.run import MemberRun
    from omega.cluster.swarm.record import SwarmStore

LISTEN_TIMEOUT = 10  # seconds until an engine that has just joined listens on all its ports


def set_role(engine: Engine, node_id: str, role: str) -> bool:
    """Set a node's role; return whether it changed."""
    before, after = engine.update_node(node_id, lambda spec: {**spec, "Role": role})
    return before.get("Role") != after.get("Role")


# -- other nodes ---------------------------------------------------------------------------------------------


def promote_waiting(engine: Engine, store: SwarmStore, spec: MemberSpec) -> tuple[list[str], list[str]]:
    """
    Promote every candidate that is ready.

    :return: (names promoted, names of candidates that cannot be promoted yet)
    :raises SwarmError: "no_leader", "not_manager", or "refused" if the swarm is not the one recorded in Consul
    """
    local = engine.local()
    if not local.control or local.leaderless:
        raise SwarmError("no_leader" if local.leaderless else "not_manager", describe(local))
    snapshot = store.snapshot()
    if not snapshot.record or snapshot.record.cluster_id != local.cluster_id:
        raise SwarmError("refused", f"swarm {local.cluster_id} of {spec.node} is not the one recorded in Consul")
    facts = MemberFacts.of(spec, local, snapshot)
    names = plan.candidates(facts)
    if not names:
        return [], []
    facts = replace(facts, nodes=tuple(engine.nodes()))
    facts = replace(facts, blocked=until_clear(lambda: not_promotable(facts), LISTEN_TIMEOUT))
    ready = plan.waiting(facts)
    done = [name for name in ready if set_role(engine, facts.published[name].node_id, MANAGER)]
    return done, [name for name in names if name not in ready]


def not_promotable(facts: MemberFacts) -> dict[str, str]:
    """Return {name: reason} of the candidates whose ports are unreachable from this node."""
    addresses = {name: facts.published[name].address for name in plan.waiting(facts)}
    return {name: problem for name, problem in check.not_dialable(addresses).items() if problem}


# -- steps of `swarm.member` --------------------------------------------------------------------------------


def promote(run: MemberRun, facts: MemberFacts, step: MemberStep) -> None:
    """Promote the step's nodes."""
    for name in step.names:
        if set_role(run.engine, facts.published[name].node_id, MANAGER):
            run.changes.setdefault("promoted", []).append(name)
    time.sleep(POLL_INTERVAL)


def demote_own(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Demote this manager to a worker."""
    step_down(run, facts)
    run.changes["role"] = {"old": MANAGER, "new": WORKER}
    count = len(facts.managers)
    if count % 2 == 0:
        run.notes.append(f"{count} managers tolerate no more failures than {count - 1}")


def step_down(run: MemberRun, facts: MemberFacts) -> None:
    """Demote this node and wait until its engine has stopped being a manager."""
    set_role(run.engine, facts.local.node_id, WORKER)

    def failure(late: TimedOut) -> StepFailed:
        # A demoted manager stays a member of Raft as long as the quorum needs it (swarmkit: CanRemoveMember).
        cause = f"still a manager {late.timeout:g} s after its demotion: the other managers need a quorum without it"
        return StepFailed(cause, "bring them back and run again", facts.node)

    until(lambda: not run.engine.local().control, run.timeouts.promote, retry_on=(), failure=failure)
