"""`rpiomega restore` and its subcommands."""

from __future__ import annotations

import time
from typing import Any

import click

from omega.backup.restore.calls import RestoreRequest
from omega.plans.restore import AppRestoreOptions
from rpiomega.apps import app_files
from rpiomega.apps.locations import AppPath
from rpiomega.backup import restore as action
from rpiomega.backup import restore_call
from rpiomega.backup.restore_app import allowed_paths, data_of_other_nodes, restore_app, select_file_backup
from rpiomega.commands import options
from rpiomega.errors import ChecksFailed, NodesFailed
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.repair.restore_cluster import ClusterRestoreRequest, restore_cluster


@click.group(cls=options.SectionedGroup)
def restore() -> None:
    """Restore apps, files, volumes, a node or the cluster from backups."""


@restore.command()
@click.argument("name", metavar="APP")
@options.connection()
@options.dry_run
@options.yes
@options.at
@options.timeout
@click.option("--node", default="", type=options.NODE, help="Restore it on this node, because its own is lost.")
@click.option("--from", "source", default="", metavar="NODE", help="Use the backups that this node has made.")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="Give a permission back, or `all`; repeatable.")
@click.option("--current-version", is_flag=True, help="Start the current version on the restored data.")
@click.option("--incomplete", is_flag=True, help="Accept a backup that lacks some of the app's own data.")
@options.pass_session
def app(session: Session, name: str, **given: Any) -> None:
    """Restore an app's data, and the version that wrote it, from one backup.

    The backup may be from any node that had the app at the time, even a dead one. The app runs until the backup is
    downloaded. Its current data is kept (`rpiomega kept ls`), and returns if the restored version fails. A library,
    such as a folder of photos, gets the files that it lacks, and none of its files is replaced.
    """
    restore_app(session, name, AppRestoreOptions(**given))


@restore.command()
@click.argument("source", metavar="APP:PATH|NODE:PATH")
@options.connection()
@options.dry_run
@options.yes
@options.as_json
@options.at
@click.option("--to", default="", metavar="FOLDER", help="Restore into this folder on the node instead.")
@options.pass_session
def file(session: Session, source: str, at: float, to: str) -> None:
    """Restore a file or a folder of an app, or on a node.

    APP:PATH is as for `cp`. A current file that differs is kept, and `kept restore` brings it back.
    """
    if to and not to.startswith("/"):
        raise click.UsageError(f"--to must be an absolute path on the node, not {to}")
    in_app = AppPath.parse(source)
    if in_app and in_app.name not in session.site.all_nodes:
        with app_files.DeployedApp.locked(session, in_app.name) as deployed:
            _restore_app_file(session, deployed, in_app, at, to)
        return
    try:
        node, path = restore_call.parse_location(source)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    _restore(session, node, RestoreRequest("file", path=path, to=to, at=at, dry_run=session.dry_run))


def _restore_app_file(session: Session, deployed: app_files.DeployedApp, path: AppPath, at: float, to: str) -> None:
    location = deployed.locate(path.path)
    if not to:
        location.require_writable()
    app_files.warn_of_nested_mounts(session, location)
    target = location.file
    request = RestoreRequest(
        "app_file", app=target.app, name=target.source, path=target.relative, to=to, at=at, dry_run=session.dry_run
    )
    session.require_confirmable()
    if selected := select_file_backup(deployed, request):
        _restore(session, deployed.node, selected)
    elif session.as_json:
        options.print_json({"node": deployed.node, "result": None, "error": None})


@restore.command()
@click.argument("name", metavar="NAME")
@options.connection()
@options.dry_run
@options.yes
@options.as_json
@options.at
@click.option("--node", default="", type=options.NODE, help="The volume's node; default: the node that backs it up.")
@click.option("--force", is_flag=True, help="Restore even while containers use the volume or its database is running.")
@options.pass_session
def volume(session: Session, name: str, at: float, node: str, force: bool) -> None:
    """Restore a Docker volume, or a bind mount by its path.

    The data is restored to a staging folder, verified, then swapped in. Containers that use the volume are
    restarted. The current data is kept, and `kept restore` brings it back. Of a running database, a dump is kept.
    """
    name = name.rstrip("/") or name
    _restore(session, node, RestoreRequest("volume", name=name, at=at, dry_run=session.dry_run, force=force))


