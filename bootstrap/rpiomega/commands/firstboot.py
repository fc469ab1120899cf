"""`rpiomega firstboot`."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from rpiomega.commands.options import SITE, read_site
from rpiomega.errors import NodeError
from rpiomega.provision.firstboot import settings, write
from rpiomega.remote import report
from rpiomega.site.load import unknown_node


@click.command()
@click.argument("node")
@SITE
@click.option("-o", "--output", type=click.Path(path_type=Path, file_okay=False), required=True,
              help="Folder to write to; may be the card's mounted boot partition.")  # fmt: skip
@click.option("--release", type=click.Choice(list(write.RELEASES)), default="trixie", show_default=True,
              help="The image on the card: Raspberry Pi OS by its Debian name, or Ubuntu.")  # fmt: skip
@click.option("--key", type=click.Path(path_type=Path, exists=True, dir_okay=False),
              help="The owner's SSH public key; default: that of users.identity.")  # fmt: skip
def firstboot(node: str, site_file: Path, output: Path, release: str, key: Path | None) -> None:
    """Write what a blank card's boot partition needs: NODE then comes up with user, key, name and address.

    Exit codes: 0 written, 1 writing failed, 2 bad input.
    """
    site = read_site(site_file)
    wrong = unknown_node(site, [node])
    if wrong:
        raise click.UsageError(wrong)
    try:
        made = settings.for_node(site, site.nodes[node], site_file.parent, key)
        done = write.write(made, release, output)
    except NodeError as error:
        click.echo(report.refused(node, error), err=True)
        sys.exit(1)
    _say(made, done, output)


def _say(made: settings.FirstBoot, done: write.WriteResult, output: Path) -> None:
    names = done.names
    address = f"{made.address}/{made.prefix}" if made.static else "an address by DHCP"
    login = f"{made.user}@{made.address if made.static else f'{made.name}.local'}"
    port = f"-p {made.port} " if made.port != 22 else ""
    click.echo(f"{made.name}: {', '.join(names)} in {output}")
    click.echo(f"the board comes up as {made.name} with {address} on {made.interface}; log in: ssh {port}{login}")
    if not made.static:
        click.echo("note: network.gateway, network.dns or network.manage are not set: no static address", err=True)
    if made.wifi:
        where = "network-config" if "network-config" in names else "firstrun.sh"
        click.echo(f"warning: {output / where} contains the key of the wireless network {made.wifi.ssid}: "
                   "delete it once the card is written; the card itself keeps it", err=True)  # fmt: skip
    for note in done.notes:
        click.echo(f"note: {note}", err=True)
    if done.mounted:
        click.echo("next: unmount the card, put it into the board, then `rpiomega bootstrap`")
    elif write.ADDITION in names:
        click.echo(f"next: copy firstrun.sh and ssh to the boot partition, add the line of {write.ADDITION} to the end "
                   "of the one line in its cmdline.txt")  # fmt: skip
    else:
        click.echo("next: copy all of them to the card's boot partition, boot, then `rpiomega bootstrap`")
