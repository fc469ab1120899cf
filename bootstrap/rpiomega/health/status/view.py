"""What `rpiomega status` and the dashboard ask the nodes, and how the answers become one view. Pure functions.

A worker is believed only about itself. What it reports about the cluster is used only if no other node can report it.
"""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from omega.apps.model.state import AppState
from omega.backup.status import BackupState
from omega.cluster.services.service_states import Service
from omega.health.facts.consul import ConsulMember, ConsulStatus, Published
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.swarm import SwarmNode
from omega.system import quorum, rfc3339
from omega.system.errors import ClassifiedFailure
from omega.system.service_data import Data
from rpiomega.errors import NodeError, Refused, is_busy, is_silent

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite
    from rpiomega.remote.cloud.driver import CloudError, Instance


@dataclass
class Quorum:
    """The voters of a Raft cluster: how many there are, and how many are up."""

    total: int = 0
    up: int = 0

    @property
    def needed(self) -> int:
        """Return the number of voters that must be up."""
        return quorum.majority(self.total)

    @property
    def is_met(self) -> bool:
        """Return whether enough voters are up to elect a leader."""
        return quorum.has_quorum(self.up, self.total)

    @property
    def failure_tolerance(self) -> int:
        """Return how many more voters may fail before the quorum is lost."""
        return quorum.failure_tolerance(self.up, self.total) if self.is_met else 0


@dataclass(frozen=True)
class NodeEntry(SwarmNode):
    """An entry of the swarm's node list.

    :param name: the site's name for the node with this NodeID, if that is known; otherwise its hostname
    :param hostname: the hostname that its engine reports
    :param is_former: whether the node has since rejoined with another NodeID
    """

    hostname: str = ""
    is_former: bool = False


