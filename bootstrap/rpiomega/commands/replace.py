"""`rpiomega replace`."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from omega.core import files as core_files
from rpiomega.actions.replace import board, plan
from rpiomega.actions.replace.run import Files, Run
from rpiomega.commands.kit import KIT
from rpiomega.commands.on_master import reported
from rpiomega.commands.options import answerable, over_master, read_site, ready
from rpiomega.commands.restore_master import read_backup
from rpiomega.commands.saved_master import open_saved, write_saved_site
from rpiomega.errors import NodeError, Stopped
from rpiomega.site.load import unknown_node

if TYPE_CHECKING:
    from rpiomega.site import Site

_THERE = click.Path(path_type=Path, dir_okay=False, exists=True)


@click.command()
@click.argument("name", metavar="NODE")
@over_master
@click.option("--host", default="", metavar="ADDRESS", help="Where the new board answers today, if not where NODE did.")
@click.option("--saved", type=_THERE, help="For the master: the file of `rpiomega save-master`.")
@click.option(
    "--passphrase-file", "phrase", type=_THERE, help="Its first line opens --saved; without it you are asked."
)
@click.option("--kit", type=KIT, help="For the master: the recovery kit of its backups, instead of --saved.")
@click.option("--new-swarm", is_flag=True, help="For the master, if it was the only manager: make a new swarm.")
@click.option("--dry-run", is_flag=True, help="Look at the board and the cluster, print the steps; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def replace(
    name: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    host: str,
    saved: Path | None,
    phrase: Path | None,
    kit: dict[str, Any] | None,
    new_swarm: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Replace a dead NODE with a blank board, which gets its name, address, roles, labels, and its data from backups.

    The old board has to be off, the new one on; the site file stays as it is. Run it again if it was interrupted. Exit
    codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    if saved and kit:
        raise click.UsageError("--saved and --kit do the same: give one of them")
    with reported():
        missing = not site_file.exists()
        if not missing:
            _refuse(read_site(site_file, files=False), name, saved or kit, new_swarm)
        answerable(yes or dry_run)
        files = _files(site_file, saved, phrase, kit, dry_run)
        if files and missing and dry_run:
            click.echo(f"without {site_file} no board is asked")
            return
        site = read_site(site_file)
        _refuse(site, name, saved or kit, new_swarm)
        try:
            site = board.with_host(site, name, host)
        except ValueError:
            raise click.BadParameter(f"{host!r} is neither an address nor a name", param_hint="--host") from None
        _, pool, bulk = ready(site_file, (name,), ssh_config, log_dir, 1)
        bulk.close()
        logs = bulk.rows[name].log_file.parent
        with pool, _alone(logs / f"{name}.replace.lock", name):
            run = Run(site, site_file, name, pool, wait, logs, click.echo, files, new_swarm)
            new, steps = run.look()
            click.echo(f"{name}: the board at {new.at} takes its place (host key {new.finger})")
            run.preview(steps)
            for number, step in enumerate(steps, 1):
                click.echo(f"  {number}. {plan.TEXTS[step]}")
            if dry_run or not (yes or click.confirm("go on?")):
                return
            try:
                run.do(new, steps)
            except Stopped:
                click.echo("interrupted: the same command goes on from there", err=True)
                sys.exit(130)
    click.echo(f"{name}: done; `rpiomega status` shows the cluster")


@contextlib.contextmanager
def _alone(lock: Path, name: str) -> Iterator[None]:
    """Refuse a second run for the same node on this machine: the two would disturb each other."""
    with lock.open("a") as file:
        core_files.lock(
            file, 1, lambda _: NodeError(f"another run replaces {name}", "wait for its end, or interrupt it")
        )
        yield


def _refuse(site: Site, name: str, source: object, new_swarm: bool) -> None:
    """End with exit code 2 if NODE is none of the site's, or if --saved, --kit or --new-swarm do not fit it."""
    wrong = unknown_node(site, (name,))
    if wrong:
        raise click.UsageError(wrong)
    if name == site.master.name and not source:
        hint = "without either see docs/operations.md, The master's card died"
        raise click.UsageError(f"{name} is the master: give --saved FILE or --kit FILE; {hint}")
    if name != site.master.name and source:
        raise click.UsageError(f"{name} is not the master: it needs neither --saved nor --kit")
    if new_swarm and not (site.backup.bucket and [node.name for node in site.managers] == [name] == [site.master.name]):
        cause = "--new-swarm is for a master that was the only manager, where a backup has its swarm"
        raise click.UsageError(f"{cause}: leave it out for {name}")


def _files(
    site_file: Path, saved: Path | None, phrase: Path | None, kit: dict[str, Any] | None, dry_run: bool
) -> Files | None:
    """Return a function that reads the lost master's files for the new one, None without --saved and --kit.

    The source is checked before anything is changed. A site file that is missing here is written.
    """
    if saved:
        found = open_saved(saved, site_file, phrase)
        click.echo(f"{saved}: master {found.name} of cluster {found.cluster}, saved {found.when}")
        write_saved_site(found, site_file, dry_run)
        return lambda remote: found.files
    if not kit:
        return None
    files = read_backup(kit, site_file, 0, dry_run)[0].files
    return lambda remote: files
