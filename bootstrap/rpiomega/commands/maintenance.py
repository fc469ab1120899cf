"""`rpiomega maintenance`."""

from __future__ import annotations

import getpass
import json
import socket
import sys
from typing import TYPE_CHECKING

import click
from pydantic import TypeAdapter, ValidationError

from rpiomega.actions import render
from rpiomega.actions.managers import LONGEST, Managers
from rpiomega.commands.options import asking, over_master, ready
from rpiomega.errors import NodeError
from rpiomega.remote import report
from rpiomega.site.values import Duration

if TYPE_CHECKING:
    from pathlib import Path


def _span(_context: click.Context, _parameter: click.Parameter, value: str) -> str:
    try:
        return TypeAdapter(Duration).validate_python(value) if value else ""
    except ValidationError:
        raise click.BadParameter(f"{value} is no time span: write 2h, 90m or 1d12h") from None


@click.command()
@click.argument("node")
@over_master
@click.option("--for", "span", default="", callback=_span, help="The managers end it after this time, as 2h.")
@click.option("--end", is_flag=True, help="Give the node back to service now.")
@click.option("--reason", default="", help="Shown by `rpiomega status`.")
@click.option("--stop", is_flag=True, help="Stop services that no other node can take, until this one is back.")
@click.option("--timeout", type=click.IntRange(1), default=600, show_default=True, help="Seconds for each service.")
@click.option("--dry-run", is_flag=True, help="Only say what would move and what would pause.")
@click.option("--json", "as_json", is_flag=True, help="The result as JSON on standard output.")
def maintenance(
    node: str,
    site_file: Path,
    ssh_config: Path | None,
    log_dir: Path | None,
    wait: float,
    span: str,
    end: bool,
    reason: str,
    stop: bool,
    timeout: int,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Take NODE out of service: its services move to other nodes first, if possible without a failed request.

    Then it can be switched off. `--end`, or the end of `--for`, gives it back with the availability it had. Run it
    again if it was interrupted. Exit codes: 0 done, 1 refused or failed, 2 bad input, 130 interrupted.
    """
    if end and (span or reason or stop):
        raise click.UsageError("--end gives the node back now: it takes no --for, --reason or --stop")
    site, pool, bulk = ready(site_file, (node,), ssh_config, log_dir, 1)
    bulk.close()
    if len(bulk.rows) != 1:
        raise click.UsageError(f"one node at a time: {node} stands for {', '.join(bulk.rows)}")
    node = next(iter(bulk.rows))
    if not site.swarm.enabled:
        raise click.UsageError(f"{site_file} has `swarm: {{enabled: false}}`: there are no services to move")
    containers: list[str] = []
    if dry_run and not as_json:
        asking("the managers")
    with pool:
        try:
            managers = Managers(pool, site, wait, lambda line: click.echo(line, err=as_json))
            if end:
                answer = managers.call("swarm.undrain", node, node=node, test=dry_run)
            else:
                options = {"reason": reason, "until": span, "stop": stop, "test": dry_run, "timeout": timeout}
                by = f"{getpass.getuser()}@{socket.gethostname()}"
                answer = managers.call("swarm.drain", node, node=node, wait=LONGEST, by=by, **options)
                found = managers.master.ask([node], "swarm.plain_containers").get(node)
                containers = [str(name) for name in found] if isinstance(found, list) else []
        except NodeError as error:
            click.echo(report.refused(node, error), err=True)
            sys.exit(1)
        except KeyboardInterrupt:
            click.echo(f"\n{node}: {render.interrupted(dry_run)}", err=True)
            if not (end or dry_run):
                click.echo(f"  next: rpiomega maintenance {node} --end   # undoes it, once that is over", err=True)
            sys.exit(130)
    if as_json:
        click.echo(json.dumps(answer | ({} if end else {"containers": containers}), indent=2))
        return
    for line in [answer["comment"]] if end else render.drained(answer, containers):
        click.echo(line)
    if not end and not dry_run:
        click.echo(f"next: rpiomega maintenance {node} --end   # once it is on again")