@dataclass
class ClusterView:
    """The state of the cluster. `facts` are by reachable node; `unreachable` has the others' errors."""

    site: AnySite
    facts: dict[str, NodeFacts]
    unreachable: dict[str, NodeError]
    managers: dict[str, NodeFacts] = field(default_factory=dict)  # those that are believed about the swarm
    cluster_id: str = ""
    cluster_ids: dict[str, list[str]] = field(default_factory=dict)  # swarm ID -> its managers
    swarm_leader: str = ""
    swarm: Quorum = field(default_factory=Quorum)
    swarm_nodes: list[NodeEntry] = field(default_factory=list)
    consul_leader: str = ""
    consul: Quorum = field(default_factory=Quorum)
    members: dict[str, ConsulMember] = field(default_factory=dict)  # Consul's agents
    record: dict[str, Any] = field(default_factory=dict)  # the swarm's record in Consul
    published: dict[str, Published] = field(default_factory=dict)  # node -> its NodeIDs in Consul
    maintenance: dict[str, dict[str, str]] = field(default_factory=dict)  # node -> its record in Consul
    instances: dict[str, Instance] = field(default_factory=dict)  # by cloud node
    provider_errors: dict[str, CloudError] = field(default_factory=dict)  # provider -> why it could not be queried
    tunnel_failures: dict[str, list[str]] = field(default_factory=dict)  # remote node -> addresses that it cannot reach
    site_file_differs: bool = False  # between the master and the workstation
    kit_files: list[str] = field(default_factory=list)  # the recovery kits in the workstation's site folder
    own_formula: str = ""  # the digest of the workstation's formula
    now: float = field(default_factory=time.time)  # seconds since 1970

    @property
    def backups(self) -> dict[str, BackupState]:
        """Return the backup state of each reachable node that should have backups."""
        return {name: facts.backup for name, facts in self.facts.items() if facts.backup}

    @property
    def master(self) -> NodeFacts:
        """Return the master's facts; empty ones if it has not reported."""
        return self.facts.get(self.site.master.name, NodeFacts())

    @property
    def busy(self) -> list[str]:
        """Return those of `unreachable` that are up, but were too busy to report."""
        return [name for name, error in self.unreachable.items() if is_busy(error)]

    @property
    def switched_off(self) -> list[str]:
        """Return those of `unreachable` that do not answer at all, unlike a node that refuses the login."""
        return [name for name, error in self.unreachable.items() if is_silent(error)]

    @property
    def managers_known(self) -> bool:
        """Return whether a manager has responded, or else all managers that were queried seem to be offline."""
        names = [node.name for node in self.site.managers]
        unreachable = [name for name in names if name in self.unreachable]
        if any(name in self.facts for name in names):
            return True
        return bool(unreachable) and not any(self.seen_alive(name) for name in unreachable)

    def is_member(self, name: str) -> bool:
        """Return whether Consul or the swarm lists a node."""
        return name in self.members or any(node.name == name for node in self.swarm_nodes)

    def seen_alive(self, name: str) -> bool:
        """Return whether Consul or the swarm is in contact with a node, whatever its SSH connection did."""
        ready = any(node.name == name and node.state == "ready" for node in self.swarm_nodes)
        return ready or self.members.get(name, ConsulMember()).state == "alive"

    def may_be_lost(self, name: str) -> bool:
        """Return whether neither SSH nor the other nodes show that a node's board is running."""
        error = self.unreachable.get(name)
        # A rewritten card has a new host key.
        silent = isinstance(error, ClassifiedFailure) and error.kind in ("unreachable", "silent", "host key")
        return silent and not self.seen_alive(name)

    @property
    def reporting_manager(self) -> str:
        """Return the manager whose list of services is used, preferably the leader; "" if no manager lists any."""
        candidates = [name for name in (self.swarm_leader, *self.managers) if name in self.managers]
        return next((name for name in candidates if self.managers[name].deployed), "")

    @property
    def services(self) -> dict[str, Service]:
        """Return the swarm's services by name."""
        return self.facts[self.reporting_manager].deployed if self.reporting_manager else {}

    @property
    def last_known(self) -> dict[str, list[str]]:
        """Return the URLs of each app and stack as the managers remember them, while none can list the services."""
        if self.reporting_manager:
            return {}
        return {name: urls for facts in self.managers.values() for name, urls in facts.last_known.items()}

    def nodes_of(self, service: Service) -> list[NodeEntry]:
        """Return the nodes that run a task of a service."""
        return [node for node in self.swarm_nodes if node.id in service.nodes]

    def holder_of(self, data: Data) -> NodeEntry | None:
        """Return the node that has the label of `data`. A node that rejoined has two entries; the ready one wins."""
        holders = [node for node in self.swarm_nodes if data.label in node.data]
        return max(holders, key=lambda node: node.state == "ready", default=None)

    def app_on(self, node: str, name: str) -> AppState:
        """Return what a node reports of an app; an empty state if it reports nothing."""
        return self.facts.get(node, NodeFacts()).apps.get(name, AppState())

    @property
    def offline_manager(self) -> str:
        """Return the first voter of the swarm or of Consul that is unreachable, or ""."""
        voters = [node.name for node in (*self.site.managers, self.site.master)]
        return next((name for name in voters if name in self.unreachable), "")

    def running_tasks(self, service: Service) -> int:
        """Return the number of a service's running tasks.

        The swarm notices an offline node a few seconds later than SSH does, and counts its tasks until then.
        """
        offline = [node for node in self.nodes_of(service) if node.name in self.unreachable and node.state != "ready"]
        return service.running - len(offline)

    def maintenance_expired(self, name: str) -> bool:
        """Return whether the planned end of a node's maintenance has passed."""
        end = self.maintenance.get(name, {}).get("until", "")
        try:
            return bool(end) and rfc3339.seconds(end) <= self.now
        except ValueError:
            return False

    @property
    def consul_stale(self) -> bool:
        """Return whether Consul's data may be out of date, because Consul has no leader."""
        return bool(self.members) and not self.consul_leader

    def is_unlisted(self, name: str) -> bool:
        """Return whether a node considers itself a member of the swarm, but the managers do not list it."""
        swarm = self.facts.get(name, NodeFacts()).swarm
        joined = swarm.state in ("active", "pending") and swarm.node_id
        same_swarm = not swarm.cluster_id or swarm.cluster_id == self.cluster_id
        return bool(joined and same_swarm and self.swarm_nodes) and not any(
            node.id == swarm.node_id for node in self.swarm_nodes
        )

    def swarm_role(self, name: str) -> str:
        """Return a node's role in the swarm, or its state if it has none."""
        if name not in self.site.nodes:
            return "no instance"
        if name in self.busy:
            return "busy"
        if name not in self.facts:
            states = (node.state for node in self.swarm_nodes if node.name == name and not node.is_former)
            return next(states, "unknown")
        swarm = self.facts[name].swarm
        if swarm.state != "active":
            return swarm.state or "no engine"
        if self.is_unlisted(name):
            return "not in the node list"
        role = "manager" if swarm.manager else "worker"
        return f"{role}, leader" if name == self.swarm_leader else role

    def was_left_out(self, name: str) -> bool:
        """Return whether a node `is_unlisted`, and Consul has never known it either, as after `rebuild --without`."""
        return self.is_unlisted(name) and bool(self.published) and name not in self.published


