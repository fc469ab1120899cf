"""`rpiomega ps`: a row for each app, sealed copy and service of a stack, and their table."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict
from typing import Any
from urllib.parse import urlsplit

from omega.agent.call import Call
from omega.agent.step import Step
from omega.apps.model import naming
from omega.apps.model.state import (
    FINISHED,
    JOB_RUNNING,
    NOT_STARTED,
    RUNNING,
    STOPPED,
    AppState,
    JobResult,
    ServiceState,
)
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.run.listing import read_apps, read_pool
from omega.apps.run.replicas import PoolState
from omega.apps.sealed.copies import CopyState
from omega.apps.sealed.copies import states as read_copies
from omega.cluster.services.service_list import ServiceDetails
from omega.cluster.services.service_states import Service
from omega.system.routes import INGRESS_STACK
from omega.system.service_data import ANONYMOUS, MISSING, Data
from rpiomega.apps.overview import SwarmOverview, read_swarm_or_nodes
from rpiomega.output import report
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node, Outcomes
from rpiomega.remote.session import Session

ERROR_LIFETIME = 900  # seconds for which `ps` shows the error of a service that runs again
NO_SUITABLE_NODE = "no suitable node"  # begins the error of a pending task (swarmkit, manager/scheduler/scheduler.go)
MAX_ERROR = 120  # characters in the table


def read(session: Session, name: str | None, with_system: bool) -> list[dict[str, Any]]:
    """Return a dict for each app, then for each service of a stack; docs/reference/commands.md describes the keys.

    Cancels the session's remaining SSH commands.

    :param name: an app, a stack or a service; default: all of the owner's
    :param with_system: without a name, also the cluster's own services
    :raises BadInput: see `SwarmOverview.resolve`
    """
    # While the master lists the services, the other managers start their agents. Those without an app are not awaited.
    others = [node.name for node in session.site.managers if node != session.site.master and not name]
    pool = session.pool
    with ThreadPoolExecutor() as workers:
        try:
            early = {node: workers.submit(_ask_early, session, node) for node in others}
            return rows(session, read_swarm_or_nodes(session, name), name, with_system, early)
        finally:
            pool.cancel()


def _ask_early(session: Session, name: str) -> Outcomes:
    return _ask(session, Node(reach.connected(session.pool, session.site, name, wait=0)), [])


def _ask(session: Session, node: Node, new_apps: list[str]) -> Outcomes:
    steps: list[Step[Any]] = [Call.of(read_apps, new_apps), Call.of(read_copies)]
    if session.site.replication.size:
        steps.append(Call.of(read_pool))
    return node.steps(steps, dry_run=True)


def rows(
    session: Session,
    swarm: SwarmOverview,
    name: str | None = None,
    with_system: bool = False,
    early: Mapping[str, Future[Outcomes]] | None = None,
) -> list[dict[str, Any]]:
    """Return the result of `read` for an overview. `early`: by node, the answers that were requested before it."""
    names = _select(swarm, name, with_system)
    apps = {app: swarm.node_of(app) for app in sorted(swarm.apps) if app in names}
    states: dict[str, dict[str, AppState]] = {}
    pools: dict[str, PoolState] = {}
    copies: dict[str, CopyState] = {}

    def query(row: Row) -> None:
        own = {app for app, node in apps.items() if node == row.name}
        outcomes = _answer(session, swarm, row, own, early.get(row.name) if early else None)
        states[row.name] = outcomes[read_apps].result
        for copy in outcomes[read_copies].result:
            if apps.get(copy.term.app) == row.name:
                copies[copy.term.app] = copy
        if session.site.replication.size:
            pools[row.name] = outcomes[read_pool].result or PoolState()

    up = swarm.node_names(node_id for node_id, node in swarm.nodes.items() if not node.down)
    # A node at home also runs its apps while it cannot reach the swarm.
    if nodes := {*apps.values()} & {*up, *swarm.site.home_nodes}:
        session.run(nodes, query, quiet=True)
    app_rows = [
        _app_row(swarm, app, node, states.get(node)) | _replica_fields(pools.get(node, PoolState()), app, node)
        for app, node in apps.items()
    ]
    for app in sorted(copies):
        app_rows.append(_copy_row(copies[app], apps[app], swarm.copy_urls.get(naming.TRY_PREFIX + app, [])))
    return app_rows + [_row(swarm, each) for each in sorted(names) if each not in apps]


def _answer(
    session: Session, swarm: SwarmOverview, row: Row, apps: set[str], early: Future[Outcomes] | None
) -> Outcomes:
    """Return the answer of the node that has these apps: the early one, unless an app has arrived since."""
    new_apps = sorted(apps & swarm.new_apps.keys())
    if early and not new_apps and apps <= early.result()[read_apps].result.keys():
        return early.result()
    if row.name == swarm.manager.name:
        return _ask(session, Node(swarm.manager, row.event), new_apps)
    return _ask(session, session.node(row.name, row, wait=0), new_apps)


def _select(swarm: SwarmOverview, name: str | None, with_system: bool) -> list[str]:
    """Return the keys in `SwarmOverview.services` that `rows` lists."""
    stacks = {key: service.state.stack for key, service in swarm.services.items()}
    if name:
        name = swarm.original_of(name) or name
        return [key for key, stack in stacks.items() if stack == name] or [swarm.resolve(name)[0]]
    return [key for key, stack in stacks.items() if with_system or stack != INGRESS_STACK]


def describe_error(service: Service, now: float) -> str:
    """Return the STATUS of a stack's service at a Unix time: why it fails, or a recent crash; otherwise ""."""
    if not service.error:
        return ""
    age = now - service.error_time
    if service.running < service.desired or service.crash_looping:
        return f"{report.age(age)} ago: {service.error}"
    # A task that has had to wait for its port or its node, as in each update, has not crashed.
    if age > ERROR_LIFETIME or service.error.startswith(NO_SUITABLE_NODE):
        return ""
    return f"restarted {report.age(age)} ago ({service.error})" if service.running else service.error


