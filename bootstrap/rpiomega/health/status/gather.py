"""Gathers the facts for `rpiomega status` from the nodes."""

from __future__ import annotations

from rpiomega.errors import Refused, Stopped
from rpiomega.health.status import view
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.node.steps.tunnel import ProbeTunnel
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.site.document import same_settings


def gather(session: Session, names: list[str], show_progress: bool = True) -> view.ClusterView:
    """Query nodes in parallel; return the cluster view, with the unreachable nodes. Raise Stopped if interrupted."""
    site = session.site
    facts: dict[str, ClusterStatus] = {}
    backups: dict[str, BackupState] = {}
    tunnel_failures: dict[str, list[str]] = {}

    def query(row: Row) -> None:
        node = session.node(row.name, row)
        facts[row.name], backup = _query(node, row, bool(site.backup.bucket) and row.name in site.backed_up)
        if site.nodes[row.name].is_remote and not facts[row.name].blank:
            probe = ProbeTunnel([other.address for other in site.home_nodes.values()])
            tunnel_failures[row.name] = node.step(probe, dry_run=True)
        if backup:
            backups[row.name] = backup

    bulk = session.bulk(names, quiet=True, all_at_once=True)
    bulk.live = bulk.live and show_progress
    if not bulk.run(query, session.pool.cancel):
        raise Stopped
    cluster = view.compose(site, facts, bulk.errors, backups)
    cluster.tunnel_failures = tunnel_failures
    served = facts.get(site.master.name, ClusterStatus()).site
    cluster.site_file_differs = bool(served) and not same_settings(
        served, session.site_file.read_text(encoding="utf-8")
    )
    return cluster


def _query(node: Node, row: Row, has_backups: bool) -> tuple[ClusterStatus, BackupState | None]:
    backup_steps = [ReadBackupState()] if has_backups else []
    try:
        outcomes = node.steps([ReadClusterStatus(), *backup_steps], dry_run=True)
    except SshError as error:
        if error.kind != "python":
            raise
        return ClusterStatus(blank=True), None  # the bootstrap installs Python
    if daemon := outcomes[ReadClusterStatus].result.busy:
        hint = f"try again in a few minutes; if the node stays busy, see `top` on {row.name}"
        raise Refused("busy", f"the node is up, but so busy that {daemon} has not responded", hint)
    return outcomes[ReadClusterStatus].result, outcomes[ReadBackupState].result if backup_steps else None
