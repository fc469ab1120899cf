"""`rpiomega upgrade`."""

from __future__ import annotations

from typing import Any

import click

from rpiomega.actions.upgrade import LOG, Options, Upgrade, lines, salt_line, salt_turns
from rpiomega.commands import options
from rpiomega.errors import BadInput, ChecksFailed, about_node
from rpiomega.provision.bootstrap import Bootstrap
from rpiomega.remote import report
from rpiomega.remote.session import Session
from rpiomega.site.load import unknown_node

COMPONENTS = ("docker", "consul", "b2", "os", "all", "salt")


@click.command()
@click.argument("component", type=click.Choice(COMPONENTS), default="all")
@options.connection()
@options.dry_run
@click.option("--canary", metavar="NODE", default="", help="The node to upgrade first.")
@click.option("--skip", metavar="NODE", multiple=True, help="A node to skip, such as a broken one.")
@click.option("--no-reboot", is_flag=True, help="Do not reboot nodes, even if an update requires it.")
@click.option("--no-backup", is_flag=True, help="Do not back up each node first.")
@options.pass_session
def upgrade(
    session: Session, component: str, canary: str, skip: tuple[str, ...], no_reboot: bool, no_backup: bool
) -> None:
    """Upgrade the nodes, one at a time.

    Installs the releases that the site file names. The argument selects a component: docker, consul, b2, or os for the
    system's packages. The default is all four. Each node is drained before its engine stops or it reboots, and must be
    healthy again before the next node starts. Run the command again to resume after an interruption.

    salt is upgraded by the bootstrap: the master and the canary first, then the other nodes. No service stops.
    """
    site = session.site
    if problem := unknown_node(site, filter(None, (canary, *skip))):
        raise BadInput(problem)
    if canary in skip:
        raise click.UsageError(f"--canary and --skip both name {canary}")
    if component == "salt":
        _upgrade_salt(session, canary, skip)
        return
    names = [name for name in site.nodes if name not in skip]
    if session.dry_run:
        session.warn(f"querying {report.count(len(names), 'node')}...")
    with about_node(site.master.name):
        run = Upgrade(session, Options(component, canary, skip, not no_reboot, not no_backup, session.user))
        if session.dry_run:
            _print_plan(session, run.plan(), names)
            return
        if run.bring_site(dry_run=False):
            session.say(f"{session.site_file} sent to the master")
        bulk = session.bulk(session.select(), all_at_once=True)
        run.run(bulk)
    session.say(*report.notes(bulk))
    bulk.check()
    session.say(f"the log of all steps is on {site.master.name}: {LOG}")


def _upgrade_salt(session: Session, canary: str, skip: tuple[str, ...]) -> None:
    master = session.site.master.name
    if master in skip:
        raise BadInput(f"{master} cannot be skipped: no minion may run a newer Salt than the master")
    for names in salt_turns(session.site, canary, skip):
        if session.dry_run:
            session.warn(f"querying {report.count(len(names), 'node')}...")
        bulk = session.bulk(names, quiet=session.dry_run)
        Bootstrap(session).run(bulk)
        if session.dry_run:
            session.say(*(f"{row.name}: {salt_line(row)}" for row in bulk.rows.values() if row.state == "done"))
        else:
            session.say(*report.notes(bulk))
        bulk.check()


def _print_plan(session: Session, plan: dict[str, Any], names: list[str]) -> None:
    session.say(*lines(plan["steps"], names))
    for cause, hint in plan["problems"]:
        session.warn(f"cannot start: {cause}", f"  next: {hint}")
    if plan["problems"]:
        raise ChecksFailed
