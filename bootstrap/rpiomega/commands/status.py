"""`rpiomega status`."""

from __future__ import annotations

import time

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed
from rpiomega.health.finding import Finding
from rpiomega.health.status import render
from rpiomega.health.status.evaluate import evaluate
from rpiomega.health.status.gather import gather
from rpiomega.remote import report
from rpiomega.remote.session import Session

WATCH_INTERVAL = 5.0  # seconds


@options.command()
@options.nodes
@options.connection(wait=5)
@options.as_json
@click.option("--watch", is_flag=True, help=f"Refresh every {WATCH_INTERVAL:g} seconds, until Ctrl-C.")
@options.pass_session
def status(session: Session, nodes: tuple[str, ...], watch: bool) -> None:
    """Show nodes, quorums, services and problems.

    Changes nothing, and works without a quorum, without Salt and with nodes offline. Exits with 1 if it finds an error;
    warnings do not change the exit code.

    Above 12 nodes, the workers that are alike and have no problem share one row. For all rows: rpiomega status '*'
    """
    if watch:
        session.warn(f"querying {report.count(len(session.select(nodes)), 'node')}...")
        while True:
            _show(session, nodes, watch)
            time.sleep(WATCH_INTERVAL)
    if any(finding.severity == "error" for finding in _show(session, nodes, watch)):
        raise ChecksFailed


def _show(session: Session, patterns: tuple[str, ...], watch: bool) -> list[Finding]:
    cluster = gather(session, patterns, show_progress=not watch)
    findings = evaluate(cluster)
    if session.as_json:
        click.echo(render.as_json(cluster, findings))
        return findings
    if watch:
        session.console.clear()
        session.say(time.strftime("%H:%M:%S"))
    render.text(session.console, cluster, findings, named=session.select(patterns) if patterns else ())
    return findings
