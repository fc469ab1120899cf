"""`rpiomega shutdown`."""

from __future__ import annotations

import click

from rpiomega.actions import shutdown as action
from rpiomega.commands import options
from rpiomega.remote.session import Session


@click.command()
@options.nodes
@options.connection()
@options.dry_run
@options.yes
@click.option("--force", is_flag=True, help="Also power off nodes that the others need for their quorum.")
@options.pass_session
def shutdown(session: Session, nodes: tuple[str, ...], force: bool) -> None:
    """Power off the cluster or some of its nodes.

    Switch the nodes on in any order to bring the cluster back with its services. The command refuses if the remaining
    nodes would lose a quorum.
    """
    action.shutdown(session, session.select(nodes) if nodes else None, force)
