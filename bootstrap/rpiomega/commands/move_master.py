"""`rpiomega move-master`."""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING

import click

from omega.core.errors import Failure
from rpiomega.actions.move_master.run import Run
from rpiomega.actions.move_master.turn import turn
from rpiomega.commands.on_master import reported
from rpiomega.commands.options import answerable, over_master, read_site, ready
from rpiomega.errors import Stopped
from rpiomega.remote import reach
from rpiomega.site.load import unknown_node

if TYPE_CHECKING:
    from pathlib import Path


@click.command()
@click.argument("name", metavar="NODE")
@over_master
@click.option("--dry-run", is_flag=True, help="Look, and print the steps; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def move_master(
    name: str, site_file: Path, ssh_config: Path | None, log_dir: Path | None, wait: float, dry_run: bool, yes: bool
) -> None:
    """Make NODE the Salt master. Give it the role master in the site file first. Services keep running.

    The new master gets the old one's keys and secrets, so that every minion trusts it. The old one keeps its other
    roles, and stays the master until the new one has answered. Run it again if it was interrupted. Exit codes: 0 done,
    1 refused or failed, 2 bad input, 130 interrupted.
    """
    answerable(yes or dry_run)
    site = read_site(site_file)
    wrong = unknown_node(site, (name,))
    if wrong:
        raise click.UsageError(wrong)
    if name != site.master.name:
        cause = f"{site_file} gives the role master to {site.master.name}"
        raise click.UsageError(f"{cause}: give that role to {name} there, then run this again")
    with reported():
        _, pool, bulk = ready(site_file, (name,), ssh_config, log_dir, 1)
        bulk.close()
        with pool, contextlib.ExitStack() as turns:

            def only(node: str) -> None:
                turns.enter_context(turn(reach.connected(pool, site, node, wait), node))

            run = Run(site, site_file, pool, wait, bulk.rows[name].log_file.parent, click.echo)
            try:
                only(name)
                todo = run.look()
                if run.old != name and run.old in run.found:
                    only(run.old)  # another site file may name another new master
            except Stopped:
                sys.exit(130)
            if not todo.steps:
                click.echo(f"{name} is the master, and all minions are connected to it: nothing to do")
                return
            for number, step in enumerate(todo.steps, 1):
                click.echo(f"  {number}. {todo.text(step, name)}")
            if dry_run or not (yes or click.confirm("go on?")):
                return
            try:
                run.do(todo)
            except (Failure, Stopped, KeyboardInterrupt) as error:
                who = f"{run.working} is the master now" if run.working else "no master runs now, services go on"
                click.echo(f"{who}; the same command goes on from here", err=True)
                if isinstance(error, Failure):
                    raise
                sys.exit(130)
    click.echo(
        f"{name} is the master; next: rpiomega save-master FILE" + ", rpiomega backup now" * bool(site.backup.bucket)
    )