def _row(swarm: SwarmOverview, name: str) -> dict[str, Any]:
    service = swarm.services[name]
    now = time.time()
    state = service.state
    status = describe_error(state, now)
    for node_id, since in state.pulling.items():
        status = f"pulling on {swarm.placement.node_name(node_id)} for {report.age(now - since)}"
    return {
        "name": name,
        "kind": "app" if state.app_services else "service",
        "stack": state.stack,
        "running": state.running,
        "desired": state.desired,
        "nodes": swarm.node_names(state.nodes),
        "urls": state.urls,
        "proxied": state.proxied,
        "public": state.public,
        "ports": list(_published_ports(swarm, service)),
        "data": [_data_location(swarm, state, data) for data in state.data],
        "status": status,
    }


def _app_row(swarm: SwarmOverview, name: str, node: str, on_node: dict[str, AppState] | None) -> dict[str, Any]:
    """Return the row of an app. `on_node`: the apps of its node; None if that does not respond."""
    app = (on_node or {}).get(name, AppState())
    supervisor = swarm.apps[name]
    now = time.time()
    services = {key: app.service(key) for key in supervisor.app_services}
    if supervisor.awaited_node:
        status = f"waits for {node}, which is in maintenance"
    elif on_node is None:
        status = f"{node or 'its node'} does not respond"
    elif name in swarm.new_apps:
        status = _describe_deployment(swarm.new_apps[name], app, now)
    elif swarm.placement.is_data_missing(name):
        status = f"its data is missing on {node}"
    elif app.pulling:
        status = f"pulling on {node} for {report.age(now - app.pulling)}"
    else:
        status = app.problem or _describe_services(services, now)
    address = swarm.site.nodes[node].address if node in swarm.site.nodes else node
    ports = [port.removesuffix("/tcp") for state in services.values() for port in state.ports]
    row = _row(swarm, name)
    if app.jobs:
        row["jobs"] = {key: asdict(result) for key, result in app.jobs.items()}
    return row | {
        "running": app.count_running(services),
        "desired": app.count_desired(services),
        "nodes": [node] if node else [],
        "address": app.address,
        "ports": [port if ":" in port else f"{app.address or address}:{port}" for port in ports],
        "services": {key: state.state for key, state in services.items()},
        "auto_update": name in swarm.auto_updated,
        "status": status,
    }


def _replica_fields(pool: PoolState, app: str, node: str) -> dict[str, Any]:
    """Return what an app's row has in addition if this node is its primary."""
    replica = pool.apps.get(app)
    if not replica or replica.primary != node:
        return {}
    return {"replica": {"standby": replica.standby, "copy_age": replica.copy_age, "problem": replica.problem}}


def _published_ports(swarm: SwarmOverview, service: ServiceDetails) -> Iterator[str]:
    """Yield ADDRESS:PORT for each node that runs a task; for a port of the routing mesh, for one node at home."""
    site = swarm.site
    running = [site.nodes[name] for name in swarm.node_names(service.state.nodes) if name in site.nodes]
    at_home = [node for node in running if not node.is_remote] or [site.nodes[swarm.manager.name]]
    for port in service.state.ports:
        suffix = "" if port.protocol == "tcp" else f"/{port.protocol}"
        nodes = at_home[:1] if port.on_all_nodes else running
        for node in nodes:
            yield f"{node.host if node.is_remote else node.address}:{port.number}{suffix}"


def _data_location(swarm: SwarmOverview, service: Service, data: Data) -> dict[str, Any]:
    """Return where a mount's data is: on the node with its label, or if it is not pinned, where the tasks run."""
    node_ids = service.nodes
    missing = False
    if data.kind != ANONYMOUS and data.label in service.pins:
        labels = {node_id: node.data[data.label] for node_id, node in swarm.nodes.items() if data.label in node.data}
        node_ids = list(labels)
        missing = all(value == MISSING for value in labels.values())
    nodes = swarm.node_names(node_ids)
    return {"kind": data.kind, "source": data.source, "target": data.target, "nodes": nodes, "missing": missing}


