"""`rpiomega doctor`."""

from __future__ import annotations

import time

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed, Stopped
from rpiomega.health.doctor import report as render
from rpiomega.health.doctor.diagnose import diagnose
from rpiomega.remote.session import Session


@click.command()
@options.nodes
@options.connection(wait=0)
@options.as_json
@click.option("--fix", is_flag=True, help="Repair what is safe to repair: clock, boot flags, kernel modules.")
@click.option("--strict", is_flag=True, help="Treat warnings as errors.")
@options.pass_session
def doctor(session: Session, nodes: tuple[str, ...], fix: bool, strict: bool) -> None:
    """Diagnose hardware, network and software problems.

    Examines all nodes, or those named, and prints each problem with a hint. Changes nothing without
    --fix. Exits with 1 if it finds an error or cannot examine a node.
    """
    started = time.monotonic()
    result = diagnose(session, session.select(nodes), fix)
    seconds = time.monotonic() - started
    if session.as_json:
        click.echo(render.as_json(result.findings, result.doctor, result.fixed, seconds))
    else:
        session.say(*(f"fixed {node}: {' '.join(steps) or 'nothing'}" for node, steps in result.fixed.items()))
        render.text(session.console, result.findings, len(result.doctor.facts), seconds, result.finished)
    if not result.finished:
        raise Stopped
    failing = ("error", "warning") if strict else ("error",)
    if any(finding.severity in failing for finding in result.findings):
        raise ChecksFailed
