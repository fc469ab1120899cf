"""The facts after each step of `swarm.member` has succeeded, as functions of (facts, step), for test=True."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from omega.cluster.swarm.api import MANAGER, WORKER, LocalNode, SwarmEntry
from omega.cluster.swarm.member.plan import membership_of
from omega.cluster.swarm.record import READY, SwarmMembership, SwarmRecord

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts, MemberStep

NEW = "(new)"


def bootstrapped(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node manages a new swarm."""
    record = SwarmRecord(READY, facts.node, 0, NEW)
    local = replace(facts.local, state="active", control=True, cluster_id=NEW, node_id=NEW)
    return replace(facts, record=record, local=local, token_cluster=NEW)


def others_bootstrapped(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """Another node has initialised the swarm."""
    cluster = facts.local.cluster_id or NEW
    return replace(facts, record=SwarmRecord(READY, "", 0, cluster), token_cluster=cluster, holder="", listening=())


def recorded(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node's swarm is recorded in Consul."""
    return replace(facts, record=SwarmRecord(READY, facts.node, 0, facts.local.cluster_id))


def token_published(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """Consul has the current worker token."""
    return replace(facts, token_cluster=facts.known_record.cluster_id, token_outdated=False)


def clock_trusted(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """The clock is synchronised."""
    return replace(facts, clock="")


def consul_has_leader(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """Consul has a leader again."""
    return replace(facts, stale=False)


def joined(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node is a worker of the cluster's swarm."""
    return replace(facts, local=replace(facts.local, state="active", cluster_id=cluster_of(facts), node_id=NEW))


def cluster_of(facts: MemberFacts) -> str:
    """Return the ClusterID of the cluster's swarm."""
    return (facts.record.cluster_id if facts.record else "") or NEW


def settled(facts: MemberFacts, step: MemberStep) -> MemberFacts:
    """The engine has finished starting or joining."""
    local = facts.local
    if not local.joined and local.state == "pending":
        return joined(facts, step)
    return replace(facts, local=replace(local, state="active", error="", control=local.certified == MANAGER))


def published(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """Consul has this node's current membership."""
    return replace(facts, published={**facts.published, facts.node: membership_of(facts)})


def promoted(facts: MemberFacts, step: MemberStep) -> MemberFacts:
    """The step's nodes are managers."""
    others = {name: replace(facts.published[name], role_now=MANAGER, present=False) for name in step.names}
    ids = {entry.node_id for entry in others.values()}
    nodes = [replace(node, role=MANAGER, reachable=True) if node.id in ids else node for node in facts.nodes]
    return replace(facts, published={**facts.published, **others}, nodes=tuple(nodes))


def managers_joined(facts: MemberFacts, step: MemberStep) -> MemberFacts:
    """The step's nodes have joined and are managers."""
    others = {name: SwarmMembership(role_now=MANAGER, cluster_id=facts.local.cluster_id) for name in step.names}
    return replace(facts, published={**facts.published, **others})


def successors_promoted(facts: MemberFacts, step: MemberStep) -> MemberFacts:
    """The step's nodes are reachable managers."""
    known = {
        name: replace(facts.published.get(name, SwarmMembership()), node_id=f"{NEW} {name}") for name in step.names
    }
    nodes = [
        SwarmEntry(entry.node_id, name, MANAGER, "active", "ready", reachable=True) for name, entry in known.items()
    ]
    others = [node for node in facts.nodes if node.hostname not in known]
    facts = replace(facts, published={**facts.published, **known}, nodes=(*others, *nodes))
    return managers_joined(promoted(facts, step), step)


def promoted_itself(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node is a manager."""
    return replace(facts, local=replace(facts.local, control=True))


def demoted(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node is a worker."""
    return replace(facts, local=replace(facts.local, control=False, certified=WORKER))


def abandoned(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """This node is in no swarm."""
    return replace(facts, local=LocalNode(hostname=facts.local.hostname))


def left(facts: MemberFacts, step: MemberStep) -> MemberFacts:
    """This node is in no swarm, and has published that."""
    return published(abandoned(facts, step), step)


def restarted(facts: MemberFacts, _step: MemberStep) -> MemberFacts:
    """The engine has restarted with the current time."""
    local = replace(facts.local, state="active", error="")
    if local.certified == MANAGER:
        local = replace(local, control=True)
    return replace(facts, local=local, restarted=True)