def _copy_row(copy: CopyState, node: str, urls: list[str]) -> dict[str, Any]:
    """Return the row of a sealed copy."""
    app = copy.term.app
    state = AppState(services=copy.services)
    now = time.time()
    backup = time.strftime("%Y-%m-%d %H:%M", time.localtime(copy.term.backup_time))
    status = f"sealed copy of {backup}, ends in {report.age(copy.term.expires - now)}"
    return {
        "name": app + naming.TRY_SUFFIX,
        "kind": "copy",
        "stack": app,
        "running": state.count_running(copy.services),
        "desired": state.count_desired(copy.services),
        "nodes": [node],
        "urls": urls,
        "proxied": {},
        "public": [],
        "ports": [],
        "data": [],
        "services": {key: service.state for key, service in copy.services.items()},
        "status": "; ".join(filter(None, [status, _describe_services(copy.services, now)])),
    }


def _describe_deployment(progress: DeploymentProgress, app: AppState, now: float) -> str:
    """Describe a first deployment, in which a service that has not started yet is no problem."""
    started = {name: state for name, state in app.services.items() if state.error != NOT_STARTED}
    return f"deploying for {report.age(now - progress.started)}: {_describe_services(started, now) or progress.phase}"


def _describe_services(services: dict[str, ServiceState], now: float) -> str:
    """Describe the services of an app that neither run nor have finished."""
    if {state.state for state in services.values()} - {FINISHED} == {STOPPED}:
        return STOPPED
    descriptions = []
    for name, state in services.items():
        if state.state in (RUNNING, FINISHED):
            continue
        description = f"{name}: {state.state}"
        if state.since:
            description += f" for {report.age(now - state.since)}"
        if state.error:
            description += f": {state.error}"
        descriptions.append(description)
    return "; ".join(descriptions)


def _job_cells(row: dict[str, Any], now: float) -> Iterator[str]:
    """Yield the last result of each scheduled job of an app."""
    for name, fields in row.get("jobs", {}).items():
        result = JobResult(**fields)
        text = f"job {name}: {result.state}"
        if result.state == JOB_RUNNING:
            yield f"{text} for {report.age(now - result.started)}"
            continue
        if result.ended:
            text += f" {report.age(now - result.ended)} ago"
        yield f"{text}: {result.error}" if result.error else text


def table(rows: list[dict[str, Any]]) -> list[str]:
    """Return the lines of the table for the result of `read`."""
    lines: list[tuple[str, ...]] = [("NAME", "RUNNING", "NODES", "URL", "DATA", "STATUS")]
    for row in rows:
        nodes, status = _with_replica(row) if "replica" in row else (row["nodes"], row["status"])
        ports = _port_cells(row)
        if len(nodes) > report.MAX_LISTED_NODES:
            nodes = [report.count(len(nodes), "node")]
            ports = _first_address_of_each(ports)
        if row.get("auto_update"):
            status = f"{status}; updates: auto" if status else "updates: auto"
        lines += itertools.zip_longest(
            [row["name"]],
            [f"{row['running']}/{row['desired']}"],
            nodes,
            _url_cells(row) + ports,
            [_data_cell(data, row["nodes"]) for data in row["data"]],
            [cell[:MAX_ERROR] for cell in (status, *_job_cells(row, time.time())) if cell],
            fillvalue="",
        )
    return report.aligned(lines)


def _url_cells(row: dict[str, Any]) -> list[str]:
    """Return a row's URLs, with a mark on the public ones. A public TCP router has only a name."""
    cells = {urlsplit(url).hostname: url for url in row["urls"]}
    for name in row["public"]:
        cells[name] = f"{cells.get(name, name)} (public)"
    proxied = [f"{url} (through {proxy})" for url, proxy in row.get("proxied", {}).items()]
    return [*proxied, *cells.values()]


def _port_cells(row: dict[str, Any]) -> list[str]:
    """Return a row's ports; if none is known, an app's own address."""
    if row.get("address") and not row["ports"]:
        return [row["address"]]
    return list(row["ports"])


def _first_address_of_each(ports: list[str]) -> list[str]:
    """Return one ADDRESS:PORT for each port: one in host mode is open on every node with a task."""
    first: dict[str, str] = {}
    for port in ports:
        first.setdefault(port.rpartition(":")[2], port)
    return list(first.values())


def _with_replica(row: dict[str, Any]) -> tuple[list[str], str]:
    """Return the cells NODES and STATUS of a replicated app."""
    standby, age, problem = (row["replica"][key] for key in ("standby", "copy_age", "problem"))
    copied = f"copied {report.short_age(age)} ago" if standby and age is not None else "not copied yet"
    return [f"{row['nodes'][0]} -> {standby or 'no standby'}"], "; ".join(
        filter(None, [row["status"], copied, problem])
    )


def _data_cell(data: dict[str, Any], task_nodes: list[str]) -> str:
    """Return a mount's name, with its nodes unless they are those of the service's tasks."""
    text = data["source"] or f"{data['target']} (anonymous)"
    if data["nodes"] and data["nodes"] != task_nodes:
        text += f" on {report.node_list(data['nodes'])}"
    return f"{text} (missing)" if data["missing"] else text
