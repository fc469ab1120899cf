"""`rpiomega upgrade`."""

from __future__ import annotations

import functools
import getpass
import socket
import sys
from typing import TYPE_CHECKING, Any

import click

from rpiomega.actions.upgrade import LOG, Options, Upgrade, lines, salt_line, salt_turns
from rpiomega.commands.bootstrap import carry_out
from rpiomega.commands.options import asking, exit_code, over_master, read_site, ready
from rpiomega.errors import NodeError
from rpiomega.provision.bootstrap import Options as Bootstrap
from rpiomega.remote import reach, report
from rpiomega.remote.bulk import Bulk
from rpiomega.site.load import unknown_node

if TYPE_CHECKING:
    from pathlib import Path

PARTS = ("docker", "consul", "b2", "os", "all", "salt")


@click.command()
@click.argument("what", type=click.Choice(PARTS), default="all")
@over_master
@click.option("--dry-run", is_flag=True, help="Print the steps that would be taken; change nothing.")
@click.option("--canary", metavar="NODE", default="", help="The node that goes first.")
@click.option("--skip", metavar="NODE", multiple=True, help="A node to leave alone, such as one that is broken.")
@click.option("--no-reboot", is_flag=True, help="Reboot no node, also where an update asks for it.")
@click.option("--no-backup", is_flag=True, help="Go on without a fresh backup of each node.")
def upgrade(
    what: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    dry_run: bool,
    canary: str,
    skip: tuple[str, ...],
    no_reboot: bool,
    no_backup: bool,
) -> None:
    """Upgrade all nodes to the releases of the site file, one node after the other.

    The argument chooses a part: docker, consul, b2, or os for the packages of the system. The default is all four.
    Each node's services move away before its engine stops or it reboots, and the next node's turn begins when it works
    again. Run the same command again if it was interrupted.

    salt is upgraded by the bootstrap: the master and the canary first, then the others. No service stops for it.

    Exit codes: 0 done, 1 a node failed, 2 bad input, 130 interrupted.
    """
    site = read_site(site_file)
    wrong = unknown_node(site, [name for name in (canary, *skip) if name])
    if canary in skip:
        wrong = f"--canary and --skip both name {canary}: it cannot go first and be left alone"
    if what == "salt" and site.master.name in skip:
        wrong = f"{site.master.name} cannot be left alone: no minion may have a newer Salt than the master"
    if wrong:
        raise click.UsageError(wrong)
    if what == "salt":
        for names in salt_turns(site, canary, skip):
            site, pool, bulk = ready(site_file, names, ssh_config, log_dir, 16)
            if dry_run:
                asking(len(names))
                bulk = bulk.aside(looks=True)
            show = _salt if dry_run else functools.partial(report.bootstrap, then=False)
            code = carry_out(site_file, (site, pool, bulk), Bootstrap(dry_run, wait=wait), show=show)
            if code:
                sys.exit(code)
        return
    site, pool, bulk = ready(site_file, (), ssh_config, log_dir, len(site.nodes))
    by = f"{getpass.getuser()}@{socket.gethostname()}"
    options = Options(what, canary, skip, not no_reboot, not no_backup, by)
    finished, error = True, None
    if dry_run:
        asking(len(site.nodes) - len(set(skip)))
    with pool:
        try:
            remote = reach.connected(pool, site, site.master.name, wait)
            run = Upgrade(site, site_file, remote, options)
            if dry_run:
                sys.exit(_shown(run.plan(), [name for name in site.nodes if name not in skip]))
            if run.bring_site(dry_run=False):
                click.echo(f"{site_file} brought to the master")
            finished = run.run(bulk)
        except NodeError as raised:
            error = raised
    report.notes(bulk)
    if error:
        click.echo(report.refused(site.master.name, error), err=True)
    else:
        report.failures(bulk, None)
    if finished and not error and not bulk.failed():
        click.echo(f"the log of all steps is on {site.master.name}: {LOG}")
    bulk.close()
    sys.exit(exit_code(bulk, not finished, error))


def _salt(bulk: Bulk, _run: object, error: NodeError | None) -> None:
    """Print what a dry run of the bootstrap has found of each node's Salt, and no other step of it."""
    for row in bulk.rows.values():
        if row.state == "done":
            click.echo(f"{row.name}: {salt_line(row)}")
    report.failures(bulk, error)


def _shown(found: dict[str, Any], names: list[str]) -> int:
    """Print what a dry run has found on the nodes `names`; return the exit code."""
    for line in lines(found["steps"], names):
        click.echo(line)
    for cause, hint in found["problems"]:
        click.echo(f"cannot start: {cause}\n  next: {hint}", err=True)
    return 1 if found["problems"] else 0
