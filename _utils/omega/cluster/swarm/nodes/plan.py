"""
Plan the reconciliation of the swarm's node list with the site file. No I/O.

`plan(facts)` returns the entries to update or remove and the findings to report. The caller executes the plan and plans
again until nothing is left to do.

An entry is identified by the NodeID that a node has published (omega.cluster.swarm.owner), not by its hostname.
"""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.board.site import nodes as site_nodes
from omega.cluster.swarm import maintenance, owner
from omega.cluster.swarm.api import MANAGER, WORKER, SwarmEntry, demotion_problem
from omega.cluster.swarm.nodes import labels as spec
from omega.cluster.swarm.tokens import Rotation, missing_nodes

if TYPE_CHECKING:
    from collections.abc import Iterable

    from omega.cluster.swarm.maintenance import Maintenance
    from omega.cluster.swarm.record import SwarmMembership

# Seconds after which an entry without a hostname counts as a failed join; `swarm.member` times out after 120.
JOIN_EXPIRY = 600


@dataclass(frozen=True)
class NodeListFacts:
    """All inputs of a plan. Create it with keyword arguments."""

    site: dict[str, Any]  # the pillar's `rpiomega`
    cluster_id: str  # ClusterID of the local engine's swarm
    nodes: tuple[SwarmEntry, ...]  # the swarm's node list
    now: datetime.datetime | None = None  # local time
    # From Consul.
    published: dict[str, SwarmMembership] = field(default_factory=dict)  # by name
    # {name: address} of the live nodes; queried only if `needs_alive_nodes`
    alive: dict[str, str] = field(default_factory=dict)
    unlisted: dict[str, str] = field(default_factory=dict)  # {name: NodeID} of nodes that are marked to rejoin
    rotation: Rotation = field(default_factory=Rotation)  # the membership at the last token rotation
    maintenance: dict[str, Maintenance] = field(default_factory=dict)  # by name
    tried: frozenset[str] = frozenset()  # nodes whose maintenance this run has already tried to end
    services_confined: bool = True  # no service would start on a new remote node without asking for it


@dataclass(frozen=True)
class NodeUpdate:
    """An update of one node's spec, with the reason."""

    node: SwarmEntry
    change: spec.Change
    why: str


@dataclass(frozen=True)
class NodeRemoval:
    """The removal of an obsolete entry, with the reason."""

    node: SwarmEntry
    why: str


@dataclass
class NodeListPlan:
    """The changes to make and the findings to report. `warnings` are the findings that need the owner's action."""

    updates: list[NodeUpdate] = field(default_factory=list)
    removals: list[NodeRemoval] = field(default_factory=list)
    forget: list[str] = field(default_factory=list)  # nodes whose key in Consul is obsolete
    # {name: NodeID} of nodes to mark in Consul, so that they rejoin
    mark: dict[str, str] = field(default_factory=dict)
    unmark: list[str] = field(default_factory=list)  # nodes whose mark is obsolete
    end_maintenance: list[str] = field(default_factory=list)  # nodes whose maintenance is due to end
    findings: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    awaited: tuple[str, ...] = ()  # events that are worth a short wait, such as a join in progress

    @property
    def has_changes(self) -> bool:
        """Whether the plan changes anything."""
        return bool(self.updates or self.removals or self.forget or self.mark or self.unmark or self.end_maintenance)

    def warn(self, line: str) -> None:
        """Add a finding that needs the owner's action."""
        self.findings.append(line)
        self.warnings.append(line)


def plan(facts: NodeListFacts) -> NodeListPlan:
    """Return the plan for these facts."""
    result = NodeListPlan()
    for node in facts.nodes:
        _evaluate(facts, node, result)
    leaving = {removal.node.id for removal in result.removals}
    staying = [node for node in facts.nodes if node.id not in leaving]
    for name, entry in facts.published.items():
        if name not in site_nodes.nodes(facts.site) and not _refers(facts, name, entry, staying):
            result.forget.append(name)
    _plan_rejoins(facts, result)
    _plan_maintenance(facts, result)
    # Wait for joining nodes only after a change, so that a node that can never join does not slow down every apply.
    if _membership_changed(facts):
        missing = missing_nodes(facts.site, facts.nodes, facts.published, facts.alive)
        result.awaited += tuple(f"{name} to join in its role" for name in missing)
    return result


