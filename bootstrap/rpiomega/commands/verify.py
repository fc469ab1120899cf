"""`rpiomega verify`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed, NodeError, Stopped
from rpiomega.health.verify import checks
from rpiomega.health.verify import report as render
from rpiomega.health.verify.run import run_checks
from rpiomega.remote.session import Session


@options.command()
@options.nodes
@options.connection(wait=15)
@options.as_json
@click.option("--only", default="", metavar="WORDS", help="Run only the checks that match, as with pytest's -k.")
@click.option("--verbose", "-v", is_flag=True, help="List all checks, and why some do not apply.")
@click.option("--list", "as_list", is_flag=True, help="Only print the table of all checks.")
@options.pass_session
def verify(session: Session, nodes: tuple[str, ...], only: str, verbose: bool, as_list: bool) -> None:
    """Check that the nodes match the site file.

    Tests what the bootstrap and the states set up, on all nodes or on those named. Changes nothing. Exits with 1 if a
    check fails.
    """
    if as_list:
        click.echo(render.table(checks.listed()))
        return
    try:
        if only:
            checks.listed(only)
    except NodeError as error:
        raise click.UsageError(f"--only: {error}") from None
    results, finished = run_checks(session, session.select(nodes), only)
    if session.as_json:
        click.echo(render.as_json(results))
    else:
        render.text(session.console, results, verbose)
    if not finished:
        raise Stopped
    if not all(result.ok for result in results.values()):
        raise ChecksFailed
