"""`rpiomega rebuild`."""

from __future__ import annotations

import time

import click

from rpiomega.commands import options
from rpiomega.errors import BadInput, ChecksFailed
from rpiomega.remote import states
from rpiomega.remote.cloud import inventory
from rpiomega.remote.session import Session
from rpiomega.repair import rebuild as action


@options.command()
@options.connection()
@options.dry_run
@options.yes
@click.option("--data", multiple=True, metavar="APP=NODE", help="Use this node's copy, if several nodes have one.")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="With --data: give a permission back, or `all`.")
@click.option("--without", multiple=True, metavar="NODE", help="Leave out a node that is lost.")
@options.pass_session
def rebuild(session: Session, data: tuple[str, ...], allow: tuple[str, ...], without: tuple[str, ...]) -> None:
    """Recreate the swarm and Consul on the running boards.

    Cures an expired certificate or a damaged Raft log. It needs no backup, and changes no app's data. Before it asks,
    it lists what was made by hand and will not return. Run the command again after an interruption.
    """
    started = time.monotonic()
    choices = parse_data(session, data)
    inventory.refresh(session)
    run = action.rebuild(session, choices, session.select(without) if without else [], allow)
    if run:
        print_result(session, run, started)


def parse_data(session: Session, data: tuple[str, ...]) -> dict[str, str]:
    """Return app -> node for the values of --data. Raise BadInput."""
    choices = {}
    for choice in data:
        app, _, node = choice.partition("=")
        if not node:
            raise BadInput(f"--data {choice} names no node", "write --data APP=NODE")
        choices[app] = session.select_one(node)
    return choices


def print_result(session: Session, run: action.Rebuild, started: float) -> None:
    """Print the outcome of a rebuild that began at the monotonic time `started`. Raise ChecksFailed."""
    session.say(*run.reminders(), *run.problems())
    if states.failed_nodes(run.results):
        session.say(f"The swarm and Consul are rebuilt. Fix the following, then: rpiomega apply{session.site_option}")
    states.print_result(session, run.results, started, changes=False)
    if run.problems():
        raise ChecksFailed