def needs_alive_nodes(facts: NodeListFacts) -> bool:
    """Return whether the plan depends on which nodes are alive in Consul."""
    site = site_nodes.nodes(facts.site)
    all_known = all(
        _owner(facts, node) in site and not owner.impersonated(facts.published, node, site) for node in facts.nodes
    )
    return not all_known or _membership_changed(facts)


def has_suspect(facts: NodeListFacts) -> bool:
    """Return whether the plan would drain a known node because of its hostname."""
    return any(
        _owner(facts, node) and node.availability != spec.DRAIN and _is_impostor(facts, node) for node in facts.nodes
    )


def adds_member(planned: NodeListPlan) -> bool:
    """Return whether a plan gives an entry the label MEMBER."""
    new = [update for update in planned.updates if spec.MEMBER not in update.node.labels]
    return any(spec.MEMBER in update.change(spec.of(update.node))["Labels"] for update in new)


def _membership_changed(facts: NodeListFacts) -> bool:
    return Rotation.of(facts.cluster_id, facts.nodes) != facts.rotation


def member(facts: NodeListFacts, name: str) -> SwarmEntry | None:
    """Return the entry whose NodeID the node `name` has published, or None."""
    return next((node for node in facts.nodes if name and _owner(facts, node) == name), None)


def label(facts: NodeListFacts, node: SwarmEntry) -> str:
    """Return an entry's name for messages: the node's name, or else its hostname and NodeID."""
    return _owner(facts, node) or f"{owner.shown(node)} ({node.id})"


def _owner(facts: NodeListFacts, node: SwarmEntry) -> str:
    return owner.current(facts.published, node, site_nodes.nodes(facts.site))


def _refers(facts: NodeListFacts, name: str, entry: SwarmMembership, nodes: Iterable[SwarmEntry]) -> bool:
    """Return whether the Consul key of `name` is needed to identify one of these entries."""
    mine = [node for node in nodes if node.id in (entry.node_id, *entry.previous)]
    return any((_owner(facts, node) or _former_owner(facts, node) or name) == name for node in mine)


def _former_owner(facts: NodeListFacts, node: SwarmEntry) -> str:
    return owner.former(facts.published, node, site_nodes.nodes(facts.site))


# -- one node -----------------------------------------------------------------------------------------------


def _evaluate(facts: NodeListFacts, node: SwarmEntry, result: NodeListPlan) -> None:
    name = _owner(facts, node)
    before = _former_owner(facts, node)
    if _is_impostor(facts, node):
        _plan_impostor(facts, node, name, result)
    elif name:
        (_plan_known if name in site_nodes.nodes(facts.site) else _plan_surplus)(facts, node, name, result)
    elif before:
        _plan_former(facts, node, before, result)
    elif not node.hostname and not node.ready:
        _plan_unfinished_join(facts, node, result)
    elif _publishers(facts, node):
        names = " and ".join(_publishers(facts, node))
        result.warn(
            f"{owner.shown(node)} ({node.id}) is left unchanged: {names} have all published this NodeID, and none "
            f"matches its hostname: apply the states on {names} so that each publishes its own NodeID"
        )
    elif node.hostname in site_nodes.nodes(facts.site) and _seen_in_consul(facts, node):
        result.findings.append(f"{node.hostname} has joined and not published its NodeID yet: apply the states on it")
        if spec.MEMBER not in node.labels:
            _update(node, spec.hold(spec.PAUSE), "its NodeID is not published", result)
    else:
        _plan_unknown(node, node.hostname in site_nodes.nodes(facts.site), result)


