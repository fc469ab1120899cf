"""
What the managers do for the whole swarm: pure decisions, no calls.

`plan(facts)` returns which entries of the swarm's node list are changed or removed, whether the join tokens are due for
rotation, and what a person should know. The run carries it out and plans again, until the plan is empty.

An entry is known by the NodeID that a node of the site has published (omega.swarm.owner), not by its hostname.
"""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from omega.site import nodes as site_nodes
from omega.swarm import maintenance, owner
from omega.swarm.api import MANAGER, WORKER, Node, demotion_problem
from omega.swarm.nodes import labels as spec

if TYPE_CHECKING:
    from collections.abc import Iterable

    from omega.swarm.maintenance import Maintenance
    from omega.swarm.record import Published

# Seconds after which a join that left an entry without a hostname has ended: `swarm.member` gives up after 120.
JOIN_ENDS = 600


@dataclass(frozen=True)
class Rotation:
    """NodeIDs of all nodes, and of the managers, at the last rotation of the join tokens."""

    cluster_id: str = ""
    nodes: frozenset[str] = frozenset()
    managers: frozenset[str] = frozenset()

    def value(self) -> dict[str, Any]:
        """The JSON value to write."""
        return {"cluster_id": self.cluster_id, "nodes": sorted(self.nodes), "managers": sorted(self.managers)}


@dataclass(frozen=True)
class Facts:
    """Everything a plan is made from. Made by keywords only."""

    site: dict[str, Any]  # the pillar's `rpiomega`
    cluster_id: str  # the engine's swarm
    nodes: tuple[Node, ...]  # the swarm's node list
    now: datetime.datetime | None = None  # this node's clock
    # What Consul contains.
    published: dict[str, Published] = field(default_factory=dict)  # by name
    # {name: address} of the nodes that it sees alive, where they are needed
    alive: dict[str, str] = field(default_factory=dict)
    unlisted: dict[str, str] = field(default_factory=dict)  # {name: NodeID} marked there: they have to join again
    rotation: Rotation = field(default_factory=Rotation)  # the last one
    token_known: bool = True  # it contains the present worker token
    maintenance: dict[str, Maintenance] = field(default_factory=dict)  # by name
    tried: frozenset[str] = frozenset()  # names of those whose maintenance this run has tried to end


@dataclass(frozen=True)
class Update:
    """`change` (a decoded spec -> the new one) is applied to one node; `why` is one clause."""

    node: Node
    change: spec.Change
    why: str


@dataclass(frozen=True)
class Removal:
    """The entry of a node that has left or was re-created; `why` is one clause."""

    node: Node
    why: str


@dataclass
class Plan:
    """findings: one line each, for the reader; warnings: those of them that a person has to act on."""

    updates: list[Update] = field(default_factory=list)
    removals: list[Removal] = field(default_factory=list)
    forget: list[str] = field(default_factory=list)  # names whose key in Consul is no longer needed
    # {name: NodeID} that the swarm's node list lacks; the node reads it
    mark: dict[str, str] = field(default_factory=dict)
    unmark: list[str] = field(default_factory=list)  # names whose mark does not apply any more
    back: list[str] = field(default_factory=list)  # names of nodes whose maintenance is over
    findings: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    rotate: tuple[str, ...] = ()  # roles whose tokens are due
    early: str = ""  # the finding if they are rotated before every node has joined
    republish: bool = False  # Consul contains another worker token than the swarm
    awaited: tuple[str, ...] = ()  # what a run that has time may wait for, one clause each

    @property
    def acts(self) -> bool:
        """Whether there is anything to write."""
        changed = self.updates or self.removals or self.forget or self.mark or self.unmark or self.back
        return bool(changed or self.rotate or self.republish)

    def warn(self, line: str) -> None:
        """Add a finding that a person has to act on."""
        self.findings.append(line)
        self.warnings.append(line)


