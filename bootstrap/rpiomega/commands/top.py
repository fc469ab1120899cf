"""`rpiomega top`."""

from __future__ import annotations

from dataclasses import asdict

import click

from rpiomega.commands import options
from rpiomega.errors import BadInput
from rpiomega.health.top import run as action
from rpiomega.health.top import tables as render
from rpiomega.output import report
from rpiomega.remote.session import Session


@options.command()
@click.argument("name", default="", metavar="[APP|STACK|NODE]", type=options.NODE)
@click.option(
    "--timeout",
    "seconds",
    type=click.IntRange(1),
    default=10,
    show_default=True,
    help="Seconds for counting files. A size that is not complete by then is shown as `>12 GB`, or `?`.",
)
@options.connection(wait=0)
@options.as_json
@options.pass_session
def top(session: Session, name: str, seconds: int) -> None:
    """Show the CPU, memory and disk space that each app and node uses.

    With an app or a stack, show its services and folders. With a node, show also its single daemons. CPU is in percent
    of all cores together. Changes nothing. Exits with 1 if a node does not answer, after showing the others.
    """
    is_node = name in session.site.all_nodes
    deployment = "" if is_node else name
    nodes = session.select([name]) if is_node else session.select()
    answers, run = action.measure(session, nodes, deployment, seconds)
    if deployment:
        found = render.select(answers, deployment)
        if not found:
            run.check()
            raise BadInput(f"there is no app, stack or node {name}", "`rpiomega top` lists them")
        answers = found

    if session.as_json:
        options.print_json({node: asdict(resources) for node, resources in answers.items()})
    elif deployment:
        session.say(*render.services(answers))
    elif len(answers) > report.MAX_LISTED_NODES:
        session.say(*render.nodes(answers), "", "`rpiomega top NODE` shows the apps and disks of a node.")
    elif answers:
        session.say(*render.overview(answers, with_units=is_node))
    run.check()
