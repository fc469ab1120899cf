"""What `rpiomega status` and the dashboard ask each node, and how the answers become a cluster view."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.agent.call import Call
from omega.backup.jobs import read_backup_state
from omega.board.network.tunnel import probe_tunnel
from omega.health.facts.cluster import ClusterStatus, read_cluster_status
from omega.health.monitoring.alerts import read_monitoring_health
from rpiomega.errors import NodeError, Refused
from rpiomega.health.status import view

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite

Results = dict[Callable[..., Any], Any]  # by function


def calls(site: AnySite, name: str) -> list[Call[Any]]:
    """Return the calls for a node. None of them changes anything."""
    result: list[Call[Any]] = [Call.of(read_cluster_status, site.ingress.address)]
    if site.backup.enabled and name in site.backed_up:
        result.append(Call.of(read_backup_state))
    if name in (site.monitoring_node, site.monitoring_deputy):
        result.append(Call.of(read_monitoring_health, name == site.history_node, bool(site.monitoring.receivers)))
    return result


def refuse_busy(name: str, facts: ClusterStatus) -> None:
    """Raise Refused (``busy``) if a node's facts are incomplete because it is overloaded."""
    if facts.busy:
        hint = f"try again in a few minutes; if the node stays busy, see `rpiomega top {name}`"
        raise Refused("busy", f"the node is up, but so busy that {facts.busy} has not responded", hint)


def compose(site: AnySite, results: dict[str, Results], errors: dict[str, NodeError]) -> view.ClusterView:
    """Return the cluster view for the results and the errors of the nodes."""

    def results_of(function: Callable[..., Any]) -> dict[str, Any]:
        return {name: answers[function] for name, answers in results.items() if function in answers}

    cluster = view.compose(site, results_of(read_cluster_status), errors, results_of(read_backup_state))
    cluster.tunnel_failures = results_of(probe_tunnel)
    cluster.monitoring = results_of(read_monitoring_health)
    return cluster
