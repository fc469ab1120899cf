"""`rpiomega move-master`."""

from __future__ import annotations

import click

from rpiomega.actions.move_master import run
from rpiomega.commands import options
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
    if run.move_master(session, session.select_one(name)):
        master, option = session.site.master.name, session.site_option
        commands = ["backup master FILE"]
        if session.site.backup.bucket:
            session.say("the former master knew all B2 keys: `rpiomega backup init` replaces them")
            commands = ["backup init", "backup now", "backup kit", *commands]
        session.say(f"{master} is the master; next: {'; '.join(f'rpiomega {name}{option}' for name in commands)}")
