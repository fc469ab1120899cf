"""Short texts about a node, for the tables of `rpiomega status` and of the dashboard."""

from __future__ import annotations

from omega.core import limits
from rpiomega.health.status.view import ClusterView
from rpiomega.node.backup import BackupState
from rpiomega.remote.report import age


def backup_cells(facts: BackupState | None) -> tuple[str, str]:
    """Return the ages of a node's last successful backup and drill, for a table; empty if `facts` is None."""
    if not facts:
        return "", ""
    return _job_cell(facts, "backup", "success", "last"), _job_cell(facts, "drill", "proven", "drill")


def _job_cell(facts: BackupState, job: str, success_key: str, result_key: str) -> str:
    succeeded_at = facts.state.get(success_key)
    result = facts.state.get(result_key)
    if not succeeded_at:
        cell = "never"
    elif succeeded_at - facts.now > limits.CLOCK_SKEW:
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
