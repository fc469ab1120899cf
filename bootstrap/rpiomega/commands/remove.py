"""`rpiomega remove`."""

from __future__ import annotations

import re

import click

from rpiomega.actions.remove import Removal, RemovalRequest, site_entry
from rpiomega.commands import options
from rpiomega.errors import BadInput, about_node
from rpiomega.remote.phases import run_phases
from rpiomega.remote.session import Session
from rpiomega.site.values import Name


@click.command()
@click.argument("name", metavar="NODE")
@options.connection()
@options.dry_run
@options.yes
@click.option("--force-dead", is_flag=True, help="The node is unreachable and will never return.")
@options.pass_session
def remove(session: Session, name: str, force_dead: bool) -> None:
    """Remove a node from the cluster.

    Delete NODE from the site file first. A reachable node is drained and demoted, then leaves the swarm, Consul and
    Salt. The command refuses if the swarm or Consul would lose its quorum. Run it again to resume after an
    interruption.
    """
    _validate(session, name)
    removal = Removal(session, RemovalRequest(name, force_dead))
    with about_node(name):
        completed = run_phases(session, removal.phases(), confirm=True)
    if completed and not removal.facts.removed:
        session.say("Next steps:", *(f"  {step}" for step in removal.next_steps()))


def _validate(session: Session, name: str) -> None:
    if not re.fullmatch(Name.__metadata__[0].func.pattern, name):
        raise BadInput(f"{name} is not a valid node name", "`rpiomega status` lists the nodes")
    if name == session.site.master.name:
        hint = "first run `rpiomega move-master NODE`; if its card died, see docs/how-to/restore.md"
        raise BadInput(f"{name} is the master", hint)
    if line := site_entry(session.site, session.site_file, name):
        hint = f"delete its entry at {line}, then run this again; for a new board, run `rpiomega replace {name}`"
        raise BadInput(f"{name} is still in the site file", hint)
