"""What `rpiomega status` and the dashboard ask each node, and how the answers become a cluster view."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rpiomega.errors import NodeError, Refused
from rpiomega.health.status import view
from rpiomega.node.step import Step
from rpiomega.node.steps.alerts import ReadMonitoringHealth
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.node.steps.tunnel import ProbeTunnel

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite

Results = dict[type, Any]  # by the class of the step


def steps(site: AnySite, name: str) -> list[Step[Any]]:
    """Return the steps for a node. None of them changes anything."""
    result: list[Step[Any]] = [ReadClusterStatus(site.ingress.address)]
    if site.backup.enabled and name in site.backed_up:
        result.append(ReadBackupState())
    if name in (site.monitoring_node, site.monitoring_deputy):
        result.append(ReadMonitoringHealth(name == site.monitoring_node, bool(site.monitoring.receivers)))
    return result


def refuse_busy(name: str, facts: ClusterStatus) -> None:
    """Raise Refused (``busy``) if a node's facts are incomplete because it is overloaded."""
    if facts.busy:
        hint = f"try again in a few minutes; if the node stays busy, see `top` on {name}"
        raise Refused("busy", f"the node is up, but so busy that {facts.busy} has not responded", hint)


def compose(site: AnySite, results: dict[str, Results], errors: dict[str, NodeError]) -> view.ClusterView:
    """Return the cluster view for the results and the errors of the nodes."""

    def results_of(step: type[Step[Any]]) -> dict[str, Any]:
        return {name: by_step[step] for name, by_step in results.items() if step in by_step}

    cluster = view.compose(site, results_of(ReadClusterStatus), errors, results_of(ReadBackupState))
    cluster.tunnel_failures = results_of(ProbeTunnel)
    cluster.monitoring = results_of(ReadMonitoringHealth)
    return cluster
