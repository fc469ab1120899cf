"""Gathers the facts for `rpiomega status` from the nodes."""

from __future__ import annotations

from rpiomega.errors import Refused, Stopped
from rpiomega.health.status import view
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import SshError
from rpiomega.site.document import same_settings


def gather(session: Session, names: list[str], show_progress: bool = True) -> view.ClusterView:
    """Query nodes in parallel; return the cluster view, with the unreachable nodes. Raise Stopped if interrupted."""
    site = session.site
    facts: dict[str, ClusterStatus] = {}
    backups: dict[str, BackupState] = {}

    def query(row: Row) -> None:
        facts[row.name], backup = _query(session, row)
        if backup:
            backups[row.name] = backup

    bulk = session.bulk(names, quiet=True, all_at_once=True)
    bulk.live = bulk.live and show_progress
    if not bulk.run(query, session.pool.cancel):
        raise Stopped
    cluster = view.compose(site, facts, bulk.errors, backups)
    served = facts.get(site.master.name, ClusterStatus()).site
    cluster.site_file_differs = bool(served) and not same_settings(
        served, session.site_file.read_text(encoding="utf-8")
    )
    return cluster


def _query(session: Session, row: Row) -> tuple[ClusterStatus, BackupState | None]:
    node = session.node(row.name, row)
    backup_steps = [ReadBackupState()] if session.site.backup.bucket else []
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