def plan(facts: Facts, waits: bool = False) -> Plan:
    """
    Return the Plan for these facts.

    :param waits: the join tokens are rotated only once the nodes that are joining right now have joined, so that a wave
        of joins needs one rotation
    """
    found = Plan()
    for node in facts.nodes:
        _judge(facts, node, found)
    leaving = {removal.node.id for removal in found.removals}
    staying = [node for node in facts.nodes if node.id not in leaving]
    for name, entry in facts.published.items():
        if name not in site_nodes.nodes(facts.site) and not _refers(facts, name, entry, staying):
            found.forget.append(name)
    _lost(facts, found)
    _maintained(facts, found)
    _tokens(facts, found, waits)
    return found


def asks_who_is_alive(facts: Facts) -> bool:
    """Return whether the plan for these facts depends on which nodes Consul sees alive."""
    in_order = all(_owner(facts, node) in site_nodes.nodes(facts.site) for node in facts.nodes)
    return not in_order or bool(due(facts, Plan()))


def with_alive(facts: Facts, alive: dict[str, str]) -> Facts:
    """Return the facts with the answer of Consul."""
    return replace(facts, alive=alive)


def member(facts: Facts, name: str) -> Node | None:
    """Return the swarm's Node that the site's or a former node `name` has published, None if there is none."""
    return next((node for node in facts.nodes if name and _owner(facts, node) == name), None)


def label(facts: Facts, node: Node) -> str:
    """Return how an entry is named to the reader: as the node it is, else by its hostname and NodeID."""
    return _owner(facts, node) or f"{owner.shown(node)} ({node.id})"


def _owner(facts: Facts, node: Node) -> str:
    return owner.current(facts.published, node, site_nodes.nodes(facts.site))


def _refers(facts: Facts, name: str, entry: Published, nodes: Iterable[Node]) -> bool:
    """Return whether the key of `name` is needed to tell to which node one of these entries belongs."""
    mine = [node for node in nodes if node.id in (entry.node_id, *entry.previous)]
    return any((_owner(facts, node) or _former_owner(facts, node) or name) == name for node in mine)


def _former_owner(facts: Facts, node: Node) -> str:
    return owner.former(facts.published, node, site_nodes.nodes(facts.site))


# -- one node -----------------------------------------------------------------------------------------------


def _judge(facts: Facts, node: Node, found: Plan) -> None:
    name, before = _owner(facts, node), _former_owner(facts, node)
    if name:
        (_known if name in site_nodes.nodes(facts.site) else _surplus)(facts, node, name, found)
    elif before:
        _former(facts, node, before, found)
    elif not node.hostname and not node.ready:
        _unfinished_join(facts, node, found)
    elif _publishers(facts, node):
        names = " and ".join(_publishers(facts, node))
        found.warn(
            f"{owner.shown(node)} ({node.id}) is left as it is: {names} have published this NodeID, and its hostname "
            f"is none of these names: apply the states on {names}, each then publishes its own"
        )
    elif node.hostname in site_nodes.nodes(facts.site) and _seen_in_consul(facts, node):
        found.findings.append(f"{node.hostname} has joined and not published its NodeID yet: apply the states on it")
    else:
        _unknown(node, node.hostname in site_nodes.nodes(facts.site), found)


def _publishers(facts: Facts, node: Node) -> list[str]:
    return [name for name, entry in facts.published.items() if entry.node_id == node.id]


def _seen_in_consul(facts: Facts, node: Node) -> bool:
    """
    Whether Consul shows that the machine at this node's address is the site's node of that name: its agent there has
    that node's own token. So a node is not held back between its join and its publication.
    """
    return node.ready and facts.alive.get(node.hostname) == node.address != ""


def _known(facts: Facts, node: Node, name: str, found: Plan) -> None:
    former = _formers(facts, node, name)
    change = spec.settings(facts.site, name, former)
    if node.hostname and not owner.same_host(name, node.hostname):
        found.warn(
            f"{name} calls itself {node.hostname}: it counts as {name}, whose NodeID it has, but placement by "
            f"node.hostname does not find it; on that board: `sudo hostnamectl set-hostname {name}` (the swarm sees it "
            "within a minute)"
        )
    why = "as the site file says"
    if former:
        why = f"with what its old entry {former[0].id} had"
    elif spec.HELD in node.labels:
        why = "it is a known node of the site"
    record = facts.maintenance.get(name)
    if record is not None and record.node_id == node.id:
        change = spec.in_maintenance(change)
    _update(node, change, why, found)


