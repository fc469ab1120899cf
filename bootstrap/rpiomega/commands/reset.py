"""`rpiomega reset`."""

from __future__ import annotations

from dataclasses import replace

import click
from pydantic import ValidationError

from rpiomega.actions import reset as resetting
from rpiomega.actions import waves
from rpiomega.commands import options
from rpiomega.errors import about_node
from rpiomega.node.steps.reset import ResetResult
from rpiomega.remote import report
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.session import Session
from rpiomega.site import Node, Site


@click.command()
@options.nodes
@options.connection()
@options.dry_run
@options.yes
@click.option("--all", "everything", is_flag=True, help="Reset all nodes of the cluster.")
@click.option("--delete-data", is_flag=True, help="Also delete Docker's volumes and the backup keys, permanently.")
@click.option("--at", metavar="ADDRESS", default="", help="The address of NODE, if it is no longer in the site file.")
@click.option("--force", is_flag=True, help="Reset NODE without contacting the other nodes, as when they are lost.")
@options.pass_session
def reset(session: Session, nodes: tuple[str, ...], everything: bool, delete_data: bool, at: str, force: bool) -> None:
    """Undo the bootstrap on a node or on the whole cluster.

    NODE first leaves the swarm, Consul and Salt; with --all the master is reset last. Your data is kept without
    --delete-data, and everything that is kept is listed. Run the command again after an interruption, or if a node was
    unreachable.
    """
    if everything == bool(nodes) or len(nodes) > 1:
        raise click.UsageError("name one node, or add --all for the whole cluster")
    if at:
        session.site = _with_node(session.site, nodes, at)
    request = resetting.Wanted(session.dry_run, delete_data, force, at)
    if everything:
        _reset_cluster(session, request)
    else:
        _reset_node(session, session.select_one(nodes[0]), request)


def _with_node(site: Site, nodes: tuple[str, ...], at: str) -> Site:
    """Return the site with a node that is no longer in its file."""
    if not nodes or nodes[0] in site.nodes:
        raise click.UsageError("--at is for a node that is not in the site file: rpiomega reset NODE --at ADDRESS")
    try:
        node = Node(name=nodes[0], address=at)
    except ValidationError as error:
        cause, _, allowed = str(error.errors()[0]["ctx"]["error"]).partition("|")
        raise click.UsageError(f"{nodes[0]} at {at}: {cause}; {allowed}") from None
    return site.model_copy(update={"nodes": {**site.nodes, node.name: node}})


def _reset_cluster(session: Session, request: resetting.Wanted) -> None:
    session.require_confirmable()
    seen = waves.look(session)
    names = [name for wave in waves.order(session.site, list(session.site.nodes), seen.leader) for name in wave]
    session.say(f"cluster {session.site.cluster} will be reset in this order: {', '.join(names)}")
    session.say(*(f"{name}: unreachable, not reset: {error.cause}" for name, error in seen.errors.items()))
    if not (session.yes or session.dry_run):
        preview = session.bulk(names, quiet=True, all_at_once=True)
        _print_data(session, resetting.whole(session, preview, seen, replace(request, dry_run=True)))
        if not session.confirm():
            return
    bulk = session.bulk(names, all_at_once=True)
    _finish(session, bulk, resetting.whole(session, bulk, seen, request), request)


def _reset_node(session: Session, name: str, request: resetting.Wanted) -> None:
    results: dict[str, ResetResult] = {}

    def run(reset: resetting.One) -> Bulk:
        results.clear()
        return session.run([name], lambda row: results.update({name: reset.run(row)}))

    node_reset = resetting.One(session, name, request)
    with about_node(name):
        node_reset.refuse_master()
    session.require_confirmable()
    if session.dry_run or not session.yes:
        session.warn(f"querying {name}...")
    if not (session.yes or session.dry_run):
        run(resetting.One(session, name, replace(request, dry_run=True))).check()
        _print_data(session, results)
        if not session.confirm():
            return
    _finish(session, run(node_reset), results, request)
    if not session.dry_run and node_reset.left_to_do():
        session.say("left to do:", *(f"  {line}" for line in node_reset.left_to_do()))


def _print_data(session: Session, results: dict[str, ResetResult]) -> None:
    """Print which of the owner's data is kept, and which is deleted."""
    for name, result in results.items():
        session.say(*(f"{name}: {path} stays: {content}" for path, content in result.kept.items()))
        session.say(*(f"{name}: {path} is DELETED: {content}" for path, content in result.deletes.items()))


def _finish(session: Session, bulk: Bulk, results: dict[str, ResetResult], request: resetting.Wanted) -> None:
    session.say(*report.notes(bulk))
    if session.dry_run:
        for row in bulk.rows.values():
            session.say(*(f"{row.name}: would: {line}" for lines in row.diffs.values() for line in lines))
        _print_data(session, results)
    else:
        for name, result in results.items():
            session.say(*resetting.stays(name, session.site.nodes[name].address, result, request.delete_data))
        session.say(resetting.summary(results, list(bulk.errors)))
    bulk.check()
