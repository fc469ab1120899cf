"""`rpiomega alerts test`: send an alert to all receivers."""

from __future__ import annotations

from omega.health.monitoring.alerts import await_samples, deliver_test_alert
from rpiomega.errors import BadInput, Refused, about_node
from rpiomega.remote import states
from rpiomega.remote.session import Session


def send_test_alert(session: Session) -> list[str]:
    """Send an alert through Alertmanager on the monitoring node; return the receivers, all of which have accepted it.

    The state `alerts` is applied first: otherwise, a secret file that was edited since the last apply would not be
    tested.

    :raises BadInput: the site file has no receiver
    :raises Refused: ``not_applied``: the master's site file lacks a receiver
    :raises NodeError: the state or a receiver has failed, or Prometheus records no samples
    """
    site = session.site
    configured = site.monitoring.receivers
    if not configured:
        raise BadInput(f"{session.site_file} has no receiver in monitoring.alerts", "see `rpiomega help monitoring`")
    states.apply_on_node(session, site.monitoring_node, ["alerts"])
    with about_node(site.monitoring_node):
        node = session.node(site.monitoring_node)
        if site.history_node:
            node.invoke(await_samples)
        receivers = node.invoke(deliver_test_alert, site.cluster)
    if deputy := site.monitoring_deputy:  # it has its own copy of the secrets
        states.apply_on_node(session, deputy, ["alerts"])
    if untested := ", ".join(sorted(configured.difference(receivers))):
        raise Refused("not_applied", f"the cluster does not have the receiver {untested} yet", "rpiomega apply")
    return receivers
