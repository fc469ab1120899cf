"""`rpiomega accept`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from rpiomega.commands.options import exit_code, over_ssh, ready
from rpiomega.errors import NodeError
from rpiomega.provision.accept import accept as accept_keys
from rpiomega.remote import report

if TYPE_CHECKING:
    from pathlib import Path


@click.command()
@over_ssh
def accept(
    site_file: Path, nodes: tuple[str, ...], ssh_config: Path | None, log_dir: Path | None, jobs: int, wait: float
) -> None:
    """Accept minions' keys on the master. Each is first compared, over SSH, with the key on its board."""
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    keys, error = [], None
    with pool:
        try:
            keys = accept_keys(site, pool, bulk, wait)
        except NodeError as failure:
            error = failure
    bulk.close()
    report.notes(bulk)
    report.keys(bulk.console, keys)
    report.failures(bulk, error)
    code = exit_code(bulk, pool.stop.is_set(), error)
    if not code:
        click.echo("next: on the master: sudo salt '*' state.apply")
    sys.exit(code)
