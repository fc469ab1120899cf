"""`rpiomega kept ls`, `restore` and `rm`."""

from __future__ import annotations

from dataclasses import asdict

import click

from omega.core import rfc3339
from rpiomega.actions import recover_replica
from rpiomega.commands import options
from rpiomega.remote.session import Session


@click.group(cls=options.SectionedGroup)
def kept() -> None:
    """List, restore and delete the data that failovers have set aside."""


@kept.command("ls")
@click.argument("app", default="")
@options.connection(wait=10)
@options.as_json
@options.pass_session
def list_snapshots(session: Session, app: str) -> None:
    """List the kept snapshots.

    Each has the whole folder of a replicated app, with writes that the app no longer has. KEPT is the time at which its
    node set it aside.
    """
    snapshots = recover_replica.list_kept(session, app)
    if session.as_json:
        options.print_json([{**asdict(item), "path": item.path} for item in snapshots])
    elif snapshots:
        rows = [(item.app, item.name, item.node, rfc3339.local(item.time), item.path) for item in snapshots]
        session.say(*options.aligned([("APP", "NAME", "NODE", "KEPT", "PATH"), *rows]))
    else:
        session.say("no kept snapshots")


@kept.command("restore")
@click.argument("app")
@click.argument("name")
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def restore(session: Session, app: str, name: str, timeout: int) -> None:
    """Start an app from a kept snapshot.

    The app moves to the snapshot's node, and runs the version that wrote the snapshot. Its present data becomes another
    kept snapshot, so you can go back.
    """
    recover_replica.restore_kept(session, app, name, timeout)


@kept.command("rm")
@click.argument("app")
@click.argument("name")
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def remove(session: Session, app: str, name: str) -> None:
    """Delete a kept snapshot."""
    recover_replica.delete_kept(session, app, name)
