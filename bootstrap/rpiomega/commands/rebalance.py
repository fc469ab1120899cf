"""`rpiomega rebalance`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.repair import maintenance as action


@options.command()
@options.connection()
@options.dry_run
@options.as_json
@click.option("--all", "all_services", is_flag=True, help="Include services that stop before they start again.")
@click.option("--timeout", type=click.IntRange(1), default=600, show_default=True, help="Seconds for each task.")
@options.pass_session
def rebalance(session: Session, all_services: bool, timeout: int) -> None:
    """Spread the tasks of services evenly over the nodes.

    Use this after a node was offline. A task moves only if its node runs at least two more tasks of the service than
    another suitable node. Without --all only services with `order: start-first` move, so that no request fails.
    """
    result = action.rebalance(session, all_services, timeout)
    if session.as_json:
        options.print_json(result)
        return
    session.say(*str(result["comment"]).splitlines())
    for service, reason in result["skipped"].items():
        session.say(f"  not moved: {service}: {reason}")
