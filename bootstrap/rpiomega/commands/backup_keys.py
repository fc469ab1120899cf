"""`rpiomega backup init`, `kit` and `past`: bucket and keys, the recovery kit, the bucket as it was."""

from __future__ import annotations

import json
import re
import shlex
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from omega.core.errors import Failure
from rpiomega.backup import kit as kits
from rpiomega.backup import opening, restic_program
from rpiomega.backup.account import Account, from_file
from rpiomega.backup.init import Init, Options
from rpiomega.commands.kit import KIT
from rpiomega.commands.on_master import connected as _master
from rpiomega.commands.on_master import reported as _reported
from rpiomega.commands.on_master import write_new
from rpiomega.commands.options import Moment, over_master, read_site, site_option
from rpiomega.errors import NodeError
from rpiomega.node import backup_kit
from rpiomega.node.steps.backup_secrets import BackupKit
from rpiomega.remote.node import Node
from rpiomega.remote.report import printable

if TYPE_CHECKING:
    from rpiomega.remote.ssh import Remote
    from rpiomega.site import Site

_FILE = click.Path(path_type=Path, dir_okay=False)
_PAGE = click.Path(path_type=Path, dir_okay=False, allow_dash=True)


@click.command()
@over_master
@click.option(
    "--admin-key-file",
    type=_FILE,
    help="File with `key_id: ...` and `key: ...`, mode 0600; without it you are asked. The key stays on this machine.",
)
@click.option("--rotate", is_flag=True, help="Replace all keys with new ones; the recovery phrase stays.")
@click.option("--change-bucket", is_flag=True, help="Set what differs from the site file in the cluster's own bucket.")
@click.option("--dry-run", is_flag=True, help="Look, and print what would be done; change nothing.")
def init(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    admin_key_file: Path | None,
    rotate: bool,
    change_bucket: bool,
    dry_run: bool,
) -> None:
    """Create the bucket and the keys of the site's backups at Backblaze B2, and copy the keys to the master.

    Run it again if it was interrupted, or after a new node was added to the site file. Otherwise a second run changes
    nothing. Exit codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    site = read_site(site_file)
    if not site.backup.bucket:
        raise click.UsageError(f"{site_file} has no backup.bucket: write the name that the bucket shall have")
    with _reported():
        given = from_file(admin_key_file) if admin_key_file else _asked()
        account = Account(*given, endpoint=site.b2.endpoint)
        with _master(site_file, ssh_config, log_dir, wait) as (_, remote):
            run = Init(site, account, remote, Options(dry_run, rotate, change_bucket), click.echo)
            changed = run.run()
    for note in run.notes:
        click.echo(f"note: {note}")
    if not changed:
        click.echo("bucket, keys and the master's files are as the site file says: nothing to do")
    elif not dry_run:
        click.echo("next: rpiomega bootstrap, which brings it the site file; on the master: sudo salt '*' state.apply")
        click.echo(f"      then here: {_command('kit', site_file)}")


@click.command()
@over_master
@click.option("--out", type=_PAGE, help="Where the page goes, mode 0600 (`-`: standard output); FILE.svg beside it.")
@click.option("--overwrite", is_flag=True, help="Replace a file that is there.")
@click.option("--check", type=KIT, metavar="FILE|-", help="Read a kit back, and open every repository with it alone.")
def kit(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    out: Path | None,
    overwrite: bool,
    check: dict[str, Any] | None,
) -> None:
    """Write the recovery kit: one page that opens every backup when master and workstation are gone.

    With --check, a kit is read back and every repository opened with its content and nothing else, by this machine's
    restic, which is downloaded if necessary. Exit codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    if check and (out or overwrite):
        raise click.UsageError("--check reads a kit; --out and --overwrite write one")
    with _reported():
        if check:
            _check(site_file, ssh_config, log_dir, wait, check)
        else:
            _write(site_file, ssh_config, log_dir, wait, out, overwrite)


def _write(
    site_file: Path, ssh_config: Path | None, log_dir: Path | None, wait: float, out: Path | None, overwrite: bool
) -> None:
    site = read_site(site_file)
    path = out or Path(f"rpiomega-kit-{site.cluster}.txt")
    svg = path.with_name(path.name + ".svg")
    there = [file for file in (path, svg) if str(out) != "-" and file.exists()]
    if there and not overwrite:
        raise NodeError(f"{there[0]} is there", "name another file with --out, or add --overwrite")
    with _master(site_file, ssh_config, log_dir, wait) as (_, remote):
        found = kits.fields(remote)
    text = kits.page(found, time.time(), kits.source(site.formula.remote, site.formula.branch))
    if str(out) == "-":
        click.echo(text, nl=False)
        return
    for file, content in ((path, text), (svg, kits.code(found))):
        file.unlink(missing_ok=True)
        write_new(file, content)
    click.echo(f"{path} and {svg}: print them, then test them: {_command('kit', site_file)} --check {path}")
    click.echo("then remove the files from this machine")


