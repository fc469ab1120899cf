"""`rpiomega import`."""

from __future__ import annotations

from typing import Any

import click

from rpiomega.commands import options
from rpiomega.commands.deploy import proxy_option
from rpiomega.migrate import importing, original_check
from rpiomega.migrate.examine import ImportRequest
from rpiomega.remote.session import Session


@options.command("import")
@click.argument("host", metavar="[USER@]HOST")
@click.argument("projects", nargs=-1, metavar="[PROJECT]...")
@click.option("--node", type=options.NODE, help="Default: HOST if that is a node, else the one with the fewest apps.")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="With --yes: allow what the table lists, or `all`.")
@click.option("--with-registry-auth", is_flag=True, help="Pull with root's `docker login` of the manager.")
@click.option("--check", is_flag=True, help="Import nothing: say which data of the originals is safe to delete.")
@click.option("--undo", is_flag=True, help="After `rpiomega rm`: start the originals of these projects again.")
@click.option(
    "--leave-behind",
    multiple=True,
    metavar="CONTAINER|PATH",
    help="Import although this container, or the program that uses this path, stays on HOST.",
)
@click.option("--details", is_flag=True, help="Show each mount and note, in place of the summary of a long table.")
@click.option("--keep-cron", is_flag=True, help="Leave the cron lines of HOST as they are, and make no jobs of them.")
@proxy_option
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def import_projects(session: Session, node: str | None, check: bool, undo: bool, **given: Any) -> None:
    """Bring the Compose projects of a Docker host into the cluster.

    HOST may be a node. A PROJECT may also be a container from `docker run`; default: those that run. Shows one table,
    and asks once. Each project is copied while it runs, stopped, and started with the same images and settings. If it
    does not answer as before, its original is started again.

    The originals are only stopped. The projects' files are saved under apps/ in the site folder. After an interruption,
    run the same command again.
    """
    request = ImportRequest(node=session.select_one(node) if node else "", **given)
    if check:
        original_check.check_originals(session, request)
    elif undo:
        original_check.start_originals(session, request)
    else:
        importing.import_projects(session, request)
