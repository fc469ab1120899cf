"""`rpiomega backup now`, `status`, `list` and `drill`."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from rpiomega.backup import render, runs, snapshots
from rpiomega.backup.sizes import stored_sizes
from rpiomega.commands.options import Moment, exit_code, over_ssh, with_backups
from rpiomega.health.doctor import backup
from rpiomega.health.doctor.finding import Finding, ordered
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.remote import report
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node

if TYPE_CHECKING:
    from pathlib import Path

# Seconds to wait for SSH without --wait, in commands where a dead node must not delay the result of the others.
WAIT = 5.0


@click.command()
@over_ssh
@click.option("--json", "as_json", is_flag=True, help="Each node's result as JSON on standard output.")
def now(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    as_json: bool,
) -> None:
    """Back up all nodes (or those named) now, and follow the runs until they have ended.

    The runs belong to the nodes: they go on if this command is ended or loses its connection, and a second one follows
    them. Exit codes: 0 everything is saved, 1 a run failed, 2 bad input or no backups, 130 interrupted.
    """
    _run("backup", site_file, nodes, ssh_config, log_dir, jobs, wait, as_json)


@click.command()
@over_ssh
@click.option("--json", "as_json", is_flag=True, help="Each node's result as JSON on standard output.")
def drill(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    as_json: bool,
) -> None:
    """Restore the newest backups of all nodes (or those named) into a scratch folder, and compare them.

    What runs and what is saved stay as they are. Exit codes: 0 proven, 1 a drill failed, 2 bad input or no backups,
    130 interrupted.
    """
    _run("drill", site_file, nodes, ssh_config, log_dir, jobs, wait, as_json)


def _run(
    what: str,
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    as_json: bool,
) -> None:
    site, pool, bulk = with_backups(site_file, nodes, ssh_config, log_dir, jobs)
    if as_json:
        bulk = bulk.aside(jobs=jobs)
    results: dict[str, dict[str, Any]] = {}

    def work(row: Row) -> None:
        runs.run(pool, site, row, what, wait, results)

    with pool:
        finished = bulk.run(work, pool.cancel)
    bulk.close()
    if not as_json:
        for name, result in results.items():
            click.echo(f"{name}: {render.ended(what, result)}")
            for line in render.lines(result, failed=False) if what == "backup" else []:
                click.echo(f"  {line}")
        report.notes(bulk)
    if not finished:
        click.echo(f"runs that have begun go on: `rpiomega backup {_COMMAND[what]}` follows them again", err=True)
    else:
        report.failures(bulk, None)
    if as_json:
        errors = {row.name: {"cause": row.error.cause, "hint": row.error.hint} for row in bulk.failed() if row.error}
        click.echo(json.dumps({"results": results, "errors": errors}, indent=2))
    sys.exit(exit_code(bulk, not finished, None))


_COMMAND = {"backup": "now", "drill": "drill"}


@click.command()
@over_ssh
@click.option("--json", "as_json", is_flag=True, help="The status as JSON on standard output.")
def status(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    as_json: bool,
) -> None:
    """Show for each node the age of its newest backup and of its last good drill, what is saved, what is not and why,
    and the size of its repository.

    Changes nothing, and needs neither B2 nor Salt. Exit codes: 0 all is well or only warnings, 1 an error was found,
    2 bad input or no backups, 130 interrupted.
    """
    site, pool, bulk = with_backups(site_file, nodes, ssh_config, log_dir, jobs)
    wait, out, bulk = _short(wait), bulk.console, bulk.aside(looks=True)
    facts: dict[str, BackupState] = {}

    def ask(row: Row) -> None:
        facts[row.name] = Node.connect(pool, site, row, wait).step(ReadBackupState(), dry_run=True)

    with pool:
        finished = bulk.run(ask, pool.cancel)
    bulk.close()
    findings = ordered([*_unreached(bulk), *(one for name in facts for one in backup.check(name, facts[name], site))])
    names = list(bulk.rows)
    sizes = stored_sizes(names, facts, site)
    if as_json:
        click.echo(render.as_json(names, facts, findings, sizes))
    else:
        render.status(out, names, facts, findings, sizes)
    sys.exit(130 if not finished else int(any(found.severity == "error" for found in findings)))


@click.command(name="list")
@over_ssh
@click.option("--node", "named", multiple=True, metavar="NODE", help="Only this node. The same as NODE.")
@click.option("--volume", default="", metavar="NAME", help="Only snapshots with this volume.")
@click.option("--at", type=Moment(), help="Only the newest ones up to then: 2026-11-28, or '2026-11-28 14:30'.")
@click.option("--json", "as_json", is_flag=True, help="The snapshots as JSON on standard output.")
def list_(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    named: tuple[str, ...],
    volume: str,
    at: float | None,
    as_json: bool,
) -> None:
    """List the snapshots of all nodes (or those named), the newest last; each node asks its repository.

    --at shows what a restore with the same --at takes: of each group the newest snapshot up to then. Exit codes: 0
    done, 1 a node failed, 2 bad input or no backups, 130 interrupted.
    """
    site, pool, bulk = with_backups(site_file, nodes + named, ssh_config, log_dir, jobs)
    wait, out, bulk = _short(wait), bulk.console, bulk.aside(jobs=jobs, looks=True)
    found: dict[str, list[dict[str, Any]]] = {}

    def ask(row: Row) -> None:
        listed = snapshots.of_node(Node.connect(pool, site, row, wait))
        found[row.name] = snapshots.chosen(listed, volume, at)

    with pool:
        finished = bulk.run(ask, pool.cancel)
    bulk.close()
    found = {name: found[name] for name in bulk.rows if name in found}
    if as_json:
        click.echo(json.dumps(found, indent=2))
    else:
        render.snapshots(out, found)
    report.failures(bulk, None)
    silent = ", ".join(row.name for row in bulk.failed())
    if silent and finished:
        click.echo(f"not listed: the snapshots of {silent}. The bucket has them, and each node lists its own", err=True)
        click.echo("  next: the same command once it answers; if it is lost: rpiomega replace NODE", err=True)
    sys.exit(exit_code(bulk, not finished, None))


def _short(wait: float) -> float:
    given = click.get_current_context().get_parameter_source("wait") is not ParameterSource.DEFAULT
    return wait if given else WAIT


def _unreached(bulk: Bulk) -> list[Finding]:
    why = "nothing is known of its backups"
    return [
        Finding(row.name, "reach", "error", row.error.cause, why, row.error.hint) for row in bulk.failed() if row.error
    ]