def _maintained(facts: Facts, found: Plan) -> None:
    """Report the nodes in maintenance; plan the end of each maintenance that is over."""
    for name, record in facts.maintenance.items():
        node = member(facts, name)
        gone = node is None and name not in site_nodes.nodes(facts.site)
        if name not in facts.tried and (gone or maintenance.due(record, node, facts.now or maintenance.now())):
            found.back.append(name)
        else:
            found.findings.append(f"{name} is {record.text()}")


def _formers(facts: Facts, node: Node, name: str) -> list[Node]:
    """Return the entries that the node `name` had before its present one, `node`."""
    return [old for old in facts.nodes if node.ready and old.state == "down" and _former_owner(facts, old) == name]


def _update(node: Node, change: spec.Change, why: str, found: Plan) -> None:
    if change(spec.of(node)) != spec.of(node):
        found.updates.append(Update(node, change, why))


def _surplus(facts: Facts, node: Node, name: str, found: Plan) -> None:
    line = f"{name} is not in the site file any more: `rpiomega remove {name}` takes it out of the cluster"
    found.warn(f"{line}; until then it is drained" if node.ready else f"{line}; it is down")
    _update(node, spec.holding(spec.DRAIN), "not in the site file any more", found)


def _unknown(node: Node, in_site: bool, found: Plan) -> None:
    line = f"{owner.shown(node)} ({node.id}, {node.address or 'no address'}, {node.state}) is in the swarm, but "
    if in_site:
        line += f"the site's {node.hostname} has not published this NodeID: it gets no new tasks until it does"
        line += f"; if it is not that board, or an old entry of it: {_eviction(node)}"
    else:
        line += "no node of the site has published its NodeID: it gets no new tasks; to keep it, add it to the site "
        line += f"file and bootstrap it; to remove it: {_eviction(node)}"
    found.warn(line)
    _update(node, spec.holding(spec.PAUSE), "unknown to the site", found)


def _eviction(node: Node) -> str:
    # The engine removes no manager, and lets none leave.
    demoted = f"docker node demote {node.id} && " if node.role == MANAGER else ""
    if node.state == "down":
        return f"`{demoted}docker node rm {node.id}` on a manager"
    return (
        f"`{demoted}docker node update --availability drain {node.id}` on a manager (what runs there moves away), "
        f"`docker swarm leave` on that machine or switch it off, then `docker node rm {node.id}`"
    )


def _unfinished_join(facts: Facts, node: Node, found: Plan) -> None:
    """
    Plan for an entry without a hostname: remove it once its join must have ended. A manager adds the entry when a node
    asks for its certificate, before that node's engine reports (swarmkit ca/server.go). It has no tasks, so it is not
    paused.
    """
    age = (facts.now - node.created).total_seconds() if facts.now and node.created else 0
    if age < JOIN_ENDS:
        found.findings.append(
            f"a node is still joining (entry {node.id}, no hostname yet); if the join does not end, the entry is "
            f"removed {JOIN_ENDS // 60} minutes after it began"
        )
        return
    found.removals.append(Removal(node, f"its join has not ended in {age / 60:.0f} minutes, no engine reports as it"))


def _lost(facts: Facts, found: Plan) -> None:
    """Mark nodes that have to join again: in this swarm as their engines say, but not as its node list does."""
    listed, marked = {node.id: node for node in facts.nodes}, {}
    for name, entry in facts.published.items():
        here = entry.node_id and entry.role_now and entry.cluster_id == facts.cluster_id
        if not here or name not in site_nodes.nodes(facts.site):
            continue
        node = listed.get(entry.node_id)
        if node is None:
            why = f"{name} is in the swarm as its own engine says, but the node list has no entry {entry.node_id} "
            why += "(somebody removed it): it gets no tasks"
        elif entry.role_now == WORKER and node.half_demoted:
            why = f"{name} is not promoted: its demotion broke off"
        else:
            continue
        marked[name] = entry.node_id
        found.warn(f"{why}; on the master: `sudo salt {name} state.apply`, it leaves and joins again")
    found.mark = {name: node_id for name, node_id in marked.items() if facts.unlisted.get(name) != node_id}
    found.unmark = [name for name in facts.unlisted if name not in marked]