@restore.command()
@click.argument("name", metavar="NODE", type=options.NODE)
@options.connection()
@options.dry_run
@options.yes
@options.as_json
@options.at
@click.option("--force", is_flag=True, help="Also restore volumes that are in use, and running databases.")
@options.pass_session
def node(session: Session, name: str, at: float, force: bool) -> None:
    """Restore the folders and volumes of NODE on the board that replaced it.

    Without --at this uses the last backup of the previous card. Folders below /etc are not restored; everything that is
    skipped is listed. A current file that differs is kept: see `kept ls`.
    """
    name = session.select_one(name)
    session.require_confirmable()
    skip = data_of_other_nodes(session, name)
    allowed = allowed_paths(session, name)
    request = RestoreRequest("node", at=at, dry_run=session.dry_run, force=force, skip=skip, allowed=allowed)
    _restore(session, name, request)


def _restore(session: Session, node: str, request: RestoreRequest) -> None:
    """Run a restore and print its result. An empty `node` means the node that backs up the requested volume."""
    session.require_confirmable()
    session.require_backups()
    node = session.select_one(node) if node else action.find_volume(session, request.name)
    try:
        result = action.restore(session, node, request)
    except NodesFailed as failure:
        if session.as_json:
            error = failure.errors[node]
            options.print_json({"node": node, "result": None, "error": {"message": error.message, "hint": error.hint}})
        raise
    if result is None:
        return
    if session.as_json:
        options.print_json({"node": node, "result": result, "error": None})
    else:
        session.say(*restore_call.describe(node, result))
        if request.dry_run and (refusal := restore_call.refusal(request, result)):
            session.warn(f"{node}: without --dry-run this is refused: {refusal.message}", f"  next: {refusal.hint}")
        if not request.dry_run and not result.get("left"):
            session.say("the restore is complete")  # the lines above read the same as its preview
    if restore_call.failures(result):
        raise ChecksFailed


@restore.command()
@click.option(
    "--from", "source", type=options.KitOrArchive(), required=True, help="The recovery kit, or the master archive."
)
@options.passphrase_file
@options.disk
@options.admin_key
@options.connection()
@options.dry_run
@options.at
@click.option("--new-swarm", is_flag=True, help="Create a new swarm, if the old swarm's state cannot be restored.")
@click.option("--force", is_flag=True, help="Also replace files on the master that differ; a copy is kept.")
@click.option("--skip-failed", is_flag=True, help="Continue even if a volume or folder cannot be restored.")
@options.pass_session
def cluster(session: Session, **request: Any) -> None:
    """Restore the whole cluster on blank boards, after all nodes were lost.

    You need only the recovery kit or the master archive; a missing site file is restored from it. Data comes from the
    backups. A site without backups gets its secrets, keys and compose files, a new swarm, and no data.
    Mount a backup disk on one of the boards first, with an entry in /etc/fstab.

    The blank boards must have the addresses of the lost nodes, or those that the site file gives as `host`. Run the
    command again to resume after an interruption. Exits with 1 if data is lost or a service is down, or if the old
    boards' B2 keys stay valid because the admin key was not given.
    """
    started = time.monotonic()
    problems, keys = restore_cluster(session, ClusterRestoreRequest(**request))
    if session.dry_run:
        return
    site = session.site
    option = session.site_option
    for line in problems:
        session.say(f"lost: {line}")
    outcome = "restored" if site.backup.enabled else "set up WITHOUT their data"
    nodes = report.count(len(site.nodes), "node")
    session.say(f"cluster {site.cluster}: {nodes} {outcome} in {time.monotonic() - started:.0f} s")
    backup = "backup now" if site.backup.enabled else "backup master FILE"
    session.say(f"next: rpiomega status{option}; rpiomega {backup}{option}")
    keys.require_complete(f"cluster {site.cluster} is restored{' in part' if problems else ''}")
    if problems:
        raise ChecksFailed
