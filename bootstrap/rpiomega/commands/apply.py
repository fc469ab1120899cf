"""`rpiomega apply` and `rpiomega up`."""

from __future__ import annotations

import time

import click

from omega.ingress.certificate import read_certificate
from rpiomega.commands import options, rebuild
from rpiomega.errors import BadInput
from rpiomega.remote import reach, states
from rpiomega.remote.cloud import inventory
from rpiomega.remote.session import Session
from rpiomega.repair import renumber
from rpiomega.revision import ClusterVersions
from rpiomega.setup import apply as action
from rpiomega.setup.first_up import FirstUp


@options.command()
@options.nodes
@options.connection(wait=10)
@options.dry_run
@options.overwrite
@click.option("--downgrade", is_flag=True, help="Send this version's formula even if the cluster runs a newer one.")
@options.pass_session
def apply(session: Session, nodes: tuple[str, ...], downgrade: bool) -> None:
    """Apply the site file to the cluster.

    Checks the site file, sends it to the master with the formula and your salt/ and pillar/, and applies the Salt
    states on all nodes, or on those named. Prints only changes and failures; the nodes' logs have the full result.
    """
    started = time.monotonic()
    if downgrade:
        session.versions = ClusterVersions.ANY
    inventory.refresh(session)
    states.print_result(session, action.apply(session, session.select(nodes), downgrade), started)


@options.command()
@options.nodes
@options.connection()
@click.option("--reboot", is_flag=True, help="Reboot the boards that need it, and wait for them.")
@click.option(
    "--app-address",
    "app_addresses",
    multiple=True,
    metavar="APP=ADDRESS",
    help="In a new network: the address of an app that has its own. Default: it keeps its last number.",
)
@click.option("--data", multiple=True, metavar="APP=NODE", help="In a new network: as for `rpiomega rebuild`.")
@click.option("--allow", multiple=True, metavar="PERMISSION", help="With --data: as for `rpiomega rebuild`.")
@options.overwrite
@options.yes
@options.pass_session
@options.suggests_report
def up(
    session: Session,
    nodes: tuple[str, ...],
    reboot: bool,
    app_addresses: tuple[str, ...],
    data: tuple[str, ...],
    allow: tuple[str, ...],
) -> None:
    """Set up new boards: bootstrap, accept and apply.

    Works on all nodes, or on those named; the master and the managers, which admit new nodes, are updated too. Run the
    command again to resume after an interruption.

    After `rpiomega init`, it also mounts the backup disk, gets the certificate, makes the first backup and writes the
    recovery kit. It asks only for sudo's password, in its first seconds.

    If the site file gives a node another address, the whole cluster follows after a confirmation: see
    `rpiomega help boards move-to-a-new-router`.
    """
    started = time.monotonic()
    inventory.refresh(session)
    names = session.select(nodes)
    reach.probe_addresses(session.pool, session.site, names)
    renumbering = renumber.Renumbering(session, renumber.parse_app_addresses(app_addresses))
    if renumbering.is_needed():
        if run := renumbering.run(rebuild.parse_data(session, data), reboot, allow):
            rebuild.print_result(session, run, started)
            session.say(*renumbering.next_steps())
        return
    if app_addresses or data or allow:
        raise BadInput("--app-address, --data and --allow are only for a change of the nodes' addresses", "omit them")
    if nodes:
        action.up(session, names, reboot)
    else:
        FirstUp(session).run(reboot)
        _print_next_step(session)


def _print_next_step(session: Session) -> None:
    ingress = session.site.ingress
    if ingress.domain and not session.master().query(read_certificate, ingress.domain).expires:
        session.say(f"next: rpiomega certificate{session.site_option}")
    elif session.site.swarm.enabled:
        session.say(f"to run an app: rpiomega deploy compose.yaml{session.site_option}")
