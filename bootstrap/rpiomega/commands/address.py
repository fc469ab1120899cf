"""`rpiomega address`: the static addresses of the boards alone, as the bootstrap sets them."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from rpiomega.commands.options import over_ssh, ready
from rpiomega.node import job_steps
from rpiomega.provision import static_address
from rpiomega.provision.reboot import reboot as reboot_board
from rpiomega.remote import agent, reach, report
from rpiomega.remote.bulk import Row

if TYPE_CHECKING:
    from pathlib import Path


@click.command()
@over_ssh
@click.option("--dry-run", is_flag=True, help="Show what would change; change nothing.")
@click.option("--reboot", is_flag=True, help="Reboot each board afterwards, and see that it comes back.")
def address(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    dry_run: bool,
    reboot: bool,
) -> None:
    """Give all boards (or those named) their host name and static address; `bootstrap` does this too.

    A board that cannot be reached at its new address goes back to its old one. Exit codes: 0 done,
    1 a node failed, 2 bad input, 130 interrupted.
    """
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    if not site.network.manage:
        raise click.UsageError(
            f"{site_file}: network.manage is false, so no address is set; take that line out to have them set"
        )

    def one(row: Row) -> None:
        node = site.nodes[row.name]
        row.start("ssh")
        board = reach.connected(pool, site, row.name, wait, row.log)
        agent.run(board, [job_steps.Before()], row.event, dry_run)  # the first bootstrap may come later
        job = static_address.step(site, node, site_file.parent)
        remote, said = static_address.settle(board, row.event, job, dry_run)
        if said:
            row.notes.append(said)
        nodes = {name: other.address for name, other in site.nodes.items()}
        agent.run(remote, [job_steps.Hostname(node.name, site.cluster, nodes)], row.event, dry_run)
        if reboot and not dry_run:
            row.start("reboot")
            reboot_board(remote, node, row.event)

    with pool:
        finished = bulk.run(one, pool.cancel)
    bulk.close()
    if dry_run:
        report.diffs(bulk)
    report.notes(bulk)
    report.failures(bulk, None)
    sys.exit(130 if not finished else int(bool(bulk.failed())))
