"""`rpiomega status`."""

from __future__ import annotations

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed
from rpiomega.health.status import render
from rpiomega.health.status.evaluate import evaluate
from rpiomega.health.status.gather import gather
from rpiomega.remote.session import Session


@options.command()
@options.nodes
@options.connection(wait=5)
@options.as_json
@options.pass_session
def status(session: Session, nodes: tuple[str, ...]) -> None:
    """Show nodes, quorums, services and problems.

    Changes nothing, and works without a quorum, without Salt and with nodes offline. Exits with 1 if it finds an error;
    warnings do not change the exit code.

    Above 12 nodes, the workers that are alike and have no problem share one row. For all rows: rpiomega status '*'
    """
    cluster = gather(session, nodes)
    findings = evaluate(cluster)
    if session.as_json:
        click.echo(render.as_json(cluster, findings))
    else:
        render.text(session.console, cluster, findings, named=session.select(nodes) if nodes else ())
    if any(finding.severity == "error" for finding in findings):
        raise ChecksFailed
