"""`rpiomega cp`, `edit` and `config`."""

from __future__ import annotations

import os
import sys

import click
import yaml

from omega.apps.data.file_access import Owner
from omega.apps.data.file_stream import CopySummary
from rpiomega.apps import app_files
from rpiomega.apps.locations import AppPath, parse_owner
from rpiomega.commands import options
from rpiomega.commands.services import WAIT
from rpiomega.errors import BadInput
from rpiomega.output import report
from rpiomega.remote.session import Session

EXAMPLE = "such as homeassistant:/config/configuration.yaml or paperless:./consume"


def _owner(_context: click.Context, _parameter: click.Parameter, text: str | None) -> Owner | None:
    if text is None:
        return None
    if owner := parse_owner(text):
        return owner
    raise click.BadParameter("write numbers, such as 1000:1000")


@options.command()
@click.argument("sources", nargs=-1, required=True, metavar="SOURCE...", type=click.Path(readable=False))
@click.argument("destination", type=click.Path(readable=False))
@click.option("--chown", "owner", metavar="UID[:GID]", callback=_owner, help="The owner of the files in the app.")
@options.connection(wait=WAIT)
@options.pass_session
def cp(session: Session, sources: tuple[str, ...], destination: str, owner: Owner | None) -> None:
    """Copy files and directories to or from an app.

    One side is APP:PATH, with the path as the container sees it (homeassistant:/config) or as the Compose file writes
    it (paperless:./consume). The app may be stopped. A destination that ends with / is a directory, and is created if
    it is missing. DIRECTORY/. copies the contents.

    In the app, a replaced file keeps its owner and mode, and a new file gets the owner of its directory.
    """
    if len(sources) > 1:
        destination = os.path.join(destination, "")
    target = AppPath.parse(destination)
    in_apps = [path for path in map(AppPath.parse, sources) if path]
    if target and not in_apps:
        _upload(session, sources, target, owner)
    elif target or len(in_apps) < len(sources):
        raise click.UsageError(f"either the sources or the destination must be APP:PATH, {EXAMPLE}")
    elif owner:
        raise click.UsageError("--chown is for copies to an app")
    else:
        for source in in_apps:
            _print_summary(session, f"{source} to {destination}", app_files.download(session, source, destination))


def _upload(session: Session, sources: tuple[str, ...], target: AppPath, owner: Owner | None) -> None:
    for source in sources:
        if not os.path.exists(source):
            raise BadInput(f"{source} does not exist")
    with app_files.DeployedApp.locked(session, target.name) as app:
        for source in sources:
            _print_summary(session, f"{source} to {target}", app_files.upload(app, source, target.path, owner))


def _print_summary(session: Session, description: str, summary: CopySummary) -> None:
    session.say(f"copied {description}: {report.count(summary.files, 'file')}, {report.size(summary.bytes)}")
    if summary.skipped:
        session.warn(f"warning: {summary.skipped} skipped, as special files or links that lead out of the copy:")
        for path in summary.skipped_paths:
            session.warn(f"  {path}")


@options.command()
@click.argument("file", metavar="APP:PATH")
@options.yes
@options.timeout
@options.connection(wait=WAIT)
@options.pass_session
def edit(session: Session, file: str, timeout: int) -> None:
    """Edit a file of an app, and offer to restart the app.

    The editor is $VISUAL or $EDITOR; PATH is as for `cp`. The file keeps its owner and mode. If it has changed
    meanwhile, it is not overwritten, and your version is kept on this computer. --yes restarts without a question.
    """
    path = AppPath.parse(file)
    if not path:
        raise click.UsageError(f"{file} is not in the form APP:PATH, {EXAMPLE}")
    app_files.edit(session, path, timeout)


@options.command()
@click.argument("name", metavar="APP")
@click.option("--show-secrets", is_flag=True, help="Also print the values that may be secret.")
@options.as_json
@options.connection(wait=WAIT)
@options.pass_session
def config(session: Session, name: str, show_secrets: bool) -> None:
    """Print the Compose file that an app or a stack runs.

    It is merged and resolved, and has the digests of the images and the paths on the node. It is for reading:
    `rpiomega export` writes a project that Compose or `deploy` can run.
    """
    compose = app_files.config(session, name, show_secrets)
    if session.as_json:
        options.print_json(compose)
        return
    if app_files.is_app(compose):
        click.echo(f"# Only for reading. For a project that runs, with its data: rpiomega export {name} FOLDER")
    # Not `Session.say`, which shortens long lines.
    for line in yaml.safe_dump(compose, allow_unicode=True, width=sys.maxsize).splitlines():
        click.echo(report.escaped(line))
