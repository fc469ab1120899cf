"""`rpiomega kept`, and `start --without-quorum`. The errors are those of their plans."""

from __future__ import annotations

from omega.apps.node.kept import KeptSnapshot
from omega.apps.records import in_progress
from omega.plans import kept
from omega.plans.override import plan_override
from rpiomega.actions.deploy import lock, records
from rpiomega.actions.deploy.cluster import SshCluster
from rpiomega.errors import Refused
from rpiomega.remote.session import Session


def list_kept(session: Session, app: str) -> list[KeptSnapshot]:
    """Return the kept snapshots of an app; for "", of all apps."""
    cluster = SshCluster(session)
    replicas = cluster.read_replicas()
    if cluster.site.has_pools and not replicas.pools:
        raise Refused("no_node", "no manager with a pool responds", "rpiomega status")
    return kept.list_kept(cluster, replicas, app)


def restore_kept(session: Session, app: str, name: str, timeout: int) -> None:
    """Start an app from a kept snapshot after a confirmation. `timeout`: seconds for its services to become ready."""
    records.require_own(session, app)
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(app, timeout):
        cluster.execute(kept.plan_restore(kept.gather_restore(cluster, app, name, timeout)))


def delete_kept(session: Session, app: str, name: str) -> None:
    """Delete a kept snapshot after a confirmation."""
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(app, in_progress.DEFAULT_TIMEOUT):
        cluster.execute(kept.plan_deletion(cluster, app, name))


def start_without_quorum(session: Session, app: str, timeout: int) -> None:
    """Run a replicated app on the last manager after a confirmation. `timeout`: as for `restore_kept`."""
    session.require_confirmable()
    cluster = SshCluster(session)
    records.require_own(session, app)
    with lock.hold_unless_master_down(session, app, timeout):
        cluster.execute(plan_override(cluster.site, cluster.read_replicas(), app, timeout))
