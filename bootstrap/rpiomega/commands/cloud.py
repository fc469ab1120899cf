"""`rpiomega cloud up`, `list` and `down`."""

from __future__ import annotations

import dataclasses
import fnmatch
import time

import click
from rich.table import Table

from rpiomega.commands import options
from rpiomega.errors import BadInput, ChecksFailed, Refused
from rpiomega.output import report
from rpiomega.remote.cloud import inventory as inventories
from rpiomega.remote.cloud.driver import PROVIDERS, Instance
from rpiomega.remote.session import Session
from rpiomega.repair import cloud as action


@click.group(cls=options.SectionedGroup)
def cloud() -> None:
    """Add AWS and Google Cloud instances as workers, and delete them."""


@cloud.command()
@options.nodes
@options.connection()
@options.dry_run
@options.pass_session
def up(session: Session, nodes: tuple[str, ...]) -> None:
    """Create the instances of cloud nodes, and join them to the cluster.

    Works on all cloud nodes of the site file, or on those named, and ends when each has run a task. A node that has an
    instance keeps it, so the same command resumes an interrupted run.
    """
    run = action.CloudUp(session, _select(session, nodes))
    if run.run():
        for name, item in run.instances.items():
            session.say(f"{name} is up at {item.address}, {item.remaining()}")


def _select(session: Session, patterns: tuple[str, ...]) -> list[str]:
    known = list(session.site.cloud_nodes)
    if not known:
        raise BadInput(f"{session.site_file} has no cloud node", "see `rpiomega help cloud`")
    for pattern in patterns:
        if not fnmatch.filter(known, pattern):
            raise BadInput(f"{pattern} is not a cloud node", f"the cloud nodes are {', '.join(known)}")
    return [name for name in known if any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns or ["*"])]


@cloud.command(name="list")
@options.site
@options.as_json
@options.pass_session
def list_(session: Session) -> None:
    """List this cluster's instances at all providers, in all regions.

    Needs only the providers, not the cluster. Exits with 1 if the site file does not know an instance.
    """
    inventory = _survey(session)
    orphans = inventory.orphans(session.site)
    if session.as_json:
        options.print_json([{**dataclasses.asdict(item), "orphan": item in orphans} for item in inventory.all])
    elif inventory.all or not inventory.errors:
        _print_instances(session, inventory.all, orphans)
    _require_complete(session, inventory)
    if orphans:
        cause = f"not in the site file: {', '.join(item.id or item.node for item in orphans)}"
        raise Refused("orphans", cause, "rpiomega cloud down --orphans" + session.site_option)


@cloud.command()
@click.argument("name", metavar="[NODE]", default="", type=options.NODE)
@options.connection(wait=10)
@options.dry_run
@options.yes
@click.option("--orphans", is_flag=True, help="Delete the instances that the site file does not know.")
@click.option("--force", is_flag=True, help="Delete the instance first, even if it has data or home is unreachable.")
@options.pass_session
def down(session: Session, name: str, orphans: bool, force: bool) -> None:
    """Remove a cloud node from the cluster, and delete its instance.

    The node leaves the swarm, Consul and Salt; its instance, disk and firewall rule are deleted. This also clears an
    instance that has ended. NODE may stay in the site file, for the next `cloud up`.
    """
    if bool(name) == orphans:
        raise click.UsageError("name one node, or add --orphans")
    if name:
        if action.down(session, name, force):
            session.say(f"{name} is down")
        return
    inventory = _survey(session)
    unknown = inventory.orphans(session.site)
    if unknown or not inventory.errors:
        _print_instances(session, unknown, unknown)
    if unknown and action.delete_orphans(session, unknown):
        session.say(f"next: rpiomega status{session.site_option}   # shows whether the cluster still lists them")
    _require_complete(session, inventory)


def _survey(session: Session) -> inventories.CloudInventory:
    """Query all providers, not only those in the site file: an orphan's entry has been deleted from it."""
    in_use = inventories.providers_in_use(session.site)
    inventory = inventories.survey(session)
    skipped = [name for name, error in inventory.errors.items() if error.kind in inventories.NOT_SET_UP]
    if len(skipped) < len(PROVIDERS):
        for provider in set(skipped) - in_use:
            session.warn(f"note: {provider} was not searched: {inventory.errors.pop(provider).message}")
    return inventory


def _require_complete(session: Session, inventory: inventories.CloudInventory) -> None:
    """Print the error of each provider that could not be queried, and raise ChecksFailed if there is any."""
    for provider, error in sorted(inventory.errors.items()):
        session.warn(f"{provider} may have instances that are not listed: {error.message}", f"  next: {error.hint}")
    if inventory.errors:
        raise ChecksFailed


def _print_instances(session: Session, instances: list[Instance], orphans: list[Instance]) -> None:
    if not instances:
        session.say(f"none found with the tag of the cluster {session.site.cluster}")
        return
    columns = ("NODE", "PROVIDER", "LOCATION", "ID", "TYPE", "STATE", "ADDRESS", "AGE", "LIFETIME")
    table = Table(*columns, box=None, pad_edge=False, header_style="bold")
    for item in sorted(instances, key=lambda item: item.node):
        node = f"{item.node} (orphan)" if item in orphans else item.node
        times = (report.age(time.time() - item.created), item.remaining()) if item.state != "ended" else ()
        table.add_row(node, item.provider, item.location, item.id, item.type, item.state, item.address, *times)
    session.console.print(table)
