"""Prints a cluster view and its findings, as text or as JSON."""

from __future__ import annotations

import json
from typing import Any

from rich.console import Console
from rich.table import Table

from rpiomega.health.doctor.backup import MAX_CLOCK_SKEW
from rpiomega.health.finding import Finding, print_findings
from rpiomega.health.status.view import ClusterView, Quorum
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.cluster import ClusterStatus
from rpiomega.remote.report import age, count


def text(out: Console, cluster: ClusterView, findings: list[Finding]) -> None:
    """Print the node table, the two quorums, the service table, and each finding with its hint."""
    node_rows = rows(cluster)
    backup_columns = ("BACKUP", "PROVEN") if cluster.site.backup.bucket else ()
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("NODE", "ADDRESS", "ROLES", "SWARM", "CONSUL", "DOCKER", "B2", "CONTAINERS", *backup_columns):
        table.add_column(column)
    for row in node_rows:
        table.add_row(
            row["name"],
            row["address"],
            ",".join(row["roles"]),
            row["swarm"],
            row["consul"],
            row["docker"],
            row["b2"],
            str(row["containers"] or ""),
            *(row[column.lower()] for column in backup_columns),
        )
    out.print(table)
    out.print(f"{f'swarm {cluster.cluster_id}'.strip()}: {_swarm_summary(cluster)}", highlight=False)
    stale = " (cached by the agents, may be stale)" if cluster.consul_stale else ""
    out.print(f"Consul: {_consul_summary(cluster)}{stale}", highlight=False)
    if cluster.services:
        out.print("", _service_table(cluster), "")
    print_findings(out, findings)


def _service_table(cluster: ClusterView) -> Table:
    table = Table("SERVICE", "REPLICAS", "NODES", box=None, pad_edge=False, header_style="bold")
    for row in service_rows(cluster):
        table.add_row(row["name"], f"{row['running']}/{row['desired']}", ", ".join(row["nodes"]))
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
        facts = cluster.facts.get(name, ClusterStatus())
        row = {
            "name": name,
            "address": node.address,
            "roles": node.roles,
            "swarm": swarm_cell(cluster, name) + (", maintenance" if name in cluster.maintenance else ""),
            "consul": _consul_cell(cluster, name),
            "docker": facts.swarm.version,
            "b2": facts.b2,
            "containers": facts.swarm.running,
        }
        if cluster.site.backup.bucket:
            row["backup"], row["proven"] = backup_cells(cluster.backups.get(name))
        result.append(row)
    return result


def service_rows(cluster: ClusterView) -> list[dict[str, Any]]:
    """Return one dict per service, sorted by name: name, running and desired (numbers of tasks), nodes."""
    return [
        {
            "name": name,
            "running": cluster.running_tasks(service),
            "desired": service.desired,
            "nodes": sorted(node.name for node in cluster.nodes_of(service)),
        }
        for name, service in sorted(cluster.services.items())
    ]


def backup_cells(facts: BackupState | None) -> tuple[str, str]:
    """Return the ages of a node's last successful backup and drill, for a table; empty if `facts` is None."""
    if not facts:
        return "", ""
    return _job_cell(facts, "backup", "success", "last"), _job_cell(facts, "drill", "proven", "drill")


def _job_cell(facts: BackupState, job: str, success_key: str, result_key: str) -> str:
    succeeded_at, result = facts.state.get(success_key), facts.state.get(result_key)
    if not succeeded_at:
        cell = "never"
    elif succeeded_at - facts.now > MAX_CLOCK_SKEW:
        cell = "in the future"
    else:
        cell = age(facts.now - succeeded_at)
    if facts.running == job:
        return f"{cell}, running"
    return f"{cell}, failed" if result and not result.get("ok") else cell


def swarm_cell(cluster: ClusterView, name: str) -> str:
    """Return a node's role in the swarm, or its state if it has none, for a table."""
    if name not in cluster.site.nodes:
        return "no instance"
    if name in cluster.busy:
        return "busy"
    if name not in cluster.facts:
        states = (node.state for node in cluster.swarm_nodes if node.name == name and not node.is_former)
        return next(states, "unknown")
    swarm = cluster.facts[name].swarm
    if swarm.state != "active":
        return swarm.state or "no engine"
    if cluster.is_unlisted(name):
        return "not in the node list"
    role = "manager" if swarm.manager else "worker"
    return f"{role}, leader" if name == cluster.swarm_leader else role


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
