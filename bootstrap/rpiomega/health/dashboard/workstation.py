"""What `rpiomega dashboard` gets over SSH: a snapshot, or the password of the cluster's page."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from omega.health.monitoring.history import History, read_metric_history
from omega.system import layout
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.health.dashboard.gauges import HISTORY_QUERY
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.status.gather import gather
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell
from rpiomega.site import instances, load


def take(session: Session) -> DashboardSnapshot:
    """Query all nodes, and meanwhile Prometheus in one more SSH job. Raise Stopped if interrupted."""
    history_node = session.site.history_node
    _ = session.pool  # created on first use, which must not happen in two threads at once
    with ThreadPoolExecutor(1) as background:
        history = background.submit(_read_history, session, history_node)
        cluster = gather(session, show_progress=False)
        try:
            return DashboardSnapshot(cluster, history.result())
        except NodeError as error:
            return DashboardSnapshot(cluster, history_error=error)


def take_again(session: Session) -> DashboardSnapshot:
    """Return `take` for the site file as it is now. Raise SiteError if it has become invalid."""
    session.site = instances.located(load(session.site_file))
    return take(session)


def _read_history(session: Session, node: str) -> History:
    return session.node(node).query(read_metric_history, *HISTORY_QUERY) if node else History()


def read_password(session: Session) -> str:
    """Return the password of the cluster's page, from the master.

    :raises BadInput: the site has no ingress, or a public page
    :raises Refused: ``not_applied``
    """
    ingress = session.site.ingress
    if not ingress.address or ingress.dashboard == "public":
        cause = "the page has no password" if ingress.address else "the page needs ingress.address"
        raise BadInput(f"{session.site_file}: {cause}", "see `rpiomega help monitoring the-dashboard`")
    remote = session.master().remote
    result = remote.run(remote.as_root(shell("cat", f"{layout.SECRETS}/{layout.DASHBOARD_PASSWORD}")))
    if result.returncode:
        raise Refused("not_applied", "the cluster has no page yet", "rpiomega apply")
    return result.stdout.decode(errors="replace").strip()
