"""`rpiomega reset`."""

from __future__ import annotations

import click
from pydantic import ValidationError

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.repair import reset as reset_action
from rpiomega.site import Site, SiteNode


@options.command()
@options.nodes
@options.connection()
@options.dry_run
@options.yes
@click.option("--all", "everything", is_flag=True, help="Reset all nodes of the cluster.")
@click.option("--delete-data", is_flag=True, help="Also delete all of Docker's data and the backup keys, permanently.")
@click.option("--at", metavar="ADDRESS", default="", help="The address of NODE, if it is no longer in the site file.")
@click.option("--force", is_flag=True, help="Do not contact the other nodes; with --all, skip unreachable nodes.")
@options.pass_session
def reset(session: Session, nodes: tuple[str, ...], everything: bool, delete_data: bool, at: str, force: bool) -> None:
    """Remove rpiomega from a node or from the whole cluster.

    The node leaves the cluster, applies the `clean` states and removes Salt. Its address, its SSH access and your data
    are kept, and the command lists what is kept. With --all the swarm's secrets and configs are lost. Run the command
    again to resume after an interruption.
    """
    if everything == bool(nodes) or len(nodes) > 1:
        raise click.UsageError("name one node, or add --all for the whole cluster")
    if at:
        session.site = _with_node(session.site, nodes, at)
    names = session.select() if everything else [session.select_one(nodes[0])]
    reset_action.reset(session, reset_action.ResetRequest(names, delete_data, force))


def _with_node(site: Site, nodes: tuple[str, ...], at: str) -> Site:
    """Return the site with a node that is no longer in its file."""
    if not nodes or nodes[0] in site.nodes:
        raise click.UsageError("--at is for a node that is not in the site file: rpiomega reset NODE --at ADDRESS")
    try:
        node = SiteNode(name=nodes[0], address=at)
    except ValidationError as error:
        cause, _, allowed = str(error.errors()[0]["ctx"]["error"]).partition("|")
        raise click.UsageError(f"{nodes[0]} at {at}: {cause}; {allowed}") from None
    return site.model_copy(update={"nodes": {**site.nodes, node.name: node}})
