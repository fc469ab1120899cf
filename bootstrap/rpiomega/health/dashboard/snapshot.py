"""The data of one version of the page."""

from __future__ import annotations

from dataclasses import dataclass, field

from omega.health.monitoring.history import History
from rpiomega.errors import NodeError
from rpiomega.health.status.view import ClusterView


@dataclass(frozen=True)
class DashboardSnapshot:
    """The cluster view of `rpiomega status`, and the history or the error that prevented reading it."""

    cluster: ClusterView
    history: History = field(default_factory=History)
    history_error: NodeError | None = None