def request(site: AnySite, name: str) -> FactsRequest:
    """Return the request for the facts of a node that a cluster view needs."""
    sections = ["swarm", "consul", "apps", "system", "storage", "damage"]
    if name == site.master.name:
        sections.append("master")
    is_monitoring = name in (site.monitoring_node, site.monitoring_deputy)
    return FactsRequest(
        sections,
        ingress=site.ingress.address,
        domain=site.ingress.domain,
        has_backups=site.backup.enabled and name in site.backed_up,
        has_prometheus=name == site.history_node,
        has_alertmanager=is_monitoring and bool(site.monitoring.receivers),
    )


def refuse_busy(name: str, facts: NodeFacts) -> None:
    """Raise Refused (``busy``) if a node's facts are incomplete because it is overloaded."""
    if facts.busy:
        hint = f"try again in a few minutes; if the node stays busy, see `rpiomega top {name}`"
        raise Refused("busy", f"the node is up, but so busy that {facts.busy} has not responded", hint)


def compose(site: AnySite, facts: dict[str, NodeFacts], unreachable: dict[str, NodeError]) -> ClusterView:
    """Return the cluster view for the facts of the reachable nodes, and the errors of the others."""
    cluster = ClusterView(site, facts, unreachable)
    servers = {site.master.name, *(node.name for node in site.managers)}
    agents = {name: status.consul for name, status in facts.items() if status.consul.members or status.consul.record}
    _add_consul(cluster, [consul for name, consul in agents.items() if name in servers] or _with_each_other(agents))
    managers = {name: status for name, status in facts.items() if status.swarm.manager}
    cluster.managers = {name: status for name, status in managers.items() if name in servers}
    if not cluster.managers and servers <= facts.keys():  # the site file has new roles that were not applied yet
        cluster.managers = managers
    _add_swarm(cluster)
    return cluster


def _with_each_other(workers: dict[str, ConsulStatus]) -> list[ConsulStatus]:
    """Return the view of the worker that sees the most servers, with what the other workers say about themselves."""
    if not workers:
        return []
    best = max(workers.values(), key=_count_alive)
    members = {name: consul.members[name] for name, consul in workers.items() if name in consul.members}
    return [replace(best, members=members | best.members), *workers.values()]


def _count_alive(consul: ConsulStatus) -> int:
    return sum(member.state == "alive" for member in consul.members.values())


