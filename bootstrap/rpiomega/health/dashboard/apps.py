"""The tiles of the page: one for each app, stack and single service, except the cluster's own."""

from __future__ import annotations

import math
from dataclasses import dataclass

from omega.apps import replicas
from omega.apps.runtime import FAILING, STARTING, AppState
from omega.core import routes
from omega.core.service_data import ANONYMOUS
from rpiomega.health.status import replication, services
from rpiomega.health.status.view import ClusterView
from rpiomega.node.steps.services import Service
from rpiomega.remote import report

# State -> severity. A stack has the first of these states that one of its services has.
STATES = {
    "Down": "error",
    "Not answering": "error",
    "Failing": "error",
    "Starting": "warning",
    "Degraded": "warning",
    "Busy": "warning",
    "In maintenance": "off",
    "Running": "ok",
    "Stopped": "off",
}


@dataclass(frozen=True)
class Tile:
    """An app or stack.

    :param state: a key of STATES
    :param addresses: its URLs, or else its published ports as ADDRESS:PORT
    :param details: label -> text, for what is known of it
    """

    name: str
    state: str
    addresses: list[str]
    details: dict[str, str]
    has_update: bool

    @property
    def severity(self) -> str:
        """Return ``ok``, ``warning``, ``error``, or ``off`` if it is not meant to run."""
        return STATES[self.state]


def tiles(cluster: ClusterView) -> list[Tile]:
    """Return the tiles by name."""
    parts: dict[str, dict[str, Service]] = {}
    for name, service in cluster.services.items():
        if service.stack != routes.INGRESS_STACK:
            parts.setdefault(service.stack or name, {})[name] = service
    result = [_tile(cluster, name, parts[name]) for name in sorted(parts)]
    if not cluster.reporting_manager:  # without a quorum apps keep running, and their nodes still report them
        apps = {name: (node, app) for node, facts in cluster.facts.items() for name, app in facts.apps.items()}
        for name, (node, app) in sorted(apps.items()):
            details = _details(cluster, name, [node], app.release, app.deployed, [])
            result.append(Tile(name, _app_state(app), [], details, app.is_outdated))
    return result


def _tile(cluster: ClusterView, name: str, parts: dict[str, Service]) -> Tile:
    holders = [node for part in parts.values() for node in cluster.swarm_nodes if node.data.keys() & part.pins]
    nodes = sorted({node.name for part in parts.values() for node in cluster.nodes_of(part) or holders})
    main = max(parts.values(), key=lambda part: (bool(part.urls), bool(part.ports)))
    app = cluster.app_on(nodes[0], name) if main.app_services and nodes else AppState()
    if main.app_services:
        release = app.release
        deployed = app.deployed
    else:
        release = main.image.rpartition("/")[2].replace(":", " ")
        deployed = max(part.updated for part in parts.values())
    state = min((_state(cluster, key, part, app) for key, part in parts.items()), key=list(STATES).index)
    ports = [port for service in app.services.values() for port in service.ports if ":" not in port]
    ports += [f"{port.number}/{port.protocol}" for part in parts.values() for port in part.ports]
    node = cluster.site.nodes.get(nodes[0]) if nodes else None
    addresses = [url for part in parts.values() for url in part.urls]
    if node and not addresses:
        addresses = [f"{node.host if node.is_remote else node.address}:{port.removesuffix('/tcp')}" for port in ports]
    data = [data.source for part in parts.values() for data in part.data if data.kind != ANONYMOUS]
    return Tile(name, state, addresses, _details(cluster, name, nodes, release, deployed, data), app.is_outdated)


def _state(cluster: ClusterView, name: str, service: Service, app: AppState) -> str:
    running = cluster.running_tasks(service)
    nodes = [node.name for node in cluster.nodes_of(service)]
    if any(services.waits_for_maintenance(service, record) for record in cluster.maintenance.values()):
        return "In maintenance"
    if not service.desired:
        return "Stopped"
    if running <= 0 or name in replication.without_primary(cluster) or all(map(cluster.may_be_lost, nodes or [""])):
        return "Starting" if app.version and not (app.problem or service.error) else "Down"
    if services.is_silent(cluster, name, service):
        return "Not answering"
    if service.silent and app.is_busy:
        return "Busy"
    return "Degraded" if running < service.desired or service.crash_looping else _app_state(app)


def _app_state(app: AppState) -> str:
    states = {service.state for service in app.services.values()}
    if states & {*FAILING}:
        return "Busy" if app.is_busy else "Failing"
    return "Starting" if STARTING in states else "Stopped" if app.is_stopped else "Running"


def _details(
    cluster: ClusterView, name: str, nodes: list[str], release: str, deployed: float, data: list[str]
) -> dict[str, str]:
    memory = sum(cluster.facts[node].memory.get(name, 0) for node in nodes if node in cluster.facts)
    details = {
        "Node" if len(nodes) < 2 else "Nodes": ", ".join(nodes),
        "Version": release,
        "Deployed": f"{report.age(cluster.now - deployed)} ago" if deployed else "",
        "Memory": report.size(memory) if memory > 0 else "",
        "Backup": _backup(cluster, nodes, data) if data else "",
        "Copy": _copy(cluster, name),
    }
    return {label: text for label, text in details.items() if text}


def _backup(cluster: ClusterView, nodes: list[str], data: list[str]) -> str:
    """Return the age of the oldest backup that the data needs; "" if a node that is offline may have it."""
    if not cluster.site.backup.bucket:
        return "not set up"
    ages: dict[str, float] = {}
    for node, backup in cluster.backups.items():  # after a move, the previous node has the last backup
        last = backup.state.get("last") or {}
        success = backup.state.get("success") or 0
        # A run that failed before it had a plan does not say what the earlier ones have saved.
        saved = services.covered_by(last, "groups") if last.get("groups") else {*data} if node in nodes else set()
        for source in saved & {*data} if success else ():
            ages[source] = min(ages.get(source, math.inf), backup.now - success)
    if ages.keys() == {*data}:
        return f"{report.age(max(ages.values()))} ago"
    return "" if cluster.unreachable else "none yet"


def _copy(cluster: ClusterView, name: str) -> str:
    pools = replication.pools_of(cluster)
    if not (state := replicas.newest(pools).get(name)):
        return ""
    age = (state if state.leased else replicas.on_standby(pools, name)).copy_age
    return f"{report.short_age(age)} ago, on {state.standby}" if age is not None else "none"
