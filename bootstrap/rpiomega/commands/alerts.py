"""`rpiomega alerts test`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.health.alerts import send_test_alert
from rpiomega.remote.session import Session


@click.group(cls=options.SectionedGroup)
def alerts() -> None:
    """Test the delivery of alerts."""


@alerts.command("test")
@options.connection()
@options.pass_session
def send_test(session: Session) -> None:
    """Send a test alert to every receiver, and a request to the heartbeat's URL.

    The alert takes the path of a real alert from Alertmanager on the monitoring node, with the settings of the last
    `rpiomega apply`. If a receiver rejects it, the command fails with the receiver's response.
    """
    session.say(f"The test alert was accepted by: {', '.join(send_test_alert(session))}")