def _add_swarm(cluster: ClusterView) -> None:
    """Set the swarm's ID, nodes and quorum. If the managers disagree, prefer the recorded swarm, then the largest."""
    managers = cluster.managers
    for name, facts in cluster.facts.items():
        # Without a leader the engine does not report the ID of its swarm.
        if facts.swarm.manager and facts.swarm.cluster_id:
            cluster.cluster_ids.setdefault(facts.swarm.cluster_id, []).append(name)
    recorded = cluster.record.get("cluster_id") or ""
    sizes = Counter(facts.swarm.cluster_id for facts in managers.values() if facts.swarm.cluster_id)
    cluster.cluster_id = recorded if recorded in sizes or not sizes else sizes.most_common(1)[0][0]
    node_lists = [facts.nodes for facts in managers.values() if sizes and facts.swarm.cluster_id == cluster.cluster_id]
    cluster.swarm_nodes = [_identify(cluster, node) for node in next((nodes for nodes in node_lists if nodes), [])]
    _add_swarm_quorum(cluster)


def _add_swarm_quorum(cluster: ClusterView) -> None:
    recorded = cluster.record.get("cluster_id")
    if cluster.swarm_nodes:
        voters = [node for node in cluster.swarm_nodes if node.manager]
        cluster.swarm = Quorum(len(voters), sum(node.reachable for node in voters))
        cluster.swarm_leader = next((node.name for node in voters if node.leader), "")
    elif any(node.name in cluster.busy for node in cluster.site.managers):
        return  # that manager may have a quorum
    elif not cluster.managers_known:
        return  # workers know nothing about the quorum
    elif recorded or any(facts.swarm.state not in ("", "inactive") for facts in cluster.facts.values()):
        # Without a leader no manager lists the nodes: use the number of managers in the site file.
        up = sum(facts.swarm.cluster_id in ("", cluster.cluster_id) for facts in cluster.managers.values())
        cluster.swarm = Quorum(max(len(cluster.site.managers), up), up)


def _identify(cluster: ClusterView, node: SwarmNode) -> NodeEntry:
    """Match an entry of the node list to a node of the site by NodeID, because a hostname can be changed."""
    hostname = "" if node.name == node.id else node.name
    names = [name for name, facts in cluster.facts.items() if facts.swarm.node_id == node.id]
    names = names or [name for name, published in cluster.published.items() if published.node_id == node.id]
    is_former = not names
    if is_former:
        names = [name for name, published in cluster.published.items() if node.id in published.previous]
    if len(names) > 1:
        names = [name for name in names if name.casefold() == hostname.casefold()]
    identity: dict[str, Any] = {"name": names[0], "is_former": is_former} if len(names) == 1 else {}
    # A new leader lists all nodes as unknown until they report, and a dead manager as reachable for a few seconds.
    offline = node.state == "unknown" and identity.get("name", node.name) in cluster.unreachable
    return NodeEntry(**{**vars(node), "hostname": hostname, "reachable": node.reachable and not offline, **identity})


def _add_consul(cluster: ClusterView, agents: list[ConsulStatus]) -> None:
    if not agents:
        return
    cluster.record = next((consul.record for consul in agents if consul.record), {})
    cluster.published = next((consul.published for consul in agents if consul.published), {})
    cluster.maintenance = next((consul.maintenance for consul in agents if consul.maintenance), {})
    leaders = Counter(consul.leader for consul in agents if consul.leader)
    address = leaders.most_common(1)[0][0] if leaders else ""
    # The node that sees the most members alive has the best view.
    best = max(agents, key=_count_alive)
    cluster.members = best.members
    names = {member.address: name for name, member in cluster.members.items()}
    cluster.consul_leader = names.get(address, address)
    cluster.consul = _consul_quorum(cluster, [names.get(peer, peer) for peer in best.peers])


def _consul_quorum(cluster: ClusterView, peers: list[str]) -> Quorum:
    """Return the quorum of Raft's peers or, if those are unknown, of the servers that gossip lists."""
    servers = [name for name, member in cluster.members.items() if member.server and member.state != "left"]
    voters = peers or servers
    up = {name for name in voters if cluster.members.get(name, ConsulMember()).state == "alive"}
    if not cluster.consul_leader:  # gossip needs some time to notice that a server is off
        up -= cluster.unreachable.keys() - cluster.busy
    return Quorum(len(voters), len(up))
