"""`rpiomega try`."""

from __future__ import annotations

import click

from rpiomega.apps import trial
from rpiomega.commands import options
from rpiomega.remote.session import Session


@options.command("try")
@click.argument("app")
@options.at
@click.option("--update", is_flag=True, help="Run the newest images on the newest backup, to rehearse an update.")
@click.option("--stop", is_flag=True, help="Remove the copy now.")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="Let an earlier version read a path; repeatable.")
@options.timeout
@options.dry_run
@options.connection()
@options.pass_session
def try_app(
    session: Session, app: str, at: float, update: bool, stop: bool, allow: tuple[str, ...], timeout: int
) -> None:
    """Start a sealed copy of an app from a backup, for an hour.

    The copy answers at https://APP-try.local, and `ps`, `logs` and `exec` know it as APP-try. It sends no packet out,
    and writes only to its own folder. The app itself keeps running. A new copy replaces the previous one.
    """
    if sum(map(bool, (at, update, stop))) > 1:
        raise click.UsageError("use only one of --at, --update and --stop")
    if stop:
        trial.stop(session, app)
    else:
        trial.start(session, app, at, update, timeout, allow)
