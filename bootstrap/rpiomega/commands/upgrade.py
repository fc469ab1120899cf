"""`rpiomega upgrade`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.remote.session import Session
from rpiomega.repair import upgrade as action

COMPONENTS = ("docker", "consul", "traefik", "b2", "os", "all")


@options.command()
@click.argument("component", type=click.Choice(COMPONENTS), default="all")
@options.connection()
@options.dry_run
@click.option("--skip", type=options.NODE, multiple=True, help="A node to skip, such as a broken one.")
@click.option("--no-reboot", is_flag=True, help="Do not reboot nodes, even if an update requires it.")
@click.option("--no-backup", is_flag=True, help="Do not require a recent backup of each node.")
@options.pass_session
def upgrade(session: Session, component: str, skip: tuple[str, ...], no_reboot: bool, no_backup: bool) -> None:
    """Upgrade the nodes, one at a time.

    Installs the releases that the site file names. The argument selects a component: docker, consul, traefik, b2, or
    os for the system's packages. The default is all. Each node is drained before its engine stops or it reboots, and
    must be healthy again before the next node starts. Run the command again to resume after an interruption.

    To upgrade Salt, set `salt.version` and run `rpiomega up`.
    """
    action.upgrade(session, action.UpgradeOptions(component, skip, reboot=not no_reboot, backup=not no_backup))
