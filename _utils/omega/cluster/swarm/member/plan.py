"""
Decide the next step towards a node's desired swarm membership. No I/O.

`decide(facts)` returns one step. The module `loop` executes it and decides again until the step is "done" or "refuse",
and `predict` simulates the same sequence for test=True. `repair_plan` has the decisions for a damaged membership, and
`steps` maps each kind of step to its implementation.

A "candidate" is a node with the role manager in the site file that is not a manager yet.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from omega.cluster.swarm.api import MANAGER, WORKER, LocalNode, demotion_problem, describe
from omega.cluster.swarm.member import repair_plan
from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
from omega.cluster.swarm.record import INITIALIZING, READY, VACANT, SwarmMembership

if TYPE_CHECKING:
    from collections.abc import Container

PREVIOUS = 5  # number of former NodeIDs that a membership keeps


def decide(facts: MemberFacts) -> MemberStep:
    """Return the next step for these facts."""
    step = _decide(facts)
    if facts.stale and step.kind == "await_managers":
        return MemberStep("done", step.reason)
    if facts.stale and step.kind not in ("done", "refuse", "settle"):
        return MemberStep("await_leader", f"{step.reason}: not possible while Consul has no leader")
    return step


def _decide(facts: MemberFacts) -> MemberStep:
    """Return the next step, assuming that Consul has a leader."""
    local = facts.local
    if facts.role not in (MANAGER, WORKER):
        return MemberStep("refuse", f"{facts.node} has neither the role manager nor worker in the site file")
    if not facts.managers:
        return MemberStep("refuse", "no node has the role manager in the site file")
    if facts.record is not None and local.node_id in facts.record.lost:
        return repair_plan.removed_manager(facts)
    if local.state == "locked":
        return MemberStep("refuse", describe(local))
    if repair_plan.certificate_invalid(facts):
        return repair_plan.expired(facts)
    if repair_plan.not_listed(facts):
        return repair_plan.removed(facts)
    if local.state == "error":
        return repair_plan.broken(facts)
    if local.state == "pending" and not repair_plan.keeps_old_address(facts):
        return MemberStep("settle", describe(local))
    if local.state in ("active", "pending"):
        return _member(facts)
    return _outside(facts)


# -- goals at which a run can stop early: each describes the goal once it is reached, and returns "" before ---


def swarm_initialized(facts: MemberFacts) -> str:
    """The goal of `swarm.initialized`: Consul records the cluster's swarm."""
    if facts.record is None or facts.record.state != READY:
        return ""
    return f"swarm {facts.record.cluster_id} is initialised"


def node_joined(facts: MemberFacts) -> str:
    """The goal of `swarm.joined`: this node has a membership. Checking and repairing it is left to `swarm.member`."""
    local = facts.local
    if local.state == "inactive" or local.unaccepted:
        return ""
    if local.node_id != facts.own.node_id and decide(facts).kind in ("settle", "publish"):
        return ""  # The managers pause a node until it has published its new NodeID.
    return f"has joined swarm {local.cluster_id or '(unknown)'}"


# -- in a swarm ---------------------------------------------------------------------------------------------


def _member(facts: MemberFacts) -> MemberStep:
    local = facts.local
    record = facts.record
    if record is None or record.state == VACANT:
        if facts.role == MANAGER and local.control:
            return MemberStep("adopt", f"record the existing swarm {local.cluster_id}")
        return MemberStep("wait_bootstrap", f"in swarm {local.cluster_id}, which no manager has recorded in Consul yet")
    if record.state == INITIALIZING:
        if record.by == facts.node and local.control:
            return MemberStep(
                "complete", f"complete the record of swarm {local.cluster_id}, which this node initialised"
            )
        return _other_initializer(facts)
    if not local.cluster_id:
        return MemberStep("refuse", f"cannot identify the swarm of {facts.node}: its node certificate is unreadable")
    if local.cluster_id != record.cluster_id:
        return MemberStep(
            "refuse",
            f"{facts.node} is in swarm {local.cluster_id}, but the cluster's swarm is {record.cluster_id}; if that "
            f"is a mistake, {_leaving(local)}, then apply again",
        )
    if repair_plan.address_differs(facts):
        return repair_plan.with_old_address(facts)
    if local.leaderless:
        return repair_plan.without_leader(facts)
    if not local.control and local.certified == facts.own.role_now == MANAGER:
        return MemberStep(
            "settle", f"{facts.node} has a manager certificate, and its engine is still starting as a manager"
        )
    return _manager(facts) if local.control else _worker(facts)


def _leaving(local: LocalNode) -> str:
    if not local.control:
        return "run `docker swarm leave` there"
    # The engine lets a manager leave only with --force.
    return "move its services and run `docker swarm leave --force` there (on the last manager this deletes that swarm)"


