"""`rpiomega restore file`, `volume` and `node`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from rpiomega.backup import restore as restores
from rpiomega.backup.restore import RestoreRequest
from rpiomega.commands.options import Command, Moment, answerable, connection, exit_code, with_backups
from rpiomega.commands.restore_cluster import restore_cluster
from rpiomega.commands.restore_master import restore_master
from rpiomega.errors import BadInput, NodeError
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.remote import report
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site

if TYPE_CHECKING:
    from pathlib import Path


@click.group()
def restore() -> None:
    """Restore files, volumes, a node or the whole cluster from the backups. What is in their place is kept."""


restore.add_command(restore_master)
restore.add_command(restore_cluster)


def _options(command: Command) -> Command:
    text = "The newest snapshot up to then: '2026-11-28 14:30'."
    command = click.option("--at", type=Moment(), default=0.0, help=text)(command)
    command = click.option("--dry-run", is_flag=True, help="Show what would be done; write nothing.")(command)
    command = click.option("--yes", is_flag=True, help="Do not ask.")(command)
    command = click.option("--json", "as_json", is_flag=True, help="The result as JSON on standard output.")(command)
    return connection(command)


@restore.command()
@click.argument("source", metavar="NODE:PATH")
@_options
@click.option("--to", default="", metavar="FOLDER", help="A folder on the node that gets it instead of its place.")
@click.option("--force", is_flag=True, help="Do not keep what is in its place.")
def file(
    source: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    at: float,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    to: str,
    force: bool,
) -> None:
    """Restore a file or a folder of a node to its place there, or with --to into another folder.

    What is in its place and differs is kept as NAME.before-restore-DATE. Exit codes: 0 done, 1 it failed, 2 bad
    input, 130 interrupted.
    """
    try:
        node, path = restores.split(source)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if to and not to.startswith("/"):
        raise click.UsageError(f"{to} is no absolute path: --to names a folder on {node}")
    wanted = RestoreRequest("file", path=path, to=to, at=at, dry_run=dry_run, force=force)
    answerable(yes or dry_run, as_json)
    site, pool, bulk = with_backups(site_file, (node,), ssh_config, log_dir, jobs)
    _run(site, pool, bulk, wanted, wait, yes, as_json)


@restore.command()
@click.argument("name", metavar="NAME")
@_options
@click.option("--node", default="", metavar="NODE", help="The node of the volume; default: the one that saves it.")
@click.option("--force", is_flag=True, help="Also while containers use it, or its database runs.")
def volume(
    name: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    at: float,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    node: str,
    force: bool,
) -> None:
    """Restore a Docker volume, or a bind mount by its path, on the node that saved it.

    Its data is restored beside the present one, compared with the snapshot's manifest, then exchanged with it; the
    present one is kept as _data.before-restore-DATE beside it, and containers that use it are restarted. A dump
    replaces a running database only after that was dumped to a file on the node. Exit codes: 0 done, 1 it failed,
    2 bad input, 130 interrupted.
    """
    name = name.rstrip("/") or name
    wanted = RestoreRequest("volume", name=name, at=at, dry_run=dry_run, force=force)
    nodes = (node,) if node else ()
    answerable(yes or dry_run, as_json)
    site, pool, bulk = with_backups(site_file, nodes, ssh_config, log_dir, jobs)
    if not node:
        bulk = _where(site, pool, bulk, name, wait)
    _run(site, pool, bulk, wanted, wait, yes, as_json)


@restore.command()
@click.argument("name", metavar="NODE")
@_options
@click.option("--force", is_flag=True, help="Also volumes that containers use, and running databases.")
def node(
    name: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    at: float,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    force: bool,
) -> None:
    """Restore NODE's folders and volumes from its last backup, on the board that took its place.

    Without --at this is the last backup of the former card. Folders below /etc are not restored: they are listed, with
    everything else that is not. What is in their place and differs is kept as NAME.before-restore-DATE. Exit codes:
    0 done, 1 all or a part failed, 2 bad input, 130 interrupted.
    """
    wanted = RestoreRequest("node", at=at, dry_run=dry_run, force=force)
    answerable(yes or dry_run, as_json)
    site, pool, bulk = with_backups(site_file, (name,), ssh_config, log_dir, jobs)
    if len(bulk.rows) != 1:
        raise click.UsageError(f"{name} stands for {len(bulk.rows)} nodes: name one")
    _run(site, pool, bulk, wanted, wait, yes, as_json)


def _where(site: Site, pool: Pool, bulk: Bulk, name: str, wait: float) -> Bulk:
    """Ask all nodes which of them saves a volume; return the Bulk of that one, or end with exit code 2."""
    states: dict[str, dict[str, Any]] = {}
    bulk = bulk.aside()

    def ask(row: Row) -> None:
        states[row.name] = Node.connect(pool, site, row, wait).step(ReadBackupState(), dry_run=True).state

    if not bulk.run(ask, pool.cancel):
        sys.exit(130)
    try:
        node = restores.node_of(name, states)
    except ValueError as error:
        silent = ", ".join(row.name for row in bulk.failed())
        pool.close()
        raise click.UsageError(f"{error}" + f" (no answer from {silent})" * bool(silent)) from None
    return bulk.aside([node])


def _run(site: Site, pool: Pool, bulk: Bulk, wanted: RestoreRequest, wait: float, yes: bool, as_json: bool) -> None:
    """Preview, ask, restore, print; end with the exit code."""
    (node,) = bulk.rows
    result: dict[str, Any] = {}

    def work(what: RestoreRequest) -> Callable[[Row], None]:
        def one(row: Row) -> None:
            result.clear()
            result.update(restores.run(pool, site, row, what, wait))

        return one

    with pool:
        bulk = bulk.aside()
        if not (yes or wanted.dry_run):
            finished = bulk.run(work(replace(wanted, dry_run=True)), pool.cancel)
            if not finished or bulk.failed():
                _end(bulk, node, finished, {}, as_json)
            click.echo("\n".join(restores.lines(node, result)))
            refused = restores.refusal(wanted, result)
            if refused:
                click.echo(f"{node}: {refused.cause}\n  next: {refused.hint}", err=True)
                sys.exit(1)
            if not click.confirm("go on?"):
                sys.exit(0)
            # What was shown is what is restored, also if a newer snapshot is made meanwhile.
            wanted = replace(wanted, at=wanted.at or result["time"])
            bulk = bulk.aside()
        finished = bulk.run(work(wanted), pool.cancel)
    _end(bulk, node, finished, result, as_json, restores.refusal(wanted, result) if wanted.dry_run and result else None)


def _end(
    bulk: Bulk, node: str, finished: bool, result: dict[str, Any], as_json: bool, refused: NodeError | None = None
) -> None:
    """End with the exit code; `refused`: why the restore that was previewed would not be done now."""
    (row,) = bulk.rows.values()
    bulk.close()
    if as_json:
        error = {"cause": row.error.cause, "hint": row.error.hint} if row.error else None
        click.echo(json.dumps({"node": node, "result": result or None, "error": error}, indent=2))
    elif result and not row.error and finished:
        click.echo("\n".join(restores.lines(node, result)))
        if refused:
            click.echo(f"{node}: as it is now, this is refused: {refused.cause}\n  next: {refused.hint}", err=True)
    if not finished:
        click.echo(f"a restore that has started continues on {node}: systemctl list-units 'rpiomega-job-*'", err=True)
    report.failures(bulk, None)
    failed = restores.failures(result) if finished and not row.error else []
    sys.exit(2 if isinstance(row.error, BadInput) else exit_code(bulk, not finished, None) or int(bool(failed)))
