"""`rpiomega accept`."""

from __future__ import annotations

from rpiomega.commands import options
from rpiomega.output import terminal
from rpiomega.remote.session import Session
from rpiomega.setup.accept import accept as accept_keys


@options.command()
@options.nodes
@options.connection()
@options.pass_session
def accept(session: Session, nodes: tuple[str, ...]) -> None:
    """Verify the minions' keys and accept them on the master.

    Each key on the master is compared with the key on its node, which is read over SSH.
    """
    bulk = session.bulk(session.select(nodes))
    keys = accept_keys(session, bulk)
    session.say(*bulk.notes())
    terminal.keys(session.console, keys)
    bulk.check()
    session.say(f"next: rpiomega apply{session.site_option}")
