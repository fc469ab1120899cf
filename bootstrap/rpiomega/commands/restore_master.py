"""`rpiomega restore master`: restores a lost master's files to a new board, with the recovery kit alone."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rpiomega.backup import master, restic_program, site_files
from rpiomega.backup.reading import Reader
from rpiomega.commands.kit import KIT
from rpiomega.commands.on_master import reported, write_new
from rpiomega.commands.options import Moment, over_master, read_site, ready, site_option
from rpiomega.node.steps.master_restore import MasterRestore, MasterRestoreResult
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.report import count

if TYPE_CHECKING:
    from rpiomega.site import Site

_GROUPS = (master.SECRETS, "/etc/salt/pki/master", "/etc/salt/pki/minion", "/etc/salt", master.PILLAR)


@click.command("master")
@click.option("--kit", type=KIT, required=True, metavar="FILE|-", help="The recovery kit (`-`: typed in).")
@click.option("--at", type=Moment(), default=0.0, help="The newest snapshot up to then: '2026-11-28 14:30'.")
@click.option("--dry-run", is_flag=True, help="Read and verify the backup, show what would be written; write nothing.")
@click.option("--force", is_flag=True, help="Also replace files that differ; they are moved to a folder in /root.")
@over_master
def restore_master(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    kit: dict[str, Any],
    at: float,
    dry_run: bool,
    force: bool,
) -> None:
    """Restore the lost master's secrets, keys and site file to the board that takes its place.

    The board is blank and has the master's address; only the recovery kit is needed. A site file that is missing here
    is written from the backup. Afterwards the other nodes accept the board as their master. Exit codes: 0 done,
    1 refused or failed, 2 bad input, 130 interrupted.
    """
    try:
        with reported():
            _run(site_file, ssh_config, log_dir, wait, kit, at, dry_run, force)
    except KeyboardInterrupt:
        click.echo("interrupted: run the same command again", err=True)
        sys.exit(130)


def _run(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    kit: dict[str, Any],
    at: float,
    dry_run: bool,
    force: bool,
) -> None:
    found, site, _ = read_backup(kit, site_file, at, dry_run)
    if site is None:
        click.echo(f"{found.name}: {_counted([item.path for item in found.files])}")
        click.echo(f"nothing is written: without {site_file} no board is asked")
        return
    _, pool, bulk = ready(site_file, (site.master.name,), ssh_config, log_dir, 1)
    bulk.close()
    with pool:
        remote = reach.connected(pool, site, site.master.name, wait)
        step = MasterRestore(master.for_site(site, found.files), force)
        done = Node(remote).step(step, dry_run)
    report_written(site, site_file, done, dry_run)


def read_backup(
    kit: dict[str, Any], site_file: Path, at: float, dry_run: bool
) -> tuple[master.Found, Site | None, Reader]:
    """Read the lost master's backup; write the site file and the files that it names, where they are missing.

    :return: the backup; the site, None if a dry run leaves the site file missing; the reader of the kit's repositories
    :raises NodeError: there is no such backup, or it is of another cluster than the site file
    """
    site = read_site(site_file, files=False) if site_file.exists() else None
    if site:
        master.refuse_other(site, kit)
    reader = Reader(kit, restic_program.path(click.echo))
    click.echo(f"reading the backup with {reader.program}")
    found = master.find(reader, site.master.name if site else "", at)
    head = f"{found.name}: snapshot {found.row['id'][:8]} of {found.at}, cluster {found.cluster}"
    click.echo(f"{head}: {count(found.checked, 'file')} compared with its manifest, all as saved")
    return (
        found,
        write_site_file(found.site, site_file, dry_run, site_files.from_backup(reader, found), not site),
        reader,
    )


def write_site_file(
    text: str, site_file: Path, dry_run: bool, content: Callable[[str, str], bytes | None], missing: bool
) -> Site | None:
    """Write the site file if it is `missing`, and the missing files that it names; return the site, None without one.

    :param text: the saved site file
    :param content: as `site_files.restore` takes it
    """
    if not missing:
        own = site_file.read_text(encoding="utf-8")
        click.echo(f"{site_file}: {'as saved' if own == text else 'differs from the saved one; yours is used'}")
        if not dry_run:
            site_files.restore(own, site_file.parent, content, True, click.echo)
        return read_site(site_file, files=not dry_run)
    if dry_run:
        click.echo(f"{site_file}: would be written from the backup, with the files that it names")
        return None
    text = site_files.restore(text, site_file.parent, content, False, click.echo)
    site_file.parent.mkdir(parents=True, exist_ok=True)
    write_new(site_file, text)
    click.echo(f"{site_file}: written from the backup")
    return read_site(site_file)


def report_written(site: Site, site_file: Path, done: MasterRestoreResult, dry_run: bool) -> None:
    """Print what a new master got, what it did not get, and the commands that come next."""
    name = site.master.name
    if done.kept:
        click.echo(f"{name}: {count(len(done.old), 'file')} with other content moved to {done.kept}")
    elif done.other:
        click.echo(f"{name}: {count(len(done.other), 'file')} with other content would be moved to /root")
    written = [*done.new, *done.other] if dry_run else done.written
    verb = "would be written" if dry_run else "written"
    click.echo(f"{name}: {_counted(written)} {verb}" if written else f"{name}: all is there as it was saved")
    for line in master.elsewhere(site):
        click.echo(f"not restored: {line}")
    if dry_run:
        return
    click.echo("left to do:")
    for line in master.after(site, site_option(site_file)):
        click.echo(f"  {line}")


def _counted(paths: list[str]) -> str:
    """Return paths as numbers: "12 below /etc/rpiomega/secrets, 3 below /etc/salt/pki/master"."""
    numbers: dict[str, int] = {}
    for path in paths:
        place = next((one for one in _GROUPS if path == one or path.startswith(f"{one}/")), path)
        numbers[place] = numbers.get(place, 0) + 1
    return ", ".join(f"{number} below {place}" for place, number in numbers.items())
