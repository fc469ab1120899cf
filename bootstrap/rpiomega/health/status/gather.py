"""Gathers the facts for `rpiomega status` from the nodes."""

from __future__ import annotations

from typing import Any

from rpiomega import revision
from rpiomega.cloud import inventory
from rpiomega.errors import Refused, Stopped
from rpiomega.health.status import view
from rpiomega.node.step import Step
from rpiomega.node.steps.alerts import MonitoringHealth, ReadMonitoringHealth
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.node.steps.tunnel import ProbeTunnel
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.site import Site
from rpiomega.site.document import same_settings


def gather(session: Session, patterns: tuple[str, ...] = (), show_progress: bool = True) -> view.ClusterView:
    """Query nodes in parallel; return the cluster view, with the unreachable nodes. Raise Stopped if interrupted.

    :param patterns: of node names; default: all nodes
    """
    instances = inventory.refresh(session)  # updates `session.site`
    site = session.site
    results: dict[str, dict[type, Any]] = {}

    def query(row: Row) -> None:
        results[row.name] = _query(site, session.node(row.name, row), row.name)

    def results_of(step: type[Step[Any]]) -> dict[str, Any]:
        return {name: by_step[step] for name, by_step in results.items() if step in by_step}

    bulk = session.bulk(session.select(patterns), quiet=True, all_at_once=True)
    bulk.live = bulk.live and show_progress
    if not bulk.run(query, session.pool.cancel):
        raise Stopped
    cluster = view.compose(site, results_of(ReadClusterStatus), bulk.errors, results_of(ReadBackupState))
    cluster.inventory = instances
    cluster.tunnel_failures = results_of(ProbeTunnel)
    cluster.monitoring = results_of(ReadMonitoringHealth).get(site.monitoring_node, MonitoringHealth())
    served = cluster.facts.get(site.master.name, ClusterStatus()).site
    cluster.site_file_differs = bool(served) and not same_settings(
        served, session.site_file.read_text(encoding="utf-8")
    )
    cluster.own_formula = revision.digest()
    return cluster


def _query(site: Site, node: Node, name: str) -> dict[type, Any]:
    """Return the result of each step that applies to a node, by the step's class."""
    steps: list[Step[Any]] = [ReadClusterStatus()]
    if site.backup.bucket and name in site.backed_up:
        steps.append(ReadBackupState())
    if name == site.monitoring_node:
        steps.append(ReadMonitoringHealth(bool(site.monitoring.receivers)))
    try:
        outcomes = node.steps(steps, dry_run=True)
    except SshError as error:
        if error.kind != "python":
            raise
        return {ReadClusterStatus: ClusterStatus(blank=True)}  # the bootstrap installs Python
    facts = outcomes[ReadClusterStatus].result
    if facts.busy:
        hint = f"try again in a few minutes; if the node stays busy, see `top` on {name}"
        raise Refused("busy", f"the node is up, but so busy that {facts.busy} has not responded", hint)
    results: dict[type, Any] = {type(step): outcomes[type(step)].result for step in steps}
    if site.nodes[name].is_remote and not facts.blank:
        probe = ProbeTunnel([other.address for other in site.home_nodes.values()])
        results[ProbeTunnel] = node.step(probe, dry_run=True)
    return results
