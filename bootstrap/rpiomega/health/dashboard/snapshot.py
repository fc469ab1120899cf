"""Gathers the data of one version of the page."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from rpiomega.errors import NodeError
from rpiomega.health.dashboard.gauges import READ_HISTORY
from rpiomega.health.status.gather import gather
from rpiomega.health.status.view import ClusterView
from rpiomega.node.steps.history import History
from rpiomega.remote.session import Session


@dataclass(frozen=True)
class Snapshot:
    """The cluster view of `rpiomega status`, and the history or the error that prevented reading it."""

    cluster: ClusterView
    history: History = field(default_factory=History)
    history_error: NodeError | None = None


def take(session: Session) -> Snapshot:
    """Query all nodes, and meanwhile Prometheus in one more SSH job. Raise Stopped if interrupted."""
    monitoring_node = session.site.monitoring_node
    _ = session.pool  # created on first use, which must not happen in two threads at once
    with ThreadPoolExecutor(1) as background:
        history = background.submit(_read_history, session, monitoring_node)
        cluster = gather(session, show_progress=False)
        try:
            return Snapshot(cluster, history.result())
        except NodeError as error:
            return Snapshot(cluster, history_error=error)


def _read_history(session: Session, node: str) -> History:
    return session.node(node).step(READ_HISTORY, dry_run=True) if node else History()
