"""`rpiomega volume move`."""

from __future__ import annotations

import re

import click

from rpiomega.actions.volume import run as action
from rpiomega.actions.volume.plan import MoveRequest
from rpiomega.commands import options
from rpiomega.errors import NodeError, on_interrupt
from rpiomega.remote.session import Session

# Docker's pattern for volume names (moby, volume/service: names.RestrictedNamePattern).
VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")


@click.group()
def volume() -> None:
    """Move the volumes of stacks between nodes."""


@volume.command()
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@click.option("--to", "target", required=True, type=options.NODE, help="The target node.")
@click.option("--from", "source", default="", type=options.NODE, help="The source node, if several have the volume.")
@options.connection()
@options.dry_run
@options.yes
@options.as_json
@click.option("--pause", type=click.IntRange(1), default=1800, show_default=True, help="Maximum downtime in seconds.")
@options.pass_session
def move(session: Session, names: tuple[str, ...], target: str, source: str, pause: int) -> None:
    """Move local volumes and the services that use them to another node.

    The data is copied while the services run; they stop only while the last changes are copied and verified. After an
    interruption the services run on their old node, and the same command resumes the move.
    """
    for name in names:
        if not VOLUME_NAME.fullmatch(name):
            raise click.UsageError(f"{name!r} is not a valid volume name")
    target = session.select_one(target)
    source = source and session.select_one(source)
    if source == target:
        raise click.UsageError(f"--from and --to are both {target}")
    with on_interrupt("The services keep running. Run the same command again to resume."):
        request = MoveRequest(tuple(dict.fromkeys(names)), target, source, pause)
        result = action.move(session, request)
    if session.as_json:
        options.print_json(result)
    if result.get("late"):
        raise NodeError(result["late"])
