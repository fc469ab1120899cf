"""Prints a cluster view and its findings, as text or as JSON."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any

from rich.console import Console
from rich.table import Table

from omega.cluster.services.service_states import Service
from omega.health.facts.model import NodeFacts
from rpiomega.backup import target_findings
from rpiomega.backup.findings import backup_cells
from rpiomega.health.status.app_state import node_of
from rpiomega.health.status.view import ClusterView, Quorum
from rpiomega.output import terminal
from rpiomega.output.finding import Finding
from rpiomega.output.finding_list import print_findings
from rpiomega.output.report import MAX_LISTED_NODES, count, node_list

COLUMNS = ("node", "address", "roles", "swarm", "consul", "docker", "b2", "containers", "backup", "proven")
HEADERS = {"proven": "DRILL"}
MINOR_COLUMNS = ("b2", "docker", "containers", "roles", "address")  # a narrow terminal loses them in this order
STATE_COLUMNS = ("roles", "swarm", "consul", "docker", "b2")  # equal for the workers of a healthy cluster


def text(out: Console, cluster: ClusterView, findings: list[Finding], named: Collection[str] = ()) -> None:
    """Print the node table, the two quorums, the backups' targets, the service table, and the findings by cause.

    :param named: the nodes that get a row of their own even in a large cluster
    """
    node_rows = [{**row, "node": row["name"], "roles": ",".join(row["roles"])} for row in rows(cluster)]
    if len(node_rows) > MAX_LISTED_NODES:
        node_rows = _summarize_workers(node_rows, {*named, *(finding.node for finding in findings)})
    out.print(_node_table(node_rows, out.width))
    out.print(f"swarm: {_swarm_summary(cluster)}", highlight=False)
    stale = " (cached by the agents, may be stale)" if cluster.consul_stale else ""
    out.print(f"Consul: {_consul_summary(cluster)}{stale}", highlight=False)
    out.print(f"backups: {target_findings.summary(cluster.site, cluster.backups)}", highlight=False, soft_wrap=True)
    if cluster.services:
        out.print("", _service_table(cluster), "")
    print_findings(out, findings)


def _node_table(node_rows: list[dict[str, Any]], width: int) -> Table:
    """Return the table of the nodes, with as many of the MINOR_COLUMNS as fit into `width` characters."""
    columns = {}
    for key in COLUMNS:
        if any(row.get(key) for row in node_rows):
            columns[key] = [HEADERS.get(key, key.upper()), *(str(row[key] or "") for row in node_rows)]
    for key in MINOR_COLUMNS:
        if sum(max(map(len, cells)) + 2 for cells in columns.values()) - 2 > width:
            columns.pop(key, None)
    headers, *lines = zip(*columns.values())
    table = terminal.table(*headers)
    for line in lines:
        table.add_row(*line)
    return table


def _summarize_workers(node_rows: list[dict[str, Any]], exceptions: Collection[str]) -> list[dict[str, Any]]:
    """Replace the largest group of workers that are alike by one row. The `exceptions` keep theirs."""
    groups: dict[tuple[str, ...], list[dict[str, Any]]] = {}
    for row in node_rows:
        if row["roles"] == "worker" and row["name"] not in exceptions:
            groups.setdefault(tuple(row[column] for column in STATE_COLUMNS), []).append(row)
    alike = max(groups.values(), key=len, default=[])
    if len(alike) < 2:
        return node_rows
    summary = dict.fromkeys(COLUMNS, "") | {column: alike[0][column] for column in STATE_COLUMNS}
    summary["node"] = f"{len(alike)} others"
    summary["containers"] = str(sum(row["containers"] for row in alike))
    summarized = {row["name"] for row in alike}
    return [*(row for row in node_rows if row["name"] not in summarized), summary]


def _service_table(cluster: ClusterView) -> Table:
    table = terminal.table("SERVICE", "RUNNING", "NODES")
    for row in service_rows(cluster):
        table.add_row(row["name"], f"{row['running']}/{row['desired']}", node_list(row["nodes"]))
    return table


def as_json(cluster: ClusterView, findings: list[Finding]) -> str:
    """Return one JSON document with ``nodes``, ``services``, ``swarm``, ``consul`` and ``findings``."""
    return json.dumps(
        {
            "nodes": rows(cluster),
            "services": service_rows(cluster),
            "swarm": {"cluster_id": cluster.cluster_id, **_quorum_json(cluster.swarm, cluster.swarm_leader)},
            "consul": {"stale": cluster.consul_stale, **_quorum_json(cluster.consul, cluster.consul_leader)},
            "findings": [finding.as_dict() for finding in findings],
        },
        indent=2,
    )


def rows(cluster: ClusterView) -> list[dict[str, Any]]:
    """Return one dict per node of the site: name, address, roles, swarm, consul, docker, b2, containers.

    If the site has backups, each dict also has `backup` and `proven`.
    """
    result = []
    for name, node in cluster.site.all_nodes.items():
        facts = cluster.facts.get(name, NodeFacts())
        row = {
            "name": name,
            "address": node.address,
            "roles": node.roles,
            "swarm": cluster.swarm_role(name) + (", maintenance" if name in cluster.maintenance else ""),
            "consul": _consul_cell(cluster, name),
            "docker": facts.swarm.version,
            "b2": facts.b2,
            "containers": facts.swarm.running,
        }
        if cluster.site.backup.enabled:
            row["backup"], row["proven"] = backup_cells(cluster.backups.get(name))
        result.append(row)
    return result


def service_rows(cluster: ClusterView) -> list[dict[str, Any]]:
    """Return one dict per service or app, sorted by name: name, running and desired (as in `rpiomega ps`), nodes."""
    return [_service_row(cluster, name, service) for name, service in sorted(cluster.services.items())]


def _service_row(cluster: ClusterView, name: str, service: Service) -> dict[str, Any]:
    if service.app_services:
        app = cluster.app_on(node_of(cluster, name), name)
        running = app.count_running(service.app_services)
        desired = app.count_desired(service.app_services)
    else:
        running = cluster.running_tasks(service)
        desired = service.desired
    nodes = sorted(node.name for node in cluster.nodes_of(service))
    return {"name": name, "running": running, "desired": desired, "nodes": nodes}


def _consul_cell(cluster: ClusterView, name: str) -> str:
    member = cluster.members.get(name)
    if not member:
        return "absent" if name in cluster.facts or cluster.members else "unknown"
    role = "server" if member.server else "client"
    return f"{member.state}, {'leader' if name == cluster.consul_leader else role}"


def _swarm_summary(cluster: ClusterView) -> str:
    if cluster.swarm.total:
        return _quorum_summary(cluster.swarm, cluster.swarm_leader)
    if cluster.busy:
        return f"unknown (busy: {', '.join(cluster.busy)})"
    if not cluster.facts:
        return "unknown, no node is reachable"
    return "not set up yet" if cluster.managers_known else "unknown, no manager has reported"


def _consul_summary(cluster: ClusterView) -> str:
    if cluster.consul.total:
        return _quorum_summary(cluster.consul, cluster.consul_leader)
    if cluster.busy:
        return f"unknown (busy: {', '.join(cluster.busy)})"
    if not cluster.facts:
        return "unknown, no node is reachable"
    # The b2 command shows that the states were applied, so each node should have an agent.
    agents_down = all(facts.consul.error and facts.b2 for facts in cluster.facts.values())
    return "unknown, no agent responds" if agents_down else "not set up yet"


def _quorum_summary(quorum: Quorum, leader: str) -> str:
    state = f"leader {leader}" if leader else "no leader"
    return f"{state}, {quorum.up} of {quorum.total} voters up, tolerates {count(quorum.failure_tolerance, 'failure')}"


def _quorum_json(quorum: Quorum, leader: str) -> dict[str, Any]:
    return {
        "leader": leader,
        "voters": quorum.total,
        "up": quorum.up,
        "failure_tolerance": quorum.failure_tolerance,
        "quorum": bool(quorum.is_met and leader),
    }