def _manager(facts: MemberFacts) -> MemberStep:
    if facts.role == WORKER:
        return _surplus_manager(facts)
    if facts.token_cluster != facts.known_record.cluster_id or facts.token_outdated:
        return MemberStep("publish_token", "publish the worker token")
    if outdated(facts):
        return MemberStep("publish", "publish this node's membership")
    reason = "; ".join([f"manager of swarm {facts.local.cluster_id}", *promotion_problems(facts)])
    return _step_for_others(facts) or MemberStep("done", reason)


def _step_for_others(facts: MemberFacts) -> MemberStep | None:
    """Return this manager's next step on behalf of other nodes, or None."""
    ready = waiting(facts)
    if ready:
        return MemberStep("promote", f"promote {', '.join(ready)}", ready)
    joining = _joining(facts)
    if joining:
        text = f"promote the managers that are joining: {', '.join(joining)}"
        return MemberStep("await_managers", "; ".join([text, *promotion_problems(facts)]), joining)
    return None


def promotion_problems(facts: MemberFacts) -> list[str]:
    """Return a message for each candidate that cannot be promoted, with the reason."""
    half = {node.id for node in facts.nodes if node.half_demoted}
    reasons = {
        name: facts.blocked.get(name)
        or facts.published[name].problem
        or ("its demotion was interrupted, so it must rejoin" if facts.published[name].node_id in half else "")
        for name in candidates(facts)
    }
    return [f"{name} is not promoted: {reason}" for name, reason in reasons.items() if reason]


def missed(facts: MemberFacts, expected: Container[str]) -> list[str]:
    """Return a message for each expected candidate that has not joined and has no run in progress."""
    entries = {name: facts.published.get(name, SwarmMembership()) for name in facts.managers if name in expected}
    missing = [name for name, entry in entries.items() if not entry.role_now and not entry.present]
    return [f"{name} is alive in Consul but has not joined: apply the state there" for name in missing]


def _surplus_manager(facts: MemberFacts) -> MemberStep:
    """Return the next step of a manager whose desired role is worker: promote its successors, then step down."""
    ready = waiting(facts)
    if ready:
        return MemberStep("promote", f"promote {', '.join(ready)}, before {facts.node} steps down", ready)
    problem = demotion_problem(facts.nodes, facts.local.node_id)
    is_last = all(node.role != MANAGER or node.id == facts.local.node_id for node in facts.nodes)
    awaited = _eligible_candidates(facts) if is_last else _joining(facts)
    unreached = _unreached_managers(facts) if problem else ()
    if unreached and not facts.successor_timed_out:
        text = f"waiting until {', '.join(unreached)} is a reachable manager, before {facts.node} steps down"
        return MemberStep("await_successor", text, unreached)
    if awaited and not facts.successor_timed_out:
        text = f"waiting to promote {', '.join(awaited)} before {facts.node} steps down"
        return MemberStep("await_successor", text, awaited)
    if problem:
        reasons = [
            f"cannot demote {facts.node} to worker as the site file requires: {problem}",
            *promotion_problems(facts),
        ]
        if awaited:
            reasons.append(f"to promote {', '.join(awaited)}, run `sudo salt '*' state.apply` on the master")
        return MemberStep("refuse", "; ".join(reasons))
    return MemberStep("demote", f"demote {facts.node} to worker")


def _unreached_managers(facts: MemberFacts) -> tuple[str, ...]:
    """Return the managers that are ready but not reachable in Raft, as they are just after a promotion."""
    return tuple(
        node.hostname
        for node in facts.nodes
        if node.role == MANAGER and node.ready and not node.reachable and node.hostname not in ("", facts.node)
    )


def _eligible_candidates(facts: MemberFacts) -> tuple[str, ...]:
    """Return the candidates that have published no problem. Their runs may start later than this one."""
    others = [name for name in facts.managers if name != facts.node]
    return tuple(name for name in others if not facts.published.get(name, SwarmMembership()).problem)


def _worker(facts: MemberFacts) -> MemberStep:
    if outdated(facts):
        return MemberStep("publish", "publish this node's membership")
    if facts.role == MANAGER and facts.problem:
        return MemberStep("refuse", f"cannot be promoted: {facts.problem}")
    if facts.role == MANAGER:
        others = ", ".join(name for name in facts.managers if name != facts.node)
        return MemberStep("await_promotion", f"waiting to be promoted by a manager ({others or 'none in the site'})")
    return MemberStep("done", f"worker of swarm {facts.local.cluster_id}")


