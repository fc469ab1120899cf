"""`rpiomega alerts test`: send an alert to all receivers."""

from __future__ import annotations

from rpiomega.errors import BadInput, about_node
from rpiomega.node.steps.alerts import SendTestAlert
from rpiomega.remote.session import Session


def send_test_alert(session: Session) -> list[str]:
    """Send an alert through Alertmanager on the monitoring node; return the receivers, all of which have accepted it.

    :raises BadInput: the site file has no receiver
    :raises NodeError: Alertmanager does not run, or a receiver has failed
    """
    site = session.site
    if not (site.monitoring.heartbeat or any(site.monitoring.alerts.model_dump().values())):
        raise BadInput(f"{session.site_file} has no receiver in monitoring.alerts", "see docs/how-to/monitoring.md")
    with about_node(site.monitoring_node):
        return session.node(site.monitoring_node).step(SendTestAlert(site.cluster))
