"""`rpiomega status`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

import click
from rich.console import Console

from rpiomega.commands.options import asking, over_ssh, ready, waits
from rpiomega.health.doctor.finding import Finding
from rpiomega.health.status import evaluate, render, view
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.backup import ReadBackupState
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, SshError
from rpiomega.site import Site
from rpiomega.site.document import same_settings

if TYPE_CHECKING:
    from pathlib import Path

PAUSE = 5.0  # between two looks of --watch


@click.command()
@waits(5)
@over_ssh
@click.option("--json", "as_json", is_flag=True, help="The status as JSON on standard output.")
@click.option("--watch", is_flag=True, help=f"Look again every {PAUSE:g} seconds, until Ctrl-C.")
def status(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    as_json: bool,
    watch: bool,
) -> None:
    """Show nodes, leaders, how many more failures the quorums survive, and each problem with its hint. Changes nothing.

    Works without quorum, without Salt and with nodes missing, and says so. Exit codes: 0 all is well or only
    warnings, 1 an error was found, 2 bad input, 130 interrupted.
    """
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    out = bulk.console
    if watch:
        asking(len(bulk.rows))
    with pool:
        while True:
            bulk = bulk.aside(looks=True)
            if watch:
                bulk.live = False  # the next picture clears the screen
                bulk.console.quiet = True
            facts: dict[str, ClusterStatus] = {}
            backups: dict[str, BackupState] = {}
            finished = gather(pool, bulk, site, facts, backups, wait)
            bulk.close()
            if watch and not finished:
                sys.exit(130)
            unreached = {row.name: row.error for row in bulk.failed() if row.error}
            seen = view.compose(site, facts, unreached, backups)
            served = facts.get(site.master.name, ClusterStatus()).site
            seen.other_site = bool(served) and not same_settings(served, site_file.read_text(encoding="utf-8"))
            findings = evaluate.judge(seen)
            _show(out, seen, findings, as_json, watch)
            if not watch:
                break
            time.sleep(PAUSE)
    sys.exit(130 if not finished else int(any(found.severity == "error" for found in findings)))


def _show(out: Console, seen: view.Picture, findings: list[Finding], as_json: bool, watch: bool) -> None:
    if as_json:
        click.echo(render.as_json(seen, findings))
        return
    if watch:
        if out.is_terminal:
            out.clear()
        out.print(time.strftime("%H:%M:%S"), highlight=False)
    render.text(out, seen, findings)


def gather(
    pool: Pool, bulk: Bulk, site: Site, facts: dict[str, ClusterStatus], backups: dict[str, BackupState], wait: float
) -> bool:
    """Ask all nodes of `bulk` at once; fill `facts` and `backups`. Return False if interrupted."""

    def ask(row: Row) -> None:
        row.start("ssh")
        remote = reach.connected(pool, site, row.name, wait, row.log)
        saved = [ReadBackupState()] if site.backup.bucket else []
        try:
            done = Node(remote, row.event).steps([ReadClusterStatus(), *saved], dry_run=True)
        except SshError as error:
            if error.kind != "python":
                raise
            facts[row.name] = ClusterStatus(blank=True)  # the bootstrap installs Python
            return
        facts[row.name] = done[ReadClusterStatus].result
        if saved:
            backups[row.name] = done[ReadBackupState].result

    return bulk.run(ask, pool.cancel)