def _former(facts: Facts, node: Node, name: str, found: Plan) -> None:
    entry, replacement = facts.published[name], member(facts, name)
    if node.state != "down":
        if replacement is not None:
            found.awaited += (f"the old entry {node.id} of {name} to be seen as down",)
            found.warn(
                f"{name} has a second entry {node.id}, which the swarm sees as {node.state}: it is not removed; if it "
                f"stays, another board runs with an older copy of the card of {name}: take that off"
            )
        return
    if replacement is not None and not replacement.ready:
        found.findings.append(f"the old entry {node.id} of {name} stays until {name} is back")
        return
    if replacement is None and entry.node_id:
        return
    refused = demotion_problem(facts.nodes, node.id) if node.role == MANAGER else ""
    if refused:
        found.warn(f"the old entry {node.id} of {name} stays, it counts as a manager: {refused}")
        return
    why = f"{name} is now {replacement.id}" if replacement else f"{name} has left"
    found.removals.append(Removal(node, why))


def _role(site: dict[str, Any], name: str) -> str:
    return MANAGER if MANAGER in site_nodes.roles(site, name) else WORKER


# -- tokens -------------------------------------------------------------------------------------------------


def after(facts: Facts, found: Plan) -> Rotation:
    """Return the Rotation that the swarm would have if its tokens were rotated after this plan."""
    removed = {removal.node.id for removal in found.removals}
    # An entry without a hostname is no member yet, and would change the set when it becomes one.
    nodes = [node for node in facts.nodes if node.id not in removed and (node.hostname or node.ready)]
    managers = frozenset(node.id for node in nodes if node.role == MANAGER)
    return Rotation(facts.cluster_id, frozenset(node.id for node in nodes), managers)


def missing(facts: Facts) -> tuple[str, ...]:
    """Return the names of the site's nodes that Consul sees alive and that are not in the swarm as they should be."""
    found = []
    for name in site_nodes.nodes(facts.site):
        role, node = _role(facts.site, name), member(facts, name)
        if name in facts.alive and (node is None or not node.ready or (role == MANAGER and node.role != MANAGER)):
            found.append(name)
    return tuple(found)


def due(facts: Facts, found: Plan) -> tuple[str, ...]:
    """Return the roles whose tokens were last rotated before a node joined, left, or was promoted or demoted."""
    now, last = after(facts, found), facts.rotation
    other = last.cluster_id != facts.cluster_id
    roles = (WORKER,) if other or now.nodes != last.nodes else ()
    return roles + ((MANAGER,) if other or now.managers != last.managers else ())


def _tokens(facts: Facts, found: Plan, waits: bool) -> None:
    roles = due(facts, found)
    names = missing(facts) if roles else ()
    if names and waits:
        found.awaited += tuple(f"{name} to be in the swarm as the site says" for name in names)
        roles = ()
    elif names:
        # A node that cannot join must not keep a leaked token alive; one that is joining reads the token at each try.
        found.early = (
            f"{', '.join(names)}: alive in Consul, but not in the swarm as the site says; the join tokens are "
            "rotated all the same: apply the states there"
        )
    found.rotate = roles
    found.republish = not facts.token_known and WORKER not in roles


def read_rotation(data: dict[str, Any] | None) -> Rotation:
    """Return the Rotation of its JSON value."""
    data = data or {}
    nodes, managers = (frozenset(data.get(key) or ()) for key in ("nodes", "managers"))
    return Rotation(data.get("cluster_id") or "", nodes, managers)