def _check(site_file: Path, ssh_config: Path | None, log_dir: Path | None, wait: float, found: dict[str, Any]) -> None:
    program = restic_program.path(click.echo)
    click.echo(f"opening {len(found['nodes'])} repositories with this machine's restic ({program})")
    opened = opening.here(found, program)
    _shown(opened)
    if any(one.cause for one in opened):
        sys.exit(1)
    try:
        with _master(site_file, ssh_config, log_dir, wait) as (site, remote):
            click.echo(_record(site, remote, found))
    except NodeError as error:
        click.echo(f"the master cannot be asked whether this kit is its present one ({error.cause})")


def _shown(opened: list[opening.Opened]) -> None:
    for one in opened:
        if one.cause:
            click.echo(f"{one.node}: {one.cause}\n  next: {one.hint}", err=True)
        else:
            many = "" if one.snapshots == 1 else "s"
            click.echo(f"{one.node}: opens, {one.snapshots or 'no'} snapshot{many}{'' if one.snapshots else ' yet'}")


def _record(site: Site, remote: Remote, found: dict[str, Any]) -> str:
    """Let the master record the check; return what to say. Raise NodeError if the kit is not the present one."""
    hash_ = backup_kit.digest(found)
    if not Node(remote).step(BackupKit(hash_, int(time.time()))):
        left = [name for name in site.nodes if name not in found["nodes"]]
        missing = f": it lacks {', '.join(left)}" if left else ": key, phrase or nodes have changed since"
        raise Failure(f"this kit opens the repositories it names, and is stale{missing}", "make a new one: backup kit")
    return f"the kit is whole and current; {site.master.name} recorded the check"


@click.command()
@click.argument("node")
@click.option("--at", type=Moment(), required=True, help="The moment: 2026-11-28 (its end), or '2026-11-28 14:30'.")
@click.option("--into", required=True, type=click.Path(path_type=Path, file_okay=False), help="Folder for the copy.")
@click.option("--kit", "found", type=KIT, help="A recovery kit (`-`: standard input) instead of the master's files.")
@over_master
def past(
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    node: str,
    at: float,
    into: Path,
    found: dict[str, Any] | None,
) -> None:
    """Copy NODE's repository as it was at a moment into a folder, from versions that were hidden or overwritten since.

    For a repository that an attacker, or a mistake, deleted or overwrote. Nothing at B2 is changed. The folder is a
    repository of restic; its password is the recovery phrase. Exit codes: 0 done, 1 failed,
    2 bad input, 130 interrupted.
    """
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]*", node):
        raise click.UsageError(f"{printable(node)} cannot be the name of a node")
    into = into.resolve()
    with _reported():
        if not found:
            with _master(site_file, ssh_config, log_dir, wait) as (_, remote):
                found = kits.fields(remote)
        site_endpoint = read_site(site_file).b2.endpoint if site_file.exists() else ""
        account = Account(found["key_id"], found["key"], site_endpoint)
        mark = _begun(into, {"bucket": found["bucket"], "node": node, "at": at})
        prefix = f"hosts/{node}/"
        done = account.ask(
            "fetch_at", f"bucket {found['bucket']}", name=found["bucket"], prefix=prefix, at=at,
            folder=str(into),
        )  # fmt: skip
        if not done["files"]:
            raise NodeError(f"the bucket had nothing of {node} at that time", "choose a later moment, or another node")
        mark.unlink()
    click.echo(f"{done['files']} files, {done['bytes']} bytes; {done['later']} versions are younger and were left out")
    click.echo(f"next: restic -r {shlex.quote(str(into))} --no-lock snapshots   # the password is the recovery phrase")


def _begun(into: Path, what: dict[str, Any]) -> Path:
    """Create the folder of a copy; return the path of a file beside it that exists until the copy is complete.

    :raises NodeError: the folder has something that is not of the same copy
    """
    if not into.name:
        raise NodeError("/ cannot be the folder of a copy", "name a new folder with --into")
    mark, text = into.with_name(f"{into.name}.partial"), json.dumps(what)
    into.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(into.iterdir()) and not (mark.is_file() and mark.read_text() == text):
        raise NodeError(f"{into} is not empty", "name a new folder with --into")
    mark.write_text(text)
    return mark


def _asked() -> tuple[str, str]:
    click.echo("The account's admin key (Backblaze's web console, Application Keys); it stays in this run's memory.")
    try:
        return click.prompt("key ID"), click.prompt("key", hide_input=True)
    except click.Abort:
        if sys.stdin.isatty():
            raise
        raise click.UsageError("nobody can be asked for the admin key here: give --admin-key-file FILE") from None


def _command(name: str, site_file: Path) -> str:
    return f"rpiomega backup {name}{site_option(site_file)}"