def _is_impostor(facts: NodeListFacts, node: SwarmEntry) -> bool:
    """
    Return whether an entry has the hostname of a site's node, and belongs to another machine.

    Without such evidence the entry may be that node before it has published its NodeID, and is only paused.
    """
    victim = owner.impersonated(facts.published, node, site_nodes.nodes(facts.site))
    if not victim or _seen_in_consul(facts, node):
        return False
    return bool(owner.claimants(facts.published, node) or (node.state != "down" and member(facts, victim)))


def _plan_impostor(facts: NodeListFacts, node: SwarmEntry, name: str, result: NodeListPlan) -> None:
    """Drain an entry that meets another node's constraints on node.hostname, and would get its tasks and secrets."""
    line = f"{name or 'an unknown machine'} ({node.id}, {node.address or 'no address'}) is drained"
    hint = f"to remove it: {_removal_hint(node)}"
    if name:
        hint = f"unless {name} is compromised, run `sudo hostnamectl set-hostname {name}` there, then apply again"
    result.warn(f"{line}, because it has the hostname of {node.hostname}; {hint}")
    _update(node, spec.hold(spec.DRAIN), f"it has the hostname of {node.hostname}", result)


def _publishers(facts: NodeListFacts, node: SwarmEntry) -> list[str]:
    return [name for name, entry in facts.published.items() if entry.node_id == node.id]


def _seen_in_consul(facts: NodeListFacts, node: SwarmEntry) -> bool:
    """
    Return whether Consul lists the site's node with this hostname at this entry's address.

    The agent there authenticates with that node's token. This keeps a node from being reported between its join and the
    publication of its NodeID.
    """
    return node.ready and facts.alive.get(node.hostname) == node.address != ""


def _plan_known(facts: NodeListFacts, node: SwarmEntry, name: str, result: NodeListPlan) -> None:
    former = _former_entries(facts, node, name)
    change = spec.from_site(facts.site, name, former)
    if name in site_nodes.remote(facts.site):
        change = spec.admit_remote(change, facts.services_confined)
    if node.hostname and not owner.same_host(name, node.hostname):
        result.warn(
            f"{name} has the hostname {node.hostname}: it is recognised by its NodeID, but constraints on "
            f"node.hostname do not match it; run `sudo hostnamectl set-hostname {name}` on that board (the swarm "
            "notices within a minute)"
        )
    why = "set in the site file"
    if former:
        why = f"inherited from its old entry {former[0].id}"
    elif spec.HELD in node.labels:
        why = "the node is in the site file"
    record = facts.maintenance.get(name)
    if record is not None and record.node_id == node.id:
        change = spec.in_maintenance(change)
    _update(node, change, why, result)


def _plan_maintenance(facts: NodeListFacts, result: NodeListPlan) -> None:
    """Plan the end of each maintenance that is due, and report the others."""
    for name, record in facts.maintenance.items():
        node = member(facts, name)
        gone = node is None and name not in site_nodes.nodes(facts.site)
        if name not in facts.tried and (gone or maintenance.is_due(record, node, facts.now or maintenance.now())):
            result.end_maintenance.append(name)
        else:
            result.findings.append(f"{name} is {record.text()}")


def _former_entries(facts: NodeListFacts, node: SwarmEntry, name: str) -> list[SwarmEntry]:
    """Return the former entries of the node `name`, whose current entry is `node`."""
    return [old for old in facts.nodes if node.ready and old.state == "down" and _former_owner(facts, old) == name]


def _update(node: SwarmEntry, change: spec.Change, why: str, result: NodeListPlan) -> None:
    if change(spec.of(node)) != spec.of(node):
        result.updates.append(NodeUpdate(node, change, why))


def _plan_surplus(facts: NodeListFacts, node: SwarmEntry, name: str, result: NodeListPlan) -> None:
    line = f"{name} is not in the site file any more: `rpiomega remove {name}` takes it out of the cluster"
    result.warn(f"{line}; until then it is drained" if node.ready else f"{line}; it is down")
    _update(node, spec.hold(spec.DRAIN), "not in the site file any more", result)


