"""`rpiomega maintenance`."""

from __future__ import annotations

from typing import Any

import click
from pydantic import TypeAdapter, ValidationError

from rpiomega.commands import options
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.repair import maintenance as action
from rpiomega.site.values import Duration


def _duration(_context: click.Context, _parameter: click.Parameter, value: str) -> str:
    try:
        return TypeAdapter(Duration).validate_python(value) if value else ""
    except ValidationError:
        raise click.BadParameter(f"{value} is not a duration: write 2h, 90m or 1d12h") from None


@options.command()
@click.argument("node", type=options.NODE)
@options.connection()
@options.dry_run
@options.as_json
@click.option("--for", "duration", default="", callback=_duration, help="End it after this time, such as 2h.")
@click.option("--end", is_flag=True, help="Return the node to service now.")
@click.option("--reason", default="", help="Shown by `rpiomega status`.")
@click.option("--stop", is_flag=True, help="Stop services that no other node can run, until this node is back.")
@click.option("--timeout", type=click.IntRange(1), default=600, show_default=True, help="Seconds for each service.")
@options.pass_session
def maintenance(session: Session, node: str, duration: str, end: bool, reason: str, stop: bool, timeout: int) -> None:
    """Drain a node for maintenance, or return it to service.

    The services of NODE move to other nodes, without a failed request where possible. Then NODE can be switched off.
    --end, or the end of --for, restores its previous availability. Run the command again to resume after an
    interruption.
    """
    if end and (duration or reason or stop):
        raise click.UsageError("--end cannot be combined with --for, --reason or --stop")
    node = session.select_one(node)
    result = action.undrain(session, node) if end else action.drain(session, node, duration, reason, stop, timeout)
    if session.as_json:
        options.print_json(result)
        return
    session.say(*report.local(str(result["comment"])).splitlines())
    if not end:
        _print_services(session, result)
        if not session.dry_run:
            session.say(f"next: rpiomega maintenance {node} --end   # when the node is back")


def _print_services(session: Session, result: dict[str, Any]) -> None:
    if result["moves"]:
        verb = "would move" if session.dry_run else "moved"
        session.say(f"  {verb} without a pause: {', '.join(result['moves'])}")
    labels = {"waits": "stopped until the node is back", "pauses": "with a pause", "late": "not recovered yet"}
    for key, label in labels.items():
        for service, reason in result[key].items():
            session.say(f"  {label}: {service}: {reason}")
