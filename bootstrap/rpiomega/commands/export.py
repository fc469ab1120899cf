"""`rpiomega export`."""

from __future__ import annotations

from typing import Any

import click

from rpiomega.commands import options
from rpiomega.migrate import export as action
from rpiomega.remote.session import Session


@options.command()
@click.argument("app")
@click.argument("destination", metavar="[[USER@]HOST:]FOLDER")
@click.option("--leave-stopped", is_flag=True, help="Do not start the app again, so that the export misses no write.")
@click.option(
    "--host-paths",
    type=click.Choice([action.AUTO, action.ALL, action.NONE]),
    default=action.AUTO,
    help="Which paths of the node to copy, such as /srv/media; default: all but libraries over 1 GB.",
)
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.pass_session
def export(session: Session, app: str, destination: str, **given: Any) -> None:
    """Write an app with its data as a project for plain Compose.

    `docker compose up` in FOLDER then runs it without rpiomega. The data is copied while the app runs; it stops only
    for the last changes. FOLDER must be new or empty. The files keep their owners, which needs sudo or root on the
    machine that gets them.
    """
    action.export(session, action.ExportRequest(app, action.Destination.parse(destination), **given))
