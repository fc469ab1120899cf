"""`rpiomega backup` and its subcommands."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from omega.plans import backups as app_backups
from omega.repository.backup_disk import DiskLocation
from omega.system.errors import Failure
from rpiomega.apps.cluster import SshCluster
from rpiomega.backup import jobs as backups
from rpiomega.backup import kit_commands, master_archive, render, retired_repositories, target_findings
from rpiomega.backup.account import AdminKey
from rpiomega.backup.snapshots import acknowledge_snapshots, list_snapshots
from rpiomega.commands import options
from rpiomega.errors import BadInput, ChecksFailed, on_interrupt
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.setup import backup_disk

QUERY_WAIT = 5.0  # seconds to wait for SSH: a dead node must not delay the result of the others


@click.group(cls=options.SectionedGroup)
def backup() -> None:
    """Back up the nodes and the master, and test the backups."""


@backup.command()
@options.nodes
@options.connection()
@options.as_json
@options.pass_session
def now(session: Session, nodes: tuple[str, ...]) -> None:
    """Back up all nodes, or those named, and wait for the result.

    A node that is down is skipped with a warning, unless you name it.
    The backups continue on the nodes if this command is interrupted or loses its connection. Run it again to reattach.
    """
    with on_interrupt("Backups that have started continue: `rpiomega backup now` reattaches."):
        _run(session, nodes, "backup")


@backup.command()
@options.nodes
@options.connection()
@options.as_json
@options.pass_session
def drill(session: Session, nodes: tuple[str, ...]) -> None:
    """Restore the newest backups into a scratch folder, and verify them.

    Changes neither the services nor the backups.
    """
    with on_interrupt("Drills that have started continue: `rpiomega backup drill` reattaches."):
        _run(session, nodes, "drill")


def _run(session: Session, nodes: tuple[str, ...], job: str) -> None:
    outcome = backups.run(session, session.select_backed_up(nodes), job, skip_down=not nodes)
    bulk = outcome.bulk
    if session.as_json:
        errors = {name: {"message": error.message, "hint": error.hint} for name, error in bulk.errors.items()}
        options.print_json({"results": outcome.results, "errors": errors, "skipped": sorted(outcome.skipped)})
    else:
        for name, result in outcome.results.items():
            session.say(f"{name}: {render.summary(job, result)}")
            lines = render.group_lines(result, brief=True) if job == "backup" else render.drill_lines(result)
            for line in lines:
                session.say(f"  {line}")
        session.say(*bulk.notes())
    command = "now" if job == "backup" else job
    for name in sorted(outcome.skipped):
        session.warn(
            f"warning: {name} is down and was skipped: the data that only it has is not in this {job}",
            f"  next: `rpiomega status` lists the apps that wait for it; later: rpiomega backup {command} {name}",
        )
    bulk.check()


@backup.command()
@options.nodes
@options.connection(wait=QUERY_WAIT)
@options.as_json
@options.pass_session
def status(session: Session, nodes: tuple[str, ...]) -> None:
    """Show each node's last backup and drill, what is and is not backed up, and the size of its repository.

    Needs neither B2 nor Salt. Exits with 1 if it finds an error; warnings do not change the exit code.

    Above 12 nodes, those without a problem share one row. For all rows: rpiomega backup status '*'
    """
    names = session.select_backed_up(nodes)
    facts, findings = backups.status(session, names)
    if session.as_json:
        click.echo(render.status_json(names, facts, findings))
    else:
        session.say(f"backups: {target_findings.summary(session.site, facts)}")
        render.print_status(session.console, names, facts, findings, named=names if nodes else ())
    if any(finding.severity == "error" for finding in findings):
        raise ChecksFailed


@backup.command()
@options.nodes
@options.connection(wait=QUERY_WAIT)
@options.pass_session
def acknowledge(session: Session, nodes: tuple[str, ...]) -> None:
    """End the finding and the alert about snapshots that have vanished."""
    number = acknowledge_snapshots(session, session.select_backed_up(nodes))
    session.say(f"acknowledged the loss of {report.count(number, 'snapshot')}")


@backup.command(name="list")
@options.nodes
@options.connection(wait=QUERY_WAIT)
@options.as_json
@click.option("--volume", default="", metavar="NAME", help="Only snapshots that contain this volume.")
@click.option("--app", default="", metavar="APP", help="This app's backups, from all nodes that have had it.")
@options.pass_session
def list_(session: Session, nodes: tuple[str, ...], volume: str, app: str) -> None:
    """List the snapshots of all nodes, or of those named, oldest first; then the retired repositories."""
    if app:
        if nodes or volume:
            raise click.UsageError("--app takes neither nodes nor --volume")
        _list_app(session, app)
        return
    names = session.select_backed_up(nodes)
    snapshots, bulk = list_snapshots(session, names, volume)
    if session.as_json:
        options.print_json(snapshots)
    else:
        render.print_snapshots(session.console, snapshots)
        _print_retired(session, names if nodes else [])
    if bulk.errors:
        session.warn(
            f"not listed: the snapshots of {', '.join(bulk.errors)}. For an app's backups, add --app APP; "
            f"to recover a lost node: {'; '.join(map(session.site.replace_command, bulk.errors))}"
        )
    bulk.check()


def _list_app(session: Session, app: str) -> None:
    session.require_backups()
    found = app_backups.list_all(SshCluster(session), [app])[app]
    if session.as_json:
        options.print_json([asdict(item) for item in found])
    elif found:
        render.print_app_backups(session.console, found)
    else:
        session.say(f"no backup has an app {app}")


def _print_retired(session: Session, names: list[str]) -> None:
    try:
        for name, stored in retired_repositories.sizes(session, names).items():
            command = f"rpiomega backup delete {name}{session.site_option}"
            session.say(f"{name}: retired repositories take {report.size(stored)}; to delete them: {command}")
    except Failure as error:
        session.warn(f"warning: cannot list the retired repositories: {error.message}")


@backup.command()
@click.argument("node")
@options.connection()
@options.dry_run
@options.yes
@options.admin_key
@click.option("--force", is_flag=True, help="Even if they have the last complete backup of NODE.")
@options.pass_session
def delete(session: Session, node: str, admin_key: Callable[..., AdminKey], force: bool) -> None:
    """Permanently delete the retired repositories of NODE, and free their storage.

    A repository is retired when its node is removed, is compromised or loses a role; `rpiomega backup list` names these
    nodes. The current repository is never deleted. Files under object lock are hidden, and B2 deletes them later.
    """
    session.require_backups()
    retired_repositories.delete(session, node, lambda: _require_admin_key(admin_key), force)


def _require_admin_key(admin_key: Callable[..., AdminKey]) -> AdminKey:
    try:
        return admin_key(required=True)
    except click.Abort:
        if sys.stdin.isatty():
            raise
        raise BadInput("cannot ask for the admin key without a terminal", "add --admin-key-file FILE") from None


@backup.command()
@options.connection()
@options.dry_run
@options.yes
@options.admin_key
@click.option("--usb", is_flag=True, help="Find the USB disk on the nodes, mount it, and back up to it.")
@click.option("--disk", metavar="[NODE:]PATH", callback=options.parse_disk, help="Back up to the disk mounted here.")
@click.option("--rotate", is_flag=True, help="Replace all keys; the recovery phrase stays the same.")
@click.option("--rotate-all", is_flag=True, help="Replace all keys and the recovery phrase; start new repositories.")
@click.option("--change-bucket", is_flag=True, help="Apply the site file's settings to the cluster's existing bucket.")
@options.pass_session
def init(
    session: Session, admin_key: Callable[..., AdminKey], usb: bool, disk: DiskLocation | None, **flags: bool
) -> None:
    """Set up backups to a disk at home, or to the site file's bucket at Backblaze B2.

    --disk writes the disk to the site file, applies that, and makes the first backup. It also moves or replaces a disk.
    --usb first mounts the one USB disk that no node uses, or only a desktop; it asks, and erases nothing.

    Otherwise the command creates the bucket and its keys, and copies the keys to the master. It revokes the keys of
    removed nodes, and those that a replaced board or a former manager knows. Run it again after an interruption, and
    after adding a node to a site with a bucket.
    """
    if usb and disk:
        raise click.UsageError("--usb and --disk are mutually exclusive")
    if (usb or disk) and any(flags.values()):
        raise click.UsageError("--usb and --disk cannot be combined with --rotate, --rotate-all or --change-bucket")
    if usb:
        if mounted := backup_disk.mount_usb_disk(session):
            _init_disk(session, mounted)
        return
    if disk:
        _init_disk(session, disk)
        return
    session.require_backups()
    bucket = session.site.backup.bucket
    commands = backups.init(session, _require_admin_key(admin_key) if bucket else None, **flags)
    if commands is None and not bucket:
        _init_disk(session, DiskLocation(session.site.backup.disk))
    elif commands is None:
        session.say("the bucket, its keys and the master's files match the site file: nothing to do")
    elif commands:
        session.say(f"next: {'; '.join(command + session.site_option for command in commands)}")


def _init_disk(session: Session, disk: DiskLocation) -> None:
    if not backup_disk.set_up(session, disk):
        return
    with on_interrupt("The first backup continues: `rpiomega backup now` reattaches."):
        _run(session, (), "backup")
    session.say(f"next: rpiomega backup drill{session.site_option}; rpiomega backup kit{session.site_option}")


@backup.command()
@options.connection()
@click.option(
    "--out",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="The file to write, mode 0600 (`-`: standard output). The QR code goes to FILE.svg.",
)
@click.option("--overwrite", is_flag=True, help="Replace an existing file.")
@click.option("--check", type=options.Kit(), help="Test that this kit opens every repository.")
@options.disk
@options.pass_session
def kit(
    session: Session, out: Path | None, overwrite: bool, check: dict[str, Any] | None, disk: DiskLocation | None
) -> None:
    """Write the recovery kit: one page that opens every backup after master and workstation are lost.

    --check opens every repository with nothing but the kit. It uses this machine's restic, and downloads restic if
    necessary.
    """
    if check and (out or overwrite):
        raise click.UsageError("--check cannot be combined with --out or --overwrite")
    if check:
        kit_commands.check(session, check, disk)
    elif str(out) == "-":
        click.echo(kit_commands.render(session)[0], nl=False)
    else:
        page, qr_code = kit_commands.write(session, out, overwrite)
        test = f"rpiomega backup kit --check {page}{session.site_option}"
        session.say(f"wrote {page} and {qr_code}", f"print them, then test them: {test}")
        session.say("then delete the files from this machine")


@backup.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@options.connection()
@options.passphrase_file
@click.option("--check", is_flag=True, help="Only test that FILE is intact and that the passphrase opens it.")
@options.pass_session
def master(session: Session, file: Path, passphrase_file: Path | None, check: bool) -> None:
    """Save the master's secrets, keys and site file to an encrypted archive. Needs no bucket.

    FILE also contains your Salt settings and compose files, but no volumes. Keep it and its passphrase away from the
    boards. `rpiomega replace` and `rpiomega restore cluster` take it with --from; `age -d FILE | tar t` lists it.

    An existing FILE is replaced only if it is an archive of the same master, with the same passphrase.
    """
    if check:
        archive = master_archive.check(file, passphrase_file)
    else:
        archive = master_archive.save(session, file, passphrase_file)
    session.say(f"{file}: {archive.describe()}; verified")


@backup.command()
@click.argument("node", type=options.NODE)
@click.option("--at", type=options.Moment(), required=True, help="2026-11-28 (end of the day), or '2026-11-28 14:30'.")
@click.option("--into", required=True, type=click.Path(path_type=Path, file_okay=False), help="Folder for the copy.")
@click.option("--kit", type=options.Kit(), help="Use a recovery kit instead of the master's keys.")
@options.connection()
@options.pass_session
def past(session: Session, node: str, at: float, into: Path, kit: dict[str, Any] | None) -> None:
    """Download NODE's repository as it was at an earlier time.

    Recovers a repository that an attacker or a mistake deleted or overwrote, from the older file versions in the
    bucket. Changes nothing at B2. The folder is a restic repository; its password is the recovery phrase.
    """
    into = into.resolve()
    copied = kit_commands.download_repository(session, node, at, into, kit)
    session.say(f"{copied['files']} files, {copied['bytes']} bytes; {copied['later']} newer versions were left out")
    for config in sorted(into.rglob("config"), key=lambda path: len(path.parts)):  # one for each generation
        folder = report.printable(shlex.quote(str(config.parent)))
        session.say(f"next: restic -r {folder} --no-lock snapshots   # the password is the recovery phrase")
