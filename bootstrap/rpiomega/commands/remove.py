"""`rpiomega remove`."""

from __future__ import annotations

import re
from collections.abc import Callable

import click

from rpiomega.backup.account import AdminKey
from rpiomega.backup.backup_access import KeyRevocation
from rpiomega.commands import options
from rpiomega.errors import BadInput, about_node
from rpiomega.remote.phases import run_phases
from rpiomega.remote.session import Session
from rpiomega.repair.evict import GUIDE, evict
from rpiomega.repair.remove import Removal, RemovalRequest, entry_in_site_file
from rpiomega.site.values import Name


@options.command()
@click.argument("name", metavar="NODE", type=options.NODE)
@options.connection()
@options.dry_run
@options.overwrite
@options.yes
@click.option("--force-dead", is_flag=True, help="The node is unreachable and will never return.")
@click.option("--compromised", is_flag=True, help="The node was stolen or broken into: evict it and rotate secrets.")
@options.admin_key
@options.pass_session
def remove(
    session: Session, name: str, force_dead: bool, compromised: bool, admin_key: Callable[[], AdminKey | None]
) -> None:
    """Remove a node from the cluster.

    Delete NODE from the site file first. A reachable node is drained and demoted, then leaves the swarm, Consul and
    Salt. The command refuses if the swarm or Consul would lose its quorum. Run it again to resume after an
    interruption.

    With --compromised, NODE is never contacted and may still be running. The command comments it out in the site file,
    revokes its credentials, rotates the secrets that it shared with other nodes, and lists those that you must change.
    """
    _validate(session, name, compromised)
    if compromised:
        evict(session, name, force_dead, admin_key)
        return
    if name in session.site.cloud_nodes:
        raise BadInput(f"{name} is a cloud node", f"rpiomega cloud down {name}{session.site_option}")
    if name in session.site.nodes:
        raise entry_in_site_file(session, name)
    removal = Removal(session, RemovalRequest(name, force_dead))
    keys = KeyRevocation(session, [name], admin_key)
    with about_node(name):
        completed = run_phases(session, [*removal.phases(), *keys.phases()], confirm=True)
    if completed and not removal.facts.removed:
        session.say("Next steps:", *(f"  {step}" for step in removal.next_steps()))
    keys.require_complete(f"{name} is removed")


def _validate(session: Session, name: str, compromised: bool) -> None:
    if not re.fullmatch(Name.__metadata__[0].func.pattern, name):
        raise BadInput(f"{name} is not a valid node name", "`rpiomega status` lists the nodes")
    if name == session.site.master.name:
        hint = f"the role stays with its node; to change the board: rpiomega replace {name} --from FILE"
        if compromised:
            hint = f"connect a blank board, and run `rpiomega replace {name} --from FILE --compromised`; see {GUIDE}"
        raise BadInput(f"{name} is the master", hint)
