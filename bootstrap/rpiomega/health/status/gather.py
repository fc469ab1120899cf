"""Gathers the facts for `rpiomega status` from the nodes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from omega.board.network.tunnel import probe_tunnel
from omega.health.facts.model import NodeFacts
from omega.health.facts.node import read_facts
from rpiomega import revision
from rpiomega.errors import Stopped
from rpiomega.health.status import view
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
    facts: dict[str, NodeFacts] = {}
    tunnel_failures: dict[str, list[str]] = {}

    def ask(row: Row) -> None:
        node = session.node(row.name, row)
        answer = _ask(site, node, row.name)
        if site.nodes[row.name].is_remote and not answer.blank:
            tunnel_failures[row.name] = node.query(probe_tunnel, [other.address for other in site.home_nodes.values()])
        facts[row.name] = answer

    bulk = session.bulk(session.select(patterns), quiet=True, all_at_once=True)
    bulk.live = bulk.live and show_progress
    with ThreadPoolExecutor(1) as background:
        own_formula = background.submit(revision.digest)
        if not bulk.run(ask, session.pool.cancel):
            raise Stopped
    cluster = view.compose(site, facts, bulk.errors)
    cluster.tunnel_failures = tunnel_failures
    cluster.instances = instances.by_node
    cluster.provider_errors = instances.errors
    if served := cluster.master.site:
        own = session.site_file.read_text(encoding="utf-8")
        cluster.site_file_differs = served != own and not same_settings(served, own)
    cluster.kit_files = sorted(str(path) for path in session.site_file.parent.glob(f"{KIT_PREFIX}*.txt"))
    cluster.own_formula = own_formula.result()
    return cluster


def _ask(site: Site, node: Node, name: str) -> NodeFacts:
    try:
        facts = node.query(read_facts, view.request(site, name))
    except SshError as error:
        if error.kind != "python":
            raise
        return NodeFacts(blank=True)  # the bootstrap installs Python
    view.refuse_busy(name, facts)
    return facts
