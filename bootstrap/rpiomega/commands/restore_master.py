"""`rpiomega restore master`: restores a lost master's files to a new board, with the recovery kit alone."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from rpiomega import agent, reach
from rpiomega.backup import master, opening
from rpiomega.backup.reading import Reader
from rpiomega.commands.kit import KIT
from rpiomega.commands.on_master import reported, write_new
from rpiomega.commands.options import Moment, over_master, read_site, ready, site_option
from rpiomega.errors import NodeError
from rpiomega.node import answers, job_steps
from rpiomega.report import count

if TYPE_CHECKING:
    from rpiomega.site import Site
    from rpiomega.ssh import Remote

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
    found, site = read_here(kit, site_file, at, dry_run)
    if site is None:
        found = cast("master.Found", found)
        click.echo(f"{found.name}: {_counted([item.path for item in found.files])}")
        click.echo(f"nothing is written: without {site_file} no board is asked")
        return
    _, pool, bulk = ready(site_file, (site.master.name,), ssh_config, log_dir, 1)
    bulk.close()
    with pool:
        remote = reach.connected(pool, site, site.master.name, wait)
        found = found or read_there(kit, remote, site, site_file, at, dry_run)[0]
        step = job_steps.MasterRestore(master.for_site(site, found.files), force)
        done = job_steps.answer(answers.MasterRestore, agent.ask(remote, step, lambda event: None, dry_run))
    report_written(site, site_file, done, dry_run)


def read_here(
    kit: dict[str, Any], site_file: Path, at: float, dry_run: bool
) -> tuple[master.Found | None, Site | None]:
    """Read the lost master's backup with this machine's restic; write the site file if it is missing.

    Return (Found, None if this machine has no restic; Site, None if the site file is still missing); never both None.
    Raise NodeError.
    """
    program = opening.local_restic()
    site = read_site(site_file) if site_file.exists() else None
    if site:
        master.refuse_other(site, kit)
    if program:
        click.echo(f"reading the backup with this machine's restic ({program})")
        found = _found(Reader(kit, program), site, site_file, at)
        return found, write_site_file(found.site, site_file, dry_run)
    if not site:
        cause = f"there is no restic 0.17 or newer on this machine, and no {site_file} that says where the board is"
        raise NodeError(cause, "install restic here, or give the site file with --site")
    return None, site


def read_there(
    kit: dict[str, Any], remote: Remote, site: Site, site_file: Path, at: float, dry_run: bool
) -> tuple[master.Found, Reader]:
    """Read the lost master's backup with the restic of the board that takes its place. Raise NodeError."""
    click.echo(f"reading the backup with the restic of {site.master.name}")
    reader = Reader(kit, "restic", remote)
    done = reader.ready()
    if done:
        click.echo(f"{site.master.name}: {done}")
    found = _found(reader, site, site_file, at)
    write_site_file(found.site, site_file, dry_run)
    return found, reader


def _found(reader: Reader, site: Site | None, site_file: Path, at: float) -> master.Found:
    found = master.find(reader, site.master.name if site else "", at)
    head = f"{found.name}: snapshot {found.row['id'][:8]} of {found.at}, cluster {found.cluster}"
    click.echo(f"{head}: {count(found.checked, 'file')} compared with its manifest, all as saved")
    return found


def write_site_file(text: str, site_file: Path, dry_run: bool) -> Site | None:
    """Write the site file if it is missing here; return the site, None if it stays missing."""
    if site_file.exists():
        same = site_file.read_text(encoding="utf-8") == text
        click.echo(f"{site_file}: {'as saved' if same else 'differs from the saved one; the bootstrap brings yours'}")
        return read_site(site_file)
    if dry_run:
        click.echo(f"{site_file}: would be written from the backup")
        return None
    site_file.parent.mkdir(parents=True, exist_ok=True)
    write_new(site_file, text)
    click.echo(f"{site_file}: written from the backup")
    return read_site(site_file)


def report_written(site: Site, site_file: Path, done: answers.MasterRestore, dry_run: bool) -> None:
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
