"""Short texts about a node, for the tables of `rpiomega status` and of the dashboard."""

from __future__ import annotations

from rpiomega.health.status.view import ClusterView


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
