"""`rpiomega doctor`."""

from __future__ import annotations

import time

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed
from rpiomega.health.doctor import report as render
from rpiomega.health.doctor.run import diagnose
from rpiomega.remote.session import Session


@options.command()
@options.nodes
@options.connection(wait=0)
@options.as_json
@options.pass_session
def doctor(session: Session, nodes: tuple[str, ...]) -> None:
    """Diagnose hardware, network and software problems.

    Examines all nodes, or those named, and prints each problem with a hint; `rpiomega status` covers the apps, the
    swarm and Consul. Changes nothing. Exits with 1 if it finds an error or cannot examine a node.
    """
    started = time.monotonic()
    diagnosis = diagnose(session, session.select(nodes))
    seconds = time.monotonic() - started
    if session.as_json:
        click.echo(render.as_json(diagnosis, seconds))
    else:
        render.text(session.console, diagnosis, seconds)
    if any(finding.severity == "error" for finding in diagnosis.findings):
        raise ChecksFailed
