"""`rpiomega bootstrap`."""

from __future__ import annotations

import json
from typing import Any

import click

from omega.system.errors import Failure
from rpiomega.commands import options
from rpiomega.commands.cli import exit_code
from rpiomega.errors import Stopped
from rpiomega.output import report, terminal
from rpiomega.remote import sudo
from rpiomega.remote.bulk import Bulk
from rpiomega.remote.session import Session
from rpiomega.setup.bootstrap import Bootstrap, Options


@options.command()
@options.nodes
@options.connection()
@options.dry_run
@options.overwrite
@options.as_json
@click.option("--new-master", is_flag=True, help="Let minions of another master switch to this site's master.")
@click.option("--renew-identity", is_flag=True, help="Renew the identity of a cloned card, even on a swarm member.")
@click.option("--reboot", is_flag=True, help="Reboot the boards that need it, and wait for them.")
@options.pass_session
def bootstrap(session: Session, nodes: tuple[str, ...], **flags: bool) -> None:
    """Prepare the boards and install Salt.

    Sets the hostname, boot flags, clock and address of all nodes, or of those named. The command is idempotent: run it
    again to resume an interrupted run. --json prints one event per line.
    """
    bulk = session.bulk(session.select(nodes))
    sudo.offer_passwordless_on_nodes(session, list(bulk.rows))
    if session.as_json:
        bulk.on_event = _print_event
    run = Bootstrap(session, Options(**flags))
    try:
        run.run(bulk)
        _print_result(session, run, bulk)
        bulk.check()
    except (Failure, Stopped) as error:
        if session.as_json:
            _print_event({"event": "finished", "exit": exit_code(error)})
        raise
    _print_summary(session, run, bulk)
    if session.as_json:
        _print_event({"event": "finished", "exit": 0})


def _print_event(event: dict[str, Any]) -> None:
    click.echo(json.dumps(event))


def _print_result(session: Session, run: Bootstrap, bulk: Bulk) -> None:
    if session.dry_run:
        session.say(*bulk.diffs())
    session.say(*bulk.notes())
    terminal.keys(session.console, run.keys)
    if session.as_json:
        for key in run.keys:
            _print_event({"event": "key", "node": key.name, "state": key.state, "minion": key.fingerprint})


def _print_summary(session: Session, run: Bootstrap, bulk: Bulk) -> None:
    changed = sum(bool(row.changed) for row in bulk.rows.values())
    seconds = max(row.seconds for row in bulk.rows.values())
    verb = "would change" if session.dry_run else "changed"
    session.say(f"{report.count(len(bulk.rows), 'node')}, {changed} {verb}, {seconds:.0f} s")
    if any(key.state == "waiting" for key in run.keys):
        session.say("next: `rpiomega accept` here, or `sudo salt-key -A` on the master once the fingerprints match")
    elif not session.dry_run:
        session.say(f"next: rpiomega apply{session.site_option}")
