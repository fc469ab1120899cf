"""`rpiomega shutdown`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session
from rpiomega.repair import shutdown as action


@options.command()
@options.nodes
@options.connection()
@options.dry_run
@options.yes
@click.option("--force", is_flag=True, help="Also power off nodes that the others need for their quorum.")
@options.pass_session
def shutdown(session: Session, nodes: tuple[str, ...], force: bool) -> None:
    """Power off the cluster or some of its nodes.

    Switch the nodes on in any order to bring the cluster back with its services. The command refuses if the remaining
    nodes would lose a quorum. Remote nodes stay on, unless they are named.
    """
    names = session.select(nodes) if nodes else None
    for name in set(names or ()) & set(session.site.cloud_nodes):
        raise BadInput(f"{name} is a cloud node, which ends when it is powered off", f"rpiomega cloud down {name}")
    action.shutdown(session, names, force)
