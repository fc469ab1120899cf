"""Gathers the facts for `rpiomega status` from the nodes."""

from __future__ import annotations

from omega.agent.call import Call
from omega.board.network.tunnel import probe_tunnel
from omega.health.facts.cluster import ClusterStatus, read_cluster_status
from omega.ingress.certificate import read_certificate
from rpiomega import revision
from rpiomega.errors import Stopped
from rpiomega.health.status import query, view
from rpiomega.remote.bulk import Row
from rpiomega.remote.cloud import inventory
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.site import Site
from rpiomega.site.document import same_settings
from rpiomega.site.selection import KIT_PREFIX


def gather(session: Session, patterns: tuple[str, ...] = (), show_progress: bool = True) -> view.ClusterView:
    """Query nodes in parallel; return the cluster view, with the unreachable nodes. Raise Stopped if interrupted.

    :param patterns: of node names; default: all nodes
    """
    instances = inventory.refresh(session)  # updates `session.site`
    site = session.site
    results: dict[str, query.Results] = {}

    def ask(row: Row) -> None:
        results[row.name] = _ask(site, session.node(row.name, row), row.name)

    bulk = session.bulk(session.select(patterns), quiet=True, all_at_once=True)
    bulk.live = bulk.live and show_progress
    if not bulk.run(ask, session.pool.cancel):
        raise Stopped
    cluster = query.compose(site, results, bulk.errors)
    cluster.instances = instances.by_node
    cluster.provider_errors = instances.errors
    served = cluster.facts.get(site.master.name, ClusterStatus()).site
    cluster.site_file_differs = bool(served) and not same_settings(
        served, session.site_file.read_text(encoding="utf-8")
    )
    cluster.kit_files = sorted(str(path) for path in session.site_file.parent.glob(f"{KIT_PREFIX}*.txt"))
    cluster.certificate = results.get(site.master.name, {}).get(read_certificate)
    cluster.own_formula = revision.digest()
    return cluster


def _ask(site: Site, node: Node, name: str) -> query.Results:
    calls = query.calls(site, name)
    if site.ingress.domain and name == site.master.name:
        calls.append(Call.of(read_certificate, site.ingress.domain))
    try:
        outcomes = node.steps(calls, dry_run=True)
    except SshError as error:
        if error.kind != "python":
            raise
        return {read_cluster_status: ClusterStatus(blank=True)}  # the bootstrap installs Python
    facts = outcomes[read_cluster_status].result
    query.refuse_busy(name, facts)
    results: query.Results = {call.function: outcomes[call.function].result for call in calls}
    if site.nodes[name].is_remote and not facts.blank:
        results[probe_tunnel] = node.query(probe_tunnel, [other.address for other in site.home_nodes.values()])
    return results
