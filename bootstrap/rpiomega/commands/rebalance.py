"""`rpiomega rebalance`."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING, Any

import click

from rpiomega.actions import render
from rpiomega.actions.managers import LONGEST, Managers
from rpiomega.commands.options import asking, over_master, ready
from rpiomega.errors import NodeError
from rpiomega.remote.bulk import joined

if TYPE_CHECKING:
    from pathlib import Path


@click.command()
@over_master
@click.option("--all", "every", is_flag=True, help="Also services that must not run twice by their `update_config`.")
@click.option("--timeout", type=click.IntRange(1), default=600, show_default=True, help="Seconds for each task.")
@click.option("--dry-run", is_flag=True, help="Only say what would move.")
@click.option("--json", "as_json", is_flag=True, help="The result as JSON on standard output.")
def rebalance(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    every: bool,
    timeout: int,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Spread the tasks of services over the nodes again, for example after a node was away.

    A task moves only if its node has at least two more tasks of the service than another node that can take it. Without
    --all only services with `order: start-first` move, so that no request fails. Exit codes: 0 done or nothing to do,
    1 failed, 2 bad input, 130 interrupted.
    """
    site, pool, bulk = ready(site_file, (), ssh_config, log_dir, 1)
    bulk.close()
    if not site.swarm.enabled:
        raise click.UsageError(f"{site_file} has `swarm: {{enabled: false}}`: there are no services to move")
    if dry_run and not as_json:
        asking("the managers")
    with pool:
        try:
            managers = Managers(pool, site, wait, lambda line: click.echo(line, err=as_json))
            options: dict[str, Any] = {"all": every, "test": dry_run, "timeout": timeout}
            answer = managers.call("swarm.rebalance", wait=LONGEST, **options)
        except NodeError as error:
            click.echo(f"{joined(error.subject, error.cause)}\n  next: {error.hint}", err=True)
            sys.exit(1)
        except KeyboardInterrupt:
            click.echo(f"\n{render.interrupted(dry_run)}", err=True)
            sys.exit(130)
    if as_json:
        click.echo(json.dumps(answer, indent=2))
        return
    for line in render.spread(answer):
        click.echo(line)
