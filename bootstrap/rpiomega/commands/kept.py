"""`rpiomega kept ls`, `restore` and `rm`."""

from __future__ import annotations

from dataclasses import asdict

import click

from omega.system import rfc3339
from rpiomega.apps import kept as action
from rpiomega.commands import options
from rpiomega.output.report import aligned
from rpiomega.remote.session import Session


@click.group(cls=options.SectionedGroup)
def kept() -> None:
    """List, restore and delete the data that updates, restores, moves and failovers have kept."""


@kept.command("ls")
@click.argument("app", default="")
@options.connection(wait=10)
@options.as_json
@options.pass_session
def list_kept(session: Session, app: str) -> None:
    """List the data that apps no longer have.

    A node's file or a stack's volume that a restore has replaced is listed under the name of its node.

    KEPT is the time at which its node set it aside. Without a time in EXPIRES, it stays until you delete it.
    """
    found = action.list_kept(session, app)
    if session.as_json:
        options.print_json([asdict(item) for item in found])
        return
    rows = [("APP", "NAME", "NODE", "KEPT", "EXPIRES", "CONTENTS", "PATH")]
    for item in found:
        expires = rfc3339.local(item.expires) if item.expires else "-"
        rows.append((item.app, item.name, item.node, rfc3339.local(item.time), expires, item.contents, item.path))
    if found:
        session.say(*aligned(rows))
    else:
        session.say("no kept data")


@kept.command("restore")
@click.argument("app")
@click.argument("name")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="Give a permission back, or `all`; repeatable.")
@options.timeout
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def restore(session: Session, app: str, name: str, timeout: int, allow: tuple[str, ...]) -> None:
    """Start an app on kept data, undo a restore, or put displaced files back.

    The app runs the version that wrote the data. Its present data is kept in turn, so you can go back. Displaced files
    are added to the present data, and replace nothing.

    For a node's files and a stack's volumes, APP is the name of the node. The containers that use them are restarted.
    """
    action.restore_kept(session, app, name, timeout, allow)


@kept.command("rm")
@click.argument("app")
@click.argument("name")
@options.connection(wait=10)
@options.dry_run
@options.yes
@options.pass_session
def remove(session: Session, app: str, name: str) -> None:
    """Delete kept data."""
    action.delete_kept(session, app, name)
