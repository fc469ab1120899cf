"""`rpiomega reset`."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING

import click
from pydantic import ValidationError

from rpiomega.actions import reset as resetting
from rpiomega.actions import waves
from rpiomega.commands.options import answerable, asking, exit_code, over_ssh, ready
from rpiomega.errors import NodeError
from rpiomega.node.steps.reset import ResetResult
from rpiomega.remote import report
from rpiomega.site import Node, Site

if TYPE_CHECKING:
    from pathlib import Path

    from rpiomega.remote.bulk import Bulk, Row
    from rpiomega.remote.ssh import Pool

QUESTION = "go on?"


@click.command()
@over_ssh
@click.option("--all", "everything", is_flag=True, help="Reset all nodes of the cluster.")
@click.option("--dry-run", is_flag=True, help="Show what would go and what would stay; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--delete-data", is_flag=True, help="Also delete Docker's volumes and the backups' keys, permanently.")
@click.option("--at", metavar="ADDRESS", default="", help="Where NODE is, if it is not in the site file any more.")
@click.option("--force", is_flag=True, help="Reset NODE without contacting the other nodes, as when they are lost.")
def reset(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    everything: bool,
    dry_run: bool,
    yes: bool,
    delete_data: bool,
    at: str,
    force: bool,
) -> None:
    """Make a board as it was before the bootstrap, and list what stays.

    NODE first leaves swarm, Consul and Salt; with --all the whole cluster is reset, the master last. Your data stays
    unless --delete-data is given. Run it again if it was interrupted, or if a board did not answer. Exit codes: 0 done,
    1 refused or failed, 2 bad input, 130 interrupted.
    """
    if everything == bool(nodes) or len(nodes) > 1:
        raise click.UsageError("name one node, or give --all for the whole cluster: rpiomega reset NODE")
    site, pool, bulk = ready(site_file, () if at else nodes, ssh_config, log_dir, jobs)
    if at:
        site, bulk = _besides(site, nodes, at), bulk.aside(nodes)
    if len(bulk.rows) > 1 and not everything:
        raise click.UsageError(f"one node is reset at a time, {nodes[0]} names {len(bulk.rows)}")
    wanted = resetting.Wanted(dry_run, delete_data, force, at)
    with pool:
        if everything:
            sys.exit(_all(pool, site, bulk, wanted, wait, yes))
        sys.exit(_one(pool, site, site_file, bulk, wanted, wait, yes))


def _besides(site: Site, nodes: tuple[str, ...], at: str) -> Site:
    """Return the site with a node that its file does not have any more."""
    if not nodes or nodes[0] in site.nodes:
        raise click.UsageError("--at is for a node that is not in the site file: rpiomega reset NODE --at ADDRESS")
    try:
        node = Node(name=nodes[0], address=at)
    except ValidationError as error:
        cause, _, allowed = str(error.errors()[0]["ctx"]["error"]).partition("|")
        raise click.UsageError(f"{nodes[0]} at {at}: {cause}; {allowed}") from None
    return site.model_copy(update={"nodes": {**site.nodes, node.name: node}})


def _all(pool: Pool, site: Site, bulk: Bulk, wanted: resetting.Wanted, wait: float, yes: bool) -> int:
    answerable(yes or wanted.dry_run)
    asking(len(bulk.rows))
    looking = bulk.aside(looks=True)
    seen = waves.look(pool, site, looking, wait)
    looking.close()
    if seen is None:
        return 130
    names = [name for wave in waves.order(site, list(site.nodes), seen.leader) for name in wave]
    click.echo(f"the cluster {site.cluster} ends: {', '.join(names)}, in this order")
    for name, error in seen.errors.items():
        click.echo(f"{name}: does not answer, and stays as it is: {error.cause}")
    if not (yes or wanted.dry_run):
        _foretell(pool, site, looking, seen, wanted)
        if not click.confirm(QUESTION):
            return 0
    run = looking.aside(names)
    data = resetting.whole(pool, site, run, seen, wanted)
    run.close()
    return _end(run, site, data, wanted)


def _foretell(pool: Pool, site: Site, bulk: Bulk, seen: waves.Seen, wanted: resetting.Wanted) -> None:
    """Show what would stay, before the question."""
    ahead = bulk.aside()
    look = replace(wanted, dry_run=True)
    _kept(resetting.whole(pool, site, ahead, seen, look) or {})
    ahead.close()


def _kept(data: dict[str, ResetResult]) -> None:
    """Print which of the owner's data stays, and which is deleted."""
    for name, found in data.items():
        for path, what in found.kept.items():
            click.echo(f"{name}: {path} stays: {what}")
        for path, what in found.deletes.items():
            click.echo(f"{name}: {path} is DELETED: {what}")


def _one(pool: Pool, site: Site, site_file: Path, bulk: Bulk, wanted: resetting.Wanted, wait: float, yes: bool) -> int:
    name = next(iter(bulk.rows))
    run, data = resetting.One(pool, site, site_file, name, wanted, click.echo), {}
    try:
        run.refuse_master()
    except NodeError as error:
        click.echo(report.refused(name, error), err=True)
        return 1

    def work(row: Row) -> None:
        data[name] = run.run(row, wait)

    answerable(yes or wanted.dry_run)
    if wanted.dry_run or not yes:
        asking(name)
    if not (yes or wanted.dry_run):
        look = replace(wanted, dry_run=True)
        ahead, found = bulk.aside(), {}
        before = resetting.One(pool, site, site_file, name, look, click.echo)
        finished = ahead.run(lambda row: found.update({name: before.run(row, wait)}), pool.cancel)
        ahead.close()
        if not finished or ahead.failed():
            report.failures(ahead, None)
            return exit_code(ahead, not finished, None)
        _kept(found)
        if not click.confirm(QUESTION):
            return 0
    working = bulk.aside()
    finished = working.run(work, pool.cancel)
    working.close()
    code = _end(working, site, data if finished else None, wanted)
    if not code and not wanted.dry_run and run.left_to_do():
        click.echo("left to do:")
        for line in run.left_to_do():
            click.echo(f"  {line}")
    return code


def _end(bulk: Bulk, site: Site, data: dict[str, ResetResult] | None, wanted: resetting.Wanted) -> int:
    """Print the end of a run; return the exit code."""
    report.notes(bulk)
    if wanted.dry_run:
        for row in bulk.rows.values():
            for line in (line for lines in row.diffs.values() for line in lines):
                click.echo(f"{row.name}: would: {line}")
        _kept(data or {})
    else:
        for name, found in (data or {}).items():
            for line in resetting.stays(name, site.nodes[name].address, found, wanted.delete_data):
                click.echo(line)
    report.failures(bulk, None)
    if data is not None and not wanted.dry_run:
        click.echo(resetting.summary(data, [row.name for row in bulk.failed()]))
    return exit_code(bulk, data is None, None)
