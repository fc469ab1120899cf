"""`rpiomega restore cluster`: all boards are lost, and blank ones take their places."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any

import click

from omega.core.rfc3339 import seconds
from rpiomega.actions.restore_cluster import Incomplete, Recovery
from rpiomega.backup import master
from rpiomega.backup.reading import Reader
from rpiomega.commands.kit import KIT
from rpiomega.commands.on_master import reported
from rpiomega.commands.options import Moment, connection, ready, site_option
from rpiomega.commands.restore_master import read_backup
from rpiomega.errors import Stopped

if TYPE_CHECKING:
    from pathlib import Path

    from rpiomega.site import Site

AGAIN = "run the same command again: it goes on from there"


@click.command("cluster")
@click.option("--kit", type=KIT, required=True, metavar="FILE|-", help="The recovery kit (`-`: typed in).")
@click.option("--at", type=Moment(), default=0.0, help="The newest backups up to then: '2026-11-28 14:30'.")
@click.option("--dry-run", is_flag=True, help="Read the backups, show what would come back; change no board.")
@click.option("--new-swarm", is_flag=True, help="Make a new swarm, where the old one's state cannot be restored.")
@click.option("--force", is_flag=True, help="Also replace files of the master that differ; a copy is kept.")
@click.option("--skip-failed", is_flag=True, help="Go on although a volume or folder cannot be restored.")
@connection
def restore_cluster(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    kit: dict[str, Any],
    at: float,
    dry_run: bool,
    new_swarm: bool,
    force: bool,
    skip_failed: bool,
) -> None:
    """Restore a whole cluster on blank boards, if no board of it is left.

    You need only the recovery kit: the site file and the files that it names are written if they are missing, and
    restic is downloaded. The blank boards have the addresses of the lost ones, or those that the site file gives as
    `host`. Run it again if it was interrupted.
    Exit codes: 0 all is back, 1 something failed or is lost (it is named), 2 bad input, 130 interrupted.
    """
    try:
        with reported():
            code = _run(site_file, ssh_config, log_dir, jobs, wait, kit, at, dry_run, new_swarm, force, skip_failed)
    except Incomplete as error:
        click.echo(f"not finished: {error}\n  next: correct that, then {AGAIN}", err=True)
        code = 1
    except (KeyboardInterrupt, Stopped):
        click.echo(f"interrupted: {AGAIN}", err=True)
        code = 130
    sys.exit(code)


def _run(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    kit: dict[str, Any],
    at: float,
    dry_run: bool,
    new_swarm: bool,
    force: bool,
    skip_failed: bool,
) -> int:
    began = time.monotonic()
    found, site, reader = read_backup(kit, site_file, at, dry_run)
    if dry_run:
        _preview(reader, site or master.parsed(found.site, "the backup"), at)
        return 0
    site, pool, bulk = ready(site_file, (), ssh_config, log_dir, jobs)
    with pool:
        files = master.for_new_boards(found)
        run = Recovery(site, site_file, pool, bulk, wait, click.echo, files, at, new_swarm, force, skip_failed)
        whole = run.run()
    for line in run.lost:
        click.echo(f"lost: {line}")
    option = site_option(site_file)
    click.echo(f"cluster {site.cluster}: {len(site.nodes)} nodes are back, {time.monotonic() - began:.0f} s")
    click.echo(f"next: rpiomega status{option}; rpiomega backup now{option}")
    return 0 if whole else 1


def _preview(reader: Reader, site: Site, at: float) -> None:
    """Print for each node the backup that would be restored, and its parts."""
    for name in site.nodes:
        if name not in reader.kit["nodes"]:
            click.echo(f"{name}: the kit has no backups of it: it comes back empty")
            continue
        rows = [row for row in reader.snapshots(name) if not at or seconds(row["time"]) <= at]
        tags = [dict(tag.partition("=")[::2] for tag in row.get("tags") or ()) for row in rows]
        if not rows:
            click.echo(f"{name}: it has no backup from that time or earlier: it comes back empty")
            continue
        run = tags[-1].get("run")
        groups = sorted(tag["group"] for tag in tags if tag.get("run") == run and tag.get("group"))
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds(rows[-1]["time"])))
        click.echo(f"{name}: run of {when}: {', '.join(groups)}")
    click.echo("nothing was changed on any board")
