"""`rpiomega firstboot`."""

from __future__ import annotations

from pathlib import Path

import click

from rpiomega.commands import options
from rpiomega.errors import about_node
from rpiomega.provision.firstboot import settings, write
from rpiomega.remote.session import Session, require_board


@options.command()
@click.argument("node", type=options.NODE)
@options.site
@click.option("-o", "--output", type=click.Path(path_type=Path, file_okay=False), required=True,
              help="Folder to write to; may be the card's mounted boot partition.")  # fmt: skip
@click.option("--release", type=click.Choice(list(write.RELEASES)), default="trixie", show_default=True,
              help="The image on the card: Raspberry Pi OS by its Debian name, or Ubuntu.")  # fmt: skip
@click.option("--key", type=click.Path(path_type=Path, exists=True, dir_okay=False),
              help="A public key besides users.authorized_keys; default: that of users.identity.")  # fmt: skip
@options.pass_session
def firstboot(session: Session, node: str, output: Path, release: str, key: Path | None) -> None:
    """Write the first-boot files for a node's SD card.

    With these files on its boot partition, a blank board starts with the user, SSH key, hostname and address of NODE.
    """
    require_board(session.site, node, "it has no SD card: see `rpiomega help cloud`")
    node = session.select_one(node)
    with about_node(node):
        setup = settings.for_node(session.site, session.site.nodes[node], session.site_file.parent, key)
        written = write.write(setup, release, output)
    _print_result(session, setup, written, output)


def _print_result(session: Session, setup: settings.FirstBoot, written: write.WriteResult, output: Path) -> None:
    address = f"{setup.address}/{setup.prefix}" if setup.static else "an address by DHCP"
    login = f"{setup.user}@{setup.address if setup.static else f'{setup.name}.local'}"
    port = f"-p {setup.port} " if setup.port != 22 else ""
    session.say(f"{setup.name}: {', '.join(written.names)} in {output}")
    session.say(f"the board starts as {setup.name} with {address} on {setup.interface}; log in: ssh {port}{login}")
    if not setup.static:
        session.warn("note: network.gateway, network.dns or network.manage are not set: no static address")
    if setup.wifi:
        file = output / ("network-config" if "network-config" in written.names else "firstrun.sh")
        session.warn(
            f"warning: {file} contains the key of the wireless network {setup.wifi.ssid}: "
            "delete it once the card is written; the card itself keeps it"
        )
    for note in written.notes:
        session.warn(f"note: {note}")
    if written.mounted:
        session.say("next: unmount the card, put it into the board, then `rpiomega bootstrap`")
    elif write.ADDITION in written.names:
        session.say(
            f"next: copy firstrun.sh and ssh to the boot partition, and append the content of {write.ADDITION} to the "
            "single line of its cmdline.txt"
        )
    else:
        session.say("next: copy these files to the card's boot partition, boot, then `rpiomega bootstrap`")
