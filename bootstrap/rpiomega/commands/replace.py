"""`rpiomega replace`."""

from __future__ import annotations

from typing import Any

import click

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.repair.replace import ReplaceRequest
from rpiomega.repair.replace import replace as replace_node


@options.command()
@click.argument("name", metavar="NODE", type=options.NODE)
@options.connection()
@options.dry_run
@options.yes
@click.option("--host", default="", metavar="ADDRESS", help="The new board's current address, if not that of NODE.")
@click.option("--from", "source", type=options.KitOrArchive(), help="For the master: its archive or the recovery kit.")
@options.passphrase_file
@options.disk
@options.admin_key
@options.at
@click.option("--new-swarm", is_flag=True, help="For the master, if it was the only manager: create a new swarm.")
@click.option("--compromised", is_flag=True, help="For the master, if it was stolen: replace all its secrets.")
@options.pass_session
def replace(session: Session, **request: Any) -> None:
    """Replace a dead node with a blank board.

    The board gets the name, address, roles and labels of NODE, and its data from the backups. Switch the old board off
    and the new board on; leave the site file unchanged. Run the command again to resume after an interruption.
    If the master still runs, the command refuses, and lists the commands that retire it without losing data.

    With backups, the node keeps its repository and gets new credentials. Without the admin key, an old B2 key stays
    valid until you run `rpiomega backup init`, and the exit code is 1.
    """
    if replace_node(session, ReplaceRequest(**request)):
        backup = f"; rpiomega backup now{session.site_option}" if session.site.backup.enabled else ""
        session.say(f"{request['name']} is replaced; next: rpiomega status{session.site_option}{backup}")