def outdated(facts: MemberFacts) -> bool:
    """Return whether this node's published membership differs from its engine's state."""
    own = facts.own
    local = facts.local
    published = (own.node_id, own.cluster_id, own.address, own.role_now, own.problem)
    return published != (local.node_id, local.cluster_id, facts.address, local.role, facts.problem)


def candidates(facts: MemberFacts) -> tuple[str, ...]:
    """Return the candidates that have published themselves as workers of this swarm."""
    return tuple(
        name
        for name in facts.managers
        if name != facts.node
        and facts.published.get(name, SwarmMembership()).role_now == WORKER
        and facts.published[name].cluster_id == facts.local.cluster_id
    )


def waiting(facts: MemberFacts) -> tuple[str, ...]:
    """
    Return the candidates that can be promoted now.

    The node with the published NodeID must be a ready worker with the candidate's hostname and no known problem.
    """
    nodes = {node.id: node for node in facts.nodes}

    def is_promotable(name: str) -> bool:
        node = nodes.get(facts.published[name].node_id)
        entry = facts.published[name]
        if not node or node.hostname != name or entry.problem or name in facts.blocked:
            return False
        return node.ready and node.role == WORKER and not node.half_demoted

    return tuple(name for name in candidates(facts) if is_promotable(name))


def _joining(facts: MemberFacts) -> tuple[str, ...]:
    """Return the candidates that are expected or have a run in progress."""

    def is_joining(name: str) -> bool:
        entry = facts.published.get(name)
        if entry and entry.problem:
            return False
        if entry and entry.role_now == MANAGER and entry.cluster_id == facts.local.cluster_id:
            return False
        return name in facts.expected or bool(entry and entry.present)

    return tuple(name for name in facts.managers if name != facts.node and is_joining(name))


# -- in no swarm --------------------------------------------------------------------------------------------


def _outside(facts: MemberFacts) -> MemberStep:
    record = facts.record
    if renamed := repair_plan.other_hostname(facts):
        return MemberStep("refuse", renamed)
    if facts.has_address is False:
        return repair_plan.without_address(facts)
    if record is not None and record.state == READY:
        if facts.token_cluster != record.cluster_id:
            return MemberStep("wait_token", f"waiting for a manager to publish the token of swarm {record.cluster_id}")
        return _clock_wait(facts) or MemberStep("join", f"join swarm {record.cluster_id} as worker")
    if record is not None and record.state == INITIALIZING and record.by != facts.node:
        return _other_initializer(facts)
    if facts.role != MANAGER:
        return MemberStep("wait_bootstrap", f"waiting for bootstrap by {_bootstrapper(facts)}")
    if facts.holder and facts.holder != facts.node:
        return MemberStep("wait_bootstrap", f"waiting for bootstrap by {facts.holder}")
    if facts.listening:
        return MemberStep(
            "wait_bootstrap",
            f"{', '.join(facts.listening)} already runs a swarm manager, but Consul has no record of a swarm: "
            f"waiting for the state to be applied there",
        )
    return _clock_wait(facts) or MemberStep("bootstrap", "initialise the swarm, unless another node wins the election")


def _clock_wait(facts: MemberFacts) -> MemberStep | None:
    return MemberStep("await_clock", f"waiting until the clock is synchronised: {facts.clock}") if facts.clock else None


def _bootstrapper(facts: MemberFacts) -> str:
    return facts.holder or f"one of {', '.join(facts.managers)}"


def _other_initializer(facts: MemberFacts) -> MemberStep:
    by = facts.known_record.by
    if facts.holder == by != facts.node or (by in facts.published and facts.published[by].present):
        return MemberStep("wait_bootstrap", f"waiting for bootstrap by {by}")
    message = (
        f"{by} may have a swarm: it started to initialise one and did not finish; recover {by} and apply the "
        f"state there, or, if {by} is permanently lost, run swarm.bootstrap_takeover {by} on a manager"
    )
    if facts.alive is not None and by not in facts.alive:
        return MemberStep("refuse", message)
    return MemberStep("wait_initializer", message)


# -- the published membership --------------------------------------------------------------------------------


def membership_of(facts: MemberFacts) -> SwarmMembership:
    """
    Return the membership that this node should publish.

    Until the node has rejoined, it keeps its last NodeID. Without one the managers would assume that it has left, and
    remove its old entry together with the labels that the new entry should inherit.
    """
    local = facts.local
    own = facts.own
    node_id = local.node_id or own.node_id
    previous = tuple(former for former in own.previous if former != node_id)  # after an aborted leave
    if own.node_id and own.node_id != node_id:
        previous = (*previous, own.node_id)[-PREVIOUS:]
    return SwarmMembership(
        node_id=node_id,
        cluster_id=local.cluster_id,
        address=facts.address,
        role_now=local.role,
        previous=previous,
        present=own.present,
        problem=facts.problem,
    )
