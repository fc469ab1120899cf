"""`rpiomega move-master`."""

from __future__ import annotations

import contextlib

import click

from omega.core.errors import Failure
from rpiomega.actions.move_master.run import Run
from rpiomega.actions.move_master.turn import turn
from rpiomega.commands import options
from rpiomega.errors import BadInput, Stopped
from rpiomega.remote.session import Session


@click.command()
@click.argument("name", metavar="NODE")
@options.connection()
@options.dry_run
@options.yes
@options.pass_session
def move_master(session: Session, name: str) -> None:
    """Move the Salt master to another node.

    Give NODE the role master in the site file first. Services keep running. The new master gets the old master's keys
    and secrets, so that every minion trusts it. The old master keeps its other roles, and stays the master until the
    new master responds. Run the command again to resume after an interruption.
    """
    session.require_confirmable()
    name, site = session.select_one(name), session.site
    if name != site.master.name:
        cause = f"{session.site_file} gives the role master to {site.master.name}"
        raise BadInput(f"{cause}: give that role to {name} there, then run this again")
    with contextlib.ExitStack() as locks:
        run = Run(session)
        locks.enter_context(turn(session.node(name).remote, name))
        plan = run.look()
        if run.old != name and run.old in run.found:
            # Another site file may name another new master.
            locks.enter_context(turn(session.node(run.old).remote, run.old))
        if not plan.steps:
            session.say(f"{name} is the master, and all minions are connected to it: nothing to do")
            return
        session.say(*(f"  {number}. {plan.text(step, name)}" for number, step in enumerate(plan.steps, 1)))
        if not session.confirm():
            return
        try:
            run.do(plan)
        except (Failure, Stopped, KeyboardInterrupt) as error:
            state = f"{run.working} is the master now" if run.working else "No master is running; services continue"
            error.add_note(f"{state}. Run the same command again to resume.")
            raise
    backup = ", rpiomega backup now" if site.backup.bucket else ""
    session.say(f"{name} is the master; next: rpiomega save-master FILE{backup}")
