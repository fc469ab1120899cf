"""`rpiomega save-master` and `rpiomega restore-master`: the master in one encrypted file, without a bucket."""

from __future__ import annotations

import time
from pathlib import Path

import click

from omega.core.files import replacing
from rpiomega.backup.master import for_site
from rpiomega.backup.saved import master, passphrase, sealed
from rpiomega.backup.site_files import saved_copies
from rpiomega.commands.on_master import connected, reported
from rpiomega.commands.options import over_master, read_site
from rpiomega.commands.restore_master import report_written, write_site_file
from rpiomega.errors import NodeError
from rpiomega.node.steps.master_restore import MasterRestore
from rpiomega.node.steps.master_saved import MasterSaved
from rpiomega.remote.node import Node
from rpiomega.remote.report import count
from rpiomega.site import Site

_FILE = click.Path(path_type=Path, dir_okay=False)
_THERE = click.Path(path_type=Path, dir_okay=False, exists=True)
_PASSPHRASE = click.option(
    "--passphrase-file", "phrase", type=_THERE, help="Its first line is the passphrase; without it you are asked."
)


@click.command()
@click.argument("file", type=_FILE)
@over_master
@_PASSPHRASE
@click.option("--check", is_flag=True, help="Read FILE back: is it whole, does the passphrase open it? Asks no board.")
def save_master(
    file: Path,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    phrase: Path | None,
    check: bool,
) -> None:
    """Save what a new master needs to FILE, encrypted: secrets, Salt's keys and settings, site file, compose files.

    Keep it, with its passphrase, away from the boards. A file of the same master is replaced, also if it had another
    passphrase; any other file is refused. Exit codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    with reported():
        if check:
            _check(file, site_file, phrase)
            return
        if not file.parent.is_dir():
            raise NodeError(f"{file.parent} is no folder", "make it, or name another file")
        former = sealed.read(file) if file.exists() else None
        before = None if former is None else sealed.head(former, str(file))
        text = passphrase.given(phrase, new=True)
        with connected(site_file, ssh_config, log_dir, wait) as (site, remote):
            digest = Node(remote).step(MasterSaved(), dry_run=True)
            saved, content = master.collect(remote, site, time.time())
            if before:
                master.refuse_loss(before, saved, str(file))
            new_passphrase = former is not None and not sealed.opens(former, text)
            _write(file, master.seal(saved, content, text))
            if new_passphrase:  # at once: a later step may fail or be interrupted
                click.echo(f"{file} had another passphrase: only the one that you gave now opens it")
            master.opened(sealed.read(file), text, str(file))
            Node(remote).step(MasterSaved(saved.at, digest))
        click.echo(f"{file}: {_described(saved)}; read back, it is whole")
        click.echo("`rpiomega status` says when it is stale; a lost master: rpiomega replace NODE --saved FILE")


def open_saved(file: Path, site_file: Path, phrase: Path | None) -> master.Saved:
    """Return the content of a file of `rpiomega save-master`. Raise Failure if it is of another cluster or master.

    :param phrase: the file of its passphrase; None: it is asked for, once the file is known to fit
    """
    data = sealed.read(file)
    head = sealed.head(data, str(file))
    if site_file.exists():
        master.refuse_other(read_site(site_file, files=False), head, str(file))
    return master.opened(data, passphrase.given(phrase, new=False), str(file))


def write_saved_site(saved: master.Saved, site_file: Path, dry_run: bool) -> Site | None:
    """Write the missing site file and the files that it names from a saved master; return as `write_site_file`."""
    return write_site_file(saved.site, site_file, dry_run, saved_copies(saved.files), not site_file.exists())


def _check(file: Path, site_file: Path, phrase: Path | None) -> None:
    saved = open_saved(file, site_file, phrase)
    click.echo(f"{file}: {_described(saved)}; it is whole")


@click.command("restore-master")
@click.argument("file", type=_THERE)
@over_master
@_PASSPHRASE
@click.option("--dry-run", is_flag=True, help="Open the file, show what would be written; write nothing.")
@click.option("--force", is_flag=True, help="Also replace files that differ; they are moved to a folder in /root.")
def restore_saved(
    file: Path,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    phrase: Path | None,
    dry_run: bool,
    force: bool,
) -> None:
    """Restore the secrets, keys and site file of a lost master from FILE to the board that takes its place.

    FILE was written by `rpiomega save-master`; the board is blank and has the master's address. `rpiomega replace` does
    this and all later steps; `rpiomega restore master --kit` does the same from a backup. A site file that is missing
    here is written. Exit codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    with reported():
        saved = open_saved(file, site_file, phrase)
        click.echo(f"{file}: {_described(saved)}")
        if write_saved_site(saved, site_file, dry_run) is None:
            click.echo(f"nothing is written: without {site_file} no board is asked")
            return
        with connected(site_file, ssh_config, log_dir, wait) as (site, remote):
            step = MasterRestore(for_site(site, saved.files), force)
            done = Node(remote).step(step, dry_run)
        report_written(site, site_file, done, dry_run)


def _described(saved: master.Saved) -> str:
    return f"master {saved.name} of cluster {saved.cluster}, {count(len(saved.files), 'file')}, saved {saved.when}"


def _write(file: Path, data: bytes) -> None:
    """Replace a file atomically, with mode 0600: an interrupted run leaves the old one."""
    with replacing(str(file.resolve())) as stream:  # a link stays one
        stream.write(data)
