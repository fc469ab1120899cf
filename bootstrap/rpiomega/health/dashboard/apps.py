"""The tiles of the page: one for each app, stack and single service, except the cluster's own."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from omega.apps.model.state import AppState
from omega.apps.run import replicas
from omega.backup.status import BackupState
from omega.cluster.services.service_states import Service
from omega.health.facts.model import Deployment
from omega.system import routes
from omega.system.service_data import ANONYMOUS
from rpiomega.health.status import new_data, replication
from rpiomega.health.status.app_state import State, node_of, services_of, state_of
from rpiomega.health.status.view import ClusterView
from rpiomega.output import report

SEVERITIES = {
    State.DOWN: "error",
    State.NOT_ANSWERING: "error",
    State.FAILING: "error",
    State.FAILING_OVER: "warning",
    State.STARTING: "warning",
    State.DEGRADED: "warning",
    State.BUSY: "warning",
    State.IN_MAINTENANCE: "off",
    State.RUNNING: "ok",
    State.STOPPED: "off",
}


@dataclass(frozen=True)
class Tile:
    """An app or stack.

    :param details: label -> text, for what is known of it
    :param answers: all its URLs were requested, and work
    :param ports: its published ports, as ADDRESS:PORT
    :param survives: whether it keeps running, or returns by itself, if any one node fails now
    :param address: the app's own, if it has one
    :param forecast: when it will be back, while it is failing over
    :param last_failover: what a recent failover has lost, and how to get that
    :param proxied: {URL at the owner's own proxy: that proxy's address, or "" while it is down}
    """

    name: str
    state: State
    details: dict[str, str]
    has_update: bool
    urls: list[str] = field(default_factory=list)
    answers: bool = False
    ports: list[str] = field(default_factory=list)
    survives: bool = False
    address: str = ""
    forecast: str = ""
    last_failover: str = ""
    proxied: dict[str, str] = field(default_factory=dict)

    @property
    def severity(self) -> str:
        """Return ``ok``, ``warning``, ``error``, or ``off`` if it is not meant to run."""
        return SEVERITIES[self.state]

    @property
    def is_up(self) -> bool:
        """Return whether its URLs should answer. They may while one of its services is failing."""
        return self.answers or self.state in (State.RUNNING, State.DEGRADED, State.FAILING)


def tiles(cluster: ClusterView) -> list[Tile]:
    """Return the tiles by name."""
    names = {service.stack or name for name, service in cluster.services.items()} - {routes.INGRESS_STACK}
    if not cluster.reporting_manager:
        names = {name for facts in cluster.facts.values() for name in facts.apps}
        names.update(cluster.last_known, cluster.master.recorded, replication.without_primary(cluster))
    return [_tile(cluster, name) for name in sorted(names)]


def _tile(cluster: ClusterView, name: str) -> Tile:
    parts = services_of(cluster, name)
    app_node = node_of(cluster, name)
    app = cluster.app_on(app_node, name)
    nodes = [app_node] if app_node else _node_names(cluster, parts)
    state = state_of(cluster, name)
    failover = replication.last_failover(cluster, name)
    routed = [part for part in parts.values() if part.urls or part.proxy_addresses]
    return Tile(
        name,
        state,
        _details(cluster, name, nodes, parts, app),
        app.is_outdated,
        urls=[url for part in routed for url in part.urls] or cluster.last_known.get(name, []),
        answers=bool(routed) and all(part.answers for part in routed),
        ports=_published_ports(cluster, nodes[0], parts, app) if nodes else [],
        survives=state is State.RUNNING and _all_survive(cluster, parts),
        address=app.address,
        forecast=replication.forecast(cluster, name) if state is State.FAILING_OVER else "",
        last_failover=f"{failover.message}; {failover.hint}" if failover else "",
        proxied=_proxied(cluster, parts),
    )


def _proxied(cluster: ClusterView, parts: dict[str, Service]) -> dict[str, str]:
    """Return `Tile.proxied`, without the URLs of a proxy that has been removed."""
    found = {}
    for part in parts.values():
        for url, proxy in part.proxied.items():
            if proxy in cluster.services:
                found[url] = part.proxy_addresses.get(proxy, "")
    return found


def _all_survive(cluster: ClusterView, parts: dict[str, Service]) -> bool:
    return bool(parts) and all(_survives(cluster, key, part) for key, part in parts.items())


def _survives(cluster: ClusterView, name: str, service: Service) -> bool:
    """Return whether a service would run after the loss of any one node, without the owner's help."""
    if not cluster.swarm.failure_tolerance:
        return False
    if service.app_services:
        return bool(cluster.consul.failure_tolerance) and _standby_is_ready(cluster, name)
    has_data = any(data.kind != ANONYMOUS for data in service.data)
    return not service.desired or len(service.nodes) > 1 or (service.movable and not has_data)


