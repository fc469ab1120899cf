"""`rpiomega volume move`."""

from __future__ import annotations

import json
import re
import sys
from typing import TYPE_CHECKING

import click

from rpiomega.actions.volume.plan import Wanted
from rpiomega.actions.volume.run import carry_out
from rpiomega.commands.options import answerable, over_master, ready
from rpiomega.errors import BadInput, NodeError, Stopped
from rpiomega.node.steps.volume import VolumeLook
from rpiomega.node.volume.place import Volume
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.site.load import unknown_node

if TYPE_CHECKING:
    from pathlib import Path

# What Docker calls volumes (moby, volume/service: names.RestrictedNamePattern).
NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")


@click.group()
def volume() -> None:
    """Move Docker volumes, with the services that use them, to another node."""


@volume.command()
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@click.option("--to", "target", required=True, metavar="NODE", help="The node that gets it.")
@click.option("--from", "source", default="", metavar="NODE", help="The node that has it, if more than one does.")
@over_master
@click.option(
    "--pause", type=click.IntRange(1), default=1800, show_default=True, help="Seconds that services may stop."
)
@click.option("--delete-old", is_flag=True, help="Remove the old volume at the end; else it is kept.")
@click.option("--dry-run", is_flag=True, help="Only print what would be done, and what prevents it.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--json", "as_json", is_flag=True, help="The result as JSON on standard output.")
def move(
    names: tuple[str, ...],
    target: str,
    source: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    pause: int,
    delete_old: bool,
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Move local VOLUMEs and the services that use them to another node.

    The data is copied while the services run; they stop only while the last changes are copied and compared. After an
    interruption the services run where they were, and the same command resumes the move. Exit codes: 0 done, 1 refused
    or failed, 2 bad input, 130 interrupted.
    """
    for name in names:
        if not NAME.fullmatch(name):
            raise click.UsageError(f"{name!r} is no name of a volume")
    answerable(yes or dry_run, as_json)
    site, pool, bulk = ready(site_file, (), ssh_config, log_dir, 1)
    wrong = unknown_node(site, [one for one in (target, source) if one])
    if source == target:
        wrong = f"--from and --to are both {target}"
    if not site.swarm.enabled:
        wrong = f"{site_file} has `swarm: {{enabled: false}}`: there are no services to move"
    if wrong:
        bulk.close()
        pool.close()
        raise click.UsageError(wrong)
    looks: dict[str, dict[str, Volume]] = {}

    def look(row: Row) -> None:
        row.start("ssh")
        remote = reach.connected(pool, site, row.name, wait, row.log)
        step = VolumeLook([*names])
        looks[row.name] = Node(remote, row.event).step(step, dry_run=True)

    def say(text: str) -> None:
        click.echo(text, err=as_json)

    def goes_on() -> bool:
        return yes or click.confirm("go on?")

    wanted = Wanted(tuple(dict.fromkeys(names)), target, source, pause, delete_old, dry_run)
    with pool:
        bulk = bulk.aside()
        finished = bulk.run(look, pool.cancel)
        bulk.close()
        if not finished:
            sys.exit(130)
        try:
            for row in bulk.failed():
                if row.name in (target, source):
                    raise row.error or Stopped
                say(f"{row.name} does not answer, and is left out")
            result = carry_out(pool, site, wanted, looks, wait, say, goes_on)
        except BadInput as error:
            raise click.UsageError(f"{error.cause}; {error.hint}") from None
        except NodeError as error:
            where = f"{error.subject}: " if error.subject else ""
            click.echo(f"{where}{error.cause}\n  next: {error.hint}", err=True)
            sys.exit(1)
        except (KeyboardInterrupt, Stopped):
            click.echo("\ninterrupted: the services run; the same command goes on", err=True)
            sys.exit(130)
    if as_json:
        click.echo(json.dumps(result, indent=2))
    if result.get("late"):
        click.echo(result["late"], err=True)
        sys.exit(1)
