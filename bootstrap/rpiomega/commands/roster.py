"""`rpiomega roster`."""

from __future__ import annotations

import click
import yaml

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.remote.ssh_config import ISOLATION, NO_MULTIPLEXING
from rpiomega.site.roster import roster as build_roster


@options.command()
@options.site
@options.pass_session
def roster(session: Session) -> None:
    """Print a roster for salt-ssh.

    The roster lists every node with its address and the login that the bootstrap uses.
    """
    entries = build_roster(session.site, session.site_file.resolve().parent, ISOLATION | NO_MULTIPLEXING)
    click.echo(yaml.safe_dump(entries, sort_keys=False), nl=False)