def _plan_unknown(node: SwarmEntry, in_site: bool, result: NodeListPlan) -> None:
    line = f"{owner.shown(node)} ({node.id}, {node.address or 'no address'}, {node.state}) is in the swarm, but "
    if in_site:
        line += f"the site's {node.hostname} has not published this NodeID: it gets no new tasks until it does"
        line += f"; if it is not that board, or an old entry of it: {_removal_hint(node)}"
    else:
        line += "no node of the site has published its NodeID: it gets no new tasks; to keep it, add it to the site "
        line += f"file and bootstrap it; to remove it: {_removal_hint(node)}"
    result.warn(line)
    _update(node, spec.hold(spec.PAUSE), "unknown to the site", result)


def _removal_hint(node: SwarmEntry) -> str:
    # The engine neither removes a manager nor lets it leave.
    demoted = f"docker node demote {node.id} && " if node.role == MANAGER else ""
    if node.state == "down":
        return f"`{demoted}docker node rm {node.id}` on a manager"
    return (
        f"`{demoted}docker node update --availability drain {node.id}` on a manager to move its tasks away, "
        f"`docker swarm leave` on that machine or switch it off, then `docker node rm {node.id}`"
    )


def _plan_unfinished_join(facts: NodeListFacts, node: SwarmEntry, result: NodeListPlan) -> None:
    """
    Plan the removal of an entry without a hostname once its join must have failed.

    A manager creates the entry when a node requests its certificate, before that node's engine reports a hostname
    (swarmkit ca/server.go). The entry has no tasks, so it need not be paused.
    """
    age = (facts.now - node.created).total_seconds() if facts.now and node.created else 0
    if age < JOIN_EXPIRY:
        result.findings.append(
            f"a node is still joining (entry {node.id}, no hostname yet); if the join does not finish, the entry is "
            f"removed {JOIN_EXPIRY // 60} minutes after it began"
        )
        return
    result.removals.append(NodeRemoval(node, f"its join has not finished in {age / 60:.0f} minutes"))


def _plan_rejoins(facts: NodeListFacts, result: NodeListPlan) -> None:
    """Mark the nodes that must rejoin, because their published membership contradicts the node list."""
    listed = {node.id: node for node in facts.nodes}
    marked = {}
    for name, entry in facts.published.items():
        here = entry.node_id and entry.role_now and entry.cluster_id == facts.cluster_id
        if not here or name not in site_nodes.nodes(facts.site):
            continue
        node = listed.get(entry.node_id)
        if node is None:
            why = f"{name} gets no tasks: its entry {entry.node_id} was removed from the node list"
        elif entry.role_now == WORKER and node.half_demoted:
            why = f"{name} cannot be promoted: its demotion was interrupted"
        else:
            continue
        marked[name] = entry.node_id
        result.warn(f"{why}; run `sudo salt {name} state.apply` on the master to let it rejoin")
    result.mark = {name: node_id for name, node_id in marked.items() if facts.unlisted.get(name) != node_id}
    result.unmark = [name for name in facts.unlisted if name not in marked]


def _plan_former(facts: NodeListFacts, node: SwarmEntry, name: str, result: NodeListPlan) -> None:
    entry = facts.published[name]
    replacement = member(facts, name)
    if node.state != "down":
        if replacement is not None:
            result.awaited += (f"the old entry {node.id} of {name} to be seen as down",)
            result.warn(
                f"{name} has a second entry {node.id} in the state {node.state}, which is not removed; if this "
                f"persists, another board is running from an old copy of the card of {name}: switch it off"
            )
        return
    if replacement is not None and not replacement.ready:
        result.findings.append(f"the old entry {node.id} of {name} stays until {name} is back")
        return
    if replacement is None and entry.node_id:
        return
    refused = demotion_problem(facts.nodes, node.id) if node.role == MANAGER else ""
    if refused:
        result.warn(f"cannot remove the old manager entry {node.id} of {name}: {refused}")
        return
    why = f"{name} is now {replacement.id}" if replacement else f"{name} has left"
    result.removals.append(NodeRemoval(node, why))
