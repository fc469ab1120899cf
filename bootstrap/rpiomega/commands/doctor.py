"""`rpiomega doctor`."""

from __future__ import annotations

import time
from pathlib import Path

import click

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed
from rpiomega.health.bug_report.run import BugReport
from rpiomega.health.doctor import report as render
from rpiomega.health.doctor.run import Diagnosis, diagnose
from rpiomega.remote.session import Session


@options.command()
@options.nodes
@options.connection(wait=0)
@click.option("--report", is_flag=True, help="Also write a file for a bug report into this folder. Sends nothing.")
@options.as_json
@options.pass_session
def doctor(session: Session, nodes: tuple[str, ...], report: bool) -> None:
    """Diagnose hardware, network and software problems.

    Examines all nodes, or those named, and prints each problem with a hint; `rpiomega status` covers the apps, the
    swarm and Consul. Changes nothing. Exits with 1 if it finds an error or cannot examine a node.

    The file of --report has the versions, the boards, the times of `up`, the findings and the last errors; of their
    messages, only known phrases. It is written also if nodes do not answer or the site file is invalid.
    """
    started = time.monotonic()
    if not report:
        _print(session, diagnose(session, session.select(nodes)), started)
        return
    bug_report = BugReport(session)
    file = bug_report.write(nodes, Path())
    try:
        _print(session, bug_report.diagnosis(), started)
    finally:
        session.say(f"wrote {file}; nothing was sent. Read it, then attach it to your issue.")


def _print(session: Session, diagnosis: Diagnosis, started: float) -> None:
    """Print the findings. Raise ChecksFailed if one is an error."""
    seconds = time.monotonic() - started
    if session.as_json:
        click.echo(render.as_json(diagnosis, seconds))
    else:
        render.text(session.console, diagnosis, seconds)
    if any(finding.severity == "error" for finding in diagnosis.findings):
        raise ChecksFailed