def _standby_is_ready(cluster: ClusterView, name: str) -> bool:
    pools = replication.pools_of(cluster)
    if name not in replicas.newest(pools):
        return False
    standby = replicas.on_standby(pools, name)
    return standby.copy_age is not None and not standby.problem


def _node_names(cluster: ClusterView, parts: dict[str, Service]) -> list[str]:
    """Return the nodes that run the services, or that have the data of those that do not run."""
    holders = [node for part in parts.values() for node in cluster.swarm_nodes if node.data.keys() & part.pins]
    return sorted({node.name for part in parts.values() for node in cluster.nodes_of(part) or holders})


def _published_ports(cluster: ClusterView, node_name: str, parts: dict[str, Service], app: AppState) -> list[str]:
    """Return ADDRESS:PORT for the ports that are published on a node."""
    node = cluster.site.nodes.get(node_name)
    if not node:
        return []
    ports = [port for service in app.services.values() for port in service.ports]
    ports += [f"{port.number}/{port.protocol}" for part in parts.values() for port in part.ports]
    address = node.host if node.is_remote else node.address
    with_addresses = [port if ":" in port else f"{app.address or address}:{port}" for port in ports]
    return [port.removesuffix("/tcp") for port in with_addresses]


def _details(
    cluster: ClusterView, name: str, nodes: list[str], parts: dict[str, Service], app: AppState
) -> dict[str, str]:
    version = _version(cluster, name, parts, app)
    data = [data.source for part in parts.values() for data in part.data if data.kind != ANONYMOUS]
    memory = sum(cluster.facts[node].memory.get(name, 0) for node in nodes if node in cluster.facts)
    details = {
        "Node" if len(nodes) < 2 else "Nodes": ", ".join(nodes),
        "Version": version.release,
        "Deployed": f"{report.age(cluster.now - version.deployed)} ago" if version.deployed else "",
        "Memory": report.size(memory) if memory > 0 else "",
        "Backup": _backup(cluster, name, nodes, data) if data else "",
        "Copy": _copy(cluster, name),
    }
    return {label: text for label, text in details.items() if text}


def _version(cluster: ClusterView, name: str, parts: dict[str, Service], app: AppState) -> Deployment:
    """Return what an app's node reports, or else what the master has recorded."""
    if app.release:
        return Deployment(app.release, app.deployed)
    recorded = cluster.master.recorded.get(name, Deployment())
    main = max(parts.values(), key=lambda part: (bool(part.urls), bool(part.ports)), default=None)
    if not main or main.app_services:
        return recorded
    # A restart also changes a service, so its own time counts only if there is no record.
    has_no_record = cluster.site.master.name in cluster.facts and name not in cluster.master.recorded
    deployed = max(part.updated for part in parts.values()) if has_no_record else recorded.deployed
    return Deployment(main.image.rpartition("/")[2].replace(":", " "), deployed)


def _backup(cluster: ClusterView, name: str, nodes: list[str], data: list[str]) -> str:
    """Return the age of the oldest backup that the data needs. Only its node knows that."""
    if not cluster.site.backup.enabled:
        return "not set up"
    ages: dict[str, float] = {}
    for node, backup in cluster.backups.items():  # after a move, the previous node has the last backup
        first = backup.state.get("first_backups", {}).get(name, {})
        if node in nodes:
            if state := new_data.first_backup_state(backup, name):
                return state
            if first.get("deferred"):
                return "tonight"
            if first.get("message"):
                return "failed"
        saved = dict.fromkeys(_in_last_backup(backup, data, node in nodes), backup.state.get("success") or 0)
        saved |= dict.fromkeys(new_data.names_in(first.get("groups", [])), first.get("ended", 0))
        for source in data:
            if saved.get(source):
                ages[source] = min(ages.get(source, math.inf), backup.now - saved[source])
    if ages.keys() == {*data}:
        return f"{report.age(max(ages.values()))} ago"
    return "unknown" if cluster.unreachable else "none yet"


def _in_last_backup(backup: BackupState, data: list[str], is_on_node: bool) -> set[str]:
    """Return the volumes and folders that a node's nightly backups have saved."""
    groups = (backup.state.get("last") or {}).get("groups")
    if not groups:  # a run that failed before it had a plan does not say what the earlier ones have saved
        return set(data) if is_on_node else set()
    ever_saved = backup.state.get("files", {})
    return new_data.names_in([group for group in groups if group.get("ok", True) or group["name"] in ever_saved])


def _copy(cluster: ClusterView, name: str) -> str:
    pools = replication.pools_of(cluster)
    if not (state := replicas.newest(pools).get(name)):
        return ""
    age = (state if state.leased else replicas.on_standby(pools, name)).copy_age
    return f"{report.short_age(age)} ago, on {state.standby}" if age is not None else "none"
