"""One picture of the cluster out of what every node says. Pure: facts in, picture out."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from omega.core import quorum, rfc3339
from rpiomega.errors import NodeError
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.cluster import ClusterStatus, Member, Published, SwarmNode
from rpiomega.node.steps.services import Service
from rpiomega.site import Site


@dataclass
class Quorum:
    """Voters of one consensus: how many there are, how many answer, how many more may fail."""

    total: int = 0
    up: int = 0

    @property
    def needed(self) -> int:
        """Return how many must answer."""
        return quorum.majority(self.total)

    @property
    def holds(self) -> bool:
        """Return whether decisions can be made."""
        return quorum.has_quorum(self.up, self.total)

    @property
    def to_lose(self) -> int:
        """Return how many more may fail before the quorum is lost."""
        return quorum.failure_tolerance(self.up, self.total) if self.holds else 0


@dataclass(frozen=True)
class Entry(SwarmNode):
    """An entry of the swarm's node list. `name`: the site's node with this NodeID, if it is known.

    `hostname`: what its engine reports; `is_former`: it is an entry that the node had before.
    """

    hostname: str = ""
    is_former: bool = False


@dataclass
class Picture:
    """The cluster. `facts` and `backups`: what each node reported; `unreached`: why the other nodes did not answer."""

    site: Site
    facts: dict[str, ClusterStatus]
    unreached: dict[str, NodeError]
    backups: dict[str, BackupState] = field(default_factory=dict)
    cluster_id: str = ""
    cluster_ids: dict[str, list[str]] = field(default_factory=dict)
    swarm_leader: str = ""
    swarm: Quorum = field(default_factory=Quorum)
    swarm_nodes: list[Entry] = field(default_factory=list)
    consul_leader: str = ""
    consul: Quorum = field(default_factory=Quorum)
    members: dict[str, Member] = field(default_factory=dict)
    record: dict[str, Any] = field(default_factory=dict)
    published: dict[str, Published] = field(default_factory=dict)
    maintenance: dict[str, dict[str, str]] = field(default_factory=dict)  # name -> what Consul records
    other_site: bool = False  # whether the master has another site file than this command
    now: float = field(default_factory=time.time)  # seconds since 1970

    @property
    def asked_manager(self) -> bool:
        """Return whether a manager is among the nodes that were asked, even if it did not answer."""
        return any(node.name in self.facts or node.name in self.unreached for node in self.site.managers)

    @property
    def reporter(self) -> str:
        """Return the manager whose list of services counts: the leader if it answers; "" if none has any."""
        return next(
            (name for name in (self.swarm_leader, *self.facts) if self.facts.get(name, ClusterStatus()).deployed), ""
        )

    @property
    def services(self) -> dict[str, Service]:
        """Return the swarm's services by name."""
        return self.facts[self.reporter].deployed if self.reporter else {}

    def is_over(self, name: str) -> bool:
        """Return whether the end of a node's maintenance has passed."""
        end = self.maintenance.get(name, {}).get("until", "")
        try:
            return bool(end) and rfc3339.seconds(end) <= self.now
        except ValueError:
            return False

    @property
    def consul_stale(self) -> bool:
        """Return whether what Consul said may be out of date, because it has no leader."""
        return bool(self.members) and not self.consul_leader

    def unlisted(self, name: str) -> bool:
        """Return whether a node's engine is in the swarm as far as it knows, and the managers do not list it."""
        swarm = self.facts.get(name, ClusterStatus()).swarm
        here = swarm.state in ("active", "pending") and swarm.node_id
        same = not swarm.cluster_id or swarm.cluster_id == self.cluster_id
        return bool(here and same and self.swarm_nodes) and not any(
            node.id == swarm.node_id for node in self.swarm_nodes
        )


def compose(
    site: Site,
    facts: dict[str, ClusterStatus],
    unreached: dict[str, NodeError],
    backups: dict[str, BackupState] | None = None,
) -> Picture:
    """Return the picture.

    `unreached`: node -> what its answer failed with; `backups`: of the nodes that were asked for them.
    """
    picture = Picture(site, facts, unreached, backups or {})
    _swarm(picture)
    _consul(picture)
    return picture


def _swarm(picture: Picture) -> None:
    managers = {name: fact for name, fact in picture.facts.items() if fact.swarm.manager}
    for name, fact in managers.items():
        # Without a leader the engine does not say which swarm it manages.
        if fact.swarm.cluster_id:
            picture.cluster_ids.setdefault(fact.swarm.cluster_id, []).append(name)
    picture.record = next((fact.consul.record for fact in picture.facts.values() if fact.consul.record), {})
    recorded = picture.record.get("cluster_id") or ""
    most = max(picture.cluster_ids, key=lambda known: len(picture.cluster_ids[known]), default="")
    picture.cluster_id = recorded if recorded in picture.cluster_ids else most or recorded
    seen = [managers[name].nodes for name in picture.cluster_ids.get(picture.cluster_id, [])]
    said = (fact.consul.published for fact in picture.facts.values())
    picture.published = next((published for published in said if published), {})
    records = (fact.consul.maintenance for fact in picture.facts.values())
    picture.maintenance = next((record for record in records if record), {})
    picture.swarm_nodes = [_named(picture, node) for node in next((nodes for nodes in seen if nodes), [])]
    if picture.swarm_nodes:
        voters = [node for node in picture.swarm_nodes if node.manager]
        picture.swarm = Quorum(len(voters), sum(node.reachable for node in voters))
        picture.swarm_leader = next((node.name for node in voters if node.leader), "")
    elif not picture.asked_manager:
        return  # workers do not know
    elif recorded or any(fact.swarm.state not in ("", "inactive") for fact in picture.facts.values()):
        # Without a leader no manager lists the nodes: the site says how many there should be.
        up = sum(fact.swarm.cluster_id in ("", picture.cluster_id) for fact in managers.values())
        picture.swarm = Quorum(max(len(picture.site.managers), up), up)


def _named(picture: Picture, node: SwarmNode) -> Entry:
    hostname = "" if node.name == node.id else node.name
    names = [name for name, fact in picture.facts.items() if fact.swarm.node_id == node.id]
    names = names or [name for name, said in picture.published.items() if said.node_id == node.id]
    is_former = not names
    if is_former:
        names = [name for name, said in picture.published.items() if node.id in said.previous]
    if len(names) > 1:
        names = [name for name in names if name.casefold() == hostname.casefold()]
    known: dict[str, Any] = {"name": names[0], "is_former": is_former} if len(names) == 1 else {}
    # A new leader calls all nodes unknown until they report, and for some seconds a dead manager reachable.
    silent = node.state == "unknown" and known.get("name", node.name) in picture.unreached
    return Entry(**{**vars(node), "hostname": hostname, "reachable": node.reachable and not silent, **known})


def _consul(picture: Picture) -> None:
    said = {name: fact.consul for name, fact in picture.facts.items() if fact.consul.members}
    if not said:
        return
    leaders = Counter(consul.leader for consul in said.values() if consul.leader)
    address = leaders.most_common(1)[0][0] if leaders else ""
    # The node that sees most members alive has the best view.
    best = max(said.values(), key=lambda consul: sum(m.state == "alive" for m in consul.members.values()))
    picture.members = best.members
    names = {member.address: name for name, member in picture.members.items()}
    picture.consul_leader = names.get(address, address)
    servers = [name for name, member in picture.members.items() if member.server and member.state != "left"]
    voters = [names.get(peer, peer) for peer in best.peers] or servers
    up = sum(picture.members.get(name, Member()).state == "alive" for name in voters)
    picture.consul = Quorum(len(voters), up)
