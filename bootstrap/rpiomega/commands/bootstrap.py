"""`rpiomega bootstrap`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path

import click

from rpiomega.commands.options import exit_code, over_ssh, ready
from rpiomega.errors import NodeError
from rpiomega.provision.bootstrap import Bootstrap, Options
from rpiomega.provision.salt_builds import Cache, default_folder
from rpiomega.remote import report
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site


@click.command()
@over_ssh
@click.option("--dry-run", is_flag=True, help="Show what would change; change nothing.")
@click.option("--new-master", is_flag=True, help="Let minions of another master change to this site's.")
@click.option(
    "--limit", multiple=True, metavar="NODE", help="Only this node; patterns as in the shell. The same as NODE."
)
@click.option("--json", "as_json", is_flag=True, help="Events as JSON lines on standard output.")
@click.option("--renew-identity", is_flag=True, help="Renew a copied card's identity also on a member of a swarm.")
@click.option("--reboot", is_flag=True, help="Reboot boards that need it, and see that they come back.")
def bootstrap(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    dry_run: bool,
    limit: tuple[str, ...],
    as_json: bool,
    **options: bool,
) -> None:
    """Prepare all boards (or those named): host name, boot flags, clock, address, Salt.

    Safe to run again at any time: each board reports what it still lacks, so a run that was cut short is
    resumed by the next one.
    """
    connection = ready(site_file, nodes + limit, ssh_config, log_dir, jobs)
    sys.exit(carry_out(site_file, connection, Options(dry_run, wait=wait, **options), as_json))


def carry_out(
    site_file: Path,
    connection: tuple[Site, Pool, Bulk],
    options: Options,
    as_json: bool = False,
    show: Callable[[Bulk, Bootstrap, NodeError | None], None] = report.bootstrap,
) -> int:
    """Bootstrap the nodes of a connection (see `ready`), print how it went, and return the exit code.

    :param show: prints it: takes the Bulk, the Bootstrap and the error that ended it, None for none
    """
    site, pool, bulk = connection
    if as_json:
        bulk = bulk.aside(jobs=bulk.jobs)
        bulk.on_event = lambda event: click.echo(json.dumps(event))
    run = Bootstrap(site, site_file, pool, Cache(default_folder()), options)
    finished = error = None
    with pool:
        try:
            finished = run.run(bulk)
        except NodeError as failure:
            error = failure
    bulk.close()
    show(bulk, run, error)
    code = exit_code(bulk, finished is False, error)
    if as_json:
        for key in run.keys:
            click.echo(json.dumps({"event": "key", "node": key.name, "state": key.state, "minion": key.own}))
        click.echo(json.dumps({"event": "finished", "exit": code}))
    return code
