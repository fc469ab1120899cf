"""`rpiomega shutdown`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from rpiomega.actions import shutdown as stopping
from rpiomega.actions import waves
from rpiomega.commands.options import answerable, asking, exit_code, over_ssh, ready
from rpiomega.health.status import view
from rpiomega.remote import report

if TYPE_CHECKING:
    from pathlib import Path


@click.command()
@over_ssh
@click.option("--dry-run", is_flag=True, help="Show what would stop, and in which order; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--force", is_flag=True, help="Also nodes that the quorum of the others needs.")
def shutdown(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    dry_run: bool,
    yes: bool,
    force: bool,
) -> None:
    """Power the whole cluster off, or the nodes named.

    Workers first, then managers, the leader and the master last. Switched on again, in any order, the cluster comes
    back with its services. A node that the others need for their quorum stays on, unless --force says otherwise. Exit
    codes: 0 all are off, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    everything = not nodes
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    answerable(yes or dry_run)
    names, looking = list(bulk.rows), bulk.aside(site.nodes, looks=True)
    asking(len(site.nodes))
    with pool:
        seen = waves.look(pool, site, looking, wait)
        looking.close()
        if seen is None:
            sys.exit(130)
        refused = "" if everything or force else stopping.refusal(view.compose(site, seen.facts, seen.errors), names)
        if refused:
            click.echo(f"{', '.join(names)}: not switched off: {refused}", err=True)
            hint = "or give --force; `rpiomega shutdown` without a name powers all nodes off"
            click.echo(f"  next: bring the others back (`rpiomega status`), {hint}", err=True)
            sys.exit(1)
        names = [name for wave in waves.order(site, names, seen.leader) for name in wave]
        click.echo(f"to be powered off, in this order: {', '.join(names)}")
        for line in stopping.stops(seen, names, everything):
            click.echo(f"  {line}")
        for name in names:
            if name in seen.errors:
                click.echo(f"{name}: does not answer: {seen.errors[name].cause}")
        if not seen.remotes.keys() & set(names):
            sys.exit(1)
        if dry_run or not (yes or click.confirm("go on?")):
            sys.exit(0)
        running = looking.aside([name for name in names if name in seen.remotes])
        finished = stopping.run(pool, site, running, seen)
    running.close()
    report.failures(running, None)
    silent = [name for name in names if name in seen.errors]
    off = len(running.rows) - len(running.failed())
    said = f"{report.count(off, 'node')} off"
    click.echo(f"{said}; not known to be off: {', '.join(silent)}" if silent else said)
    sys.exit(exit_code(running, not finished, None) or int(bool(silent)))
