"""`rpiomega kept`. The errors are those of its plans."""

from __future__ import annotations

from omega.apps.data.kept import KeptData
from omega.apps.records import in_progress
from omega.plans import kept
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.remote.session import Session


def list_kept(session: Session, app: str) -> list[KeptData]:
    """Return the kept data of an app; for "", of all apps."""
    return kept.list_kept(SshCluster(session), app)


def restore_kept(session: Session, app: str, name: str, timeout: int, allow: tuple[str, ...]) -> None:
    """Restore kept data after a confirmation. `timeout`: seconds for its services to become ready."""
    if app not in session.site.all_nodes:
        records.require_own(session, app)
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(app, timeout):
        cluster.execute(kept.prepare_restore(cluster, app, name, timeout, allow))


def delete_kept(session: Session, app: str, name: str) -> None:
    """Delete kept data after a confirmation."""
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(app, in_progress.DEFAULT_TIMEOUT):
        cluster.execute(kept.prepare_deletion(cluster, app, name))
