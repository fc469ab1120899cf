"""`rpiomega scan`."""

from __future__ import annotations

import ipaddress
from pathlib import Path

import click
from rich.table import Table

from rpiomega.commands import options
from rpiomega.errors import ChecksFailed
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.setup.scan.hosts import wsl_hint
from rpiomega.setup.scan.run import ScannedHost, SshLogin
from rpiomega.setup.scan.run import scan as scan_networks
from rpiomega.site import SiteError


def _network(_context: click.Context, _parameter: click.Parameter, values: tuple[str, ...]) -> list[str]:
    for value in values:
        try:
            ipaddress.IPv4Network(value, strict=False)
        except ValueError as error:
            raise click.BadParameter(f"{error}; write it as 192.168.1.0/24") from None
    return list(values)


@options.command()
@options.site
@click.option("--network", "networks", multiple=True, callback=_network, metavar="NET",
              help="The network to scan, such as 192.168.1.0/24; default: this machine's networks.")  # fmt: skip
@click.option("--timeout", type=click.FloatRange(0.5, 60), default=3, show_default=True, help="Seconds to listen.")
@click.option("--user", help="The SSH login for the boards; default: users.admin of the site file, else pi.")
@click.option("--all", "everything", is_flag=True, help="Also list hosts that are not boards.")
@options.as_json
@options.pass_session
def scan(session: Session, networks: list[str], timeout: float, user: str | None, everything: bool) -> None:
    """List the boards on the local network.

    Shows the name, model, system, address and SSH status of each board. Needs no site file, and ignores an invalid one.
    Changes nothing and stores no host key. Exits with 1 if it finds no board.
    """
    site = None
    try:
        site = session.site if session.has_site_file else None
    except SiteError as error:
        session.warn("warning: ignoring the invalid site file:", *str(error).splitlines())
    users = site.users if site else None
    identity = (session.site_file.parent / Path(users.identity).expanduser()) if users and users.identity else None
    login = SshLogin(user or (users.admin if users else "pi"), identity, users.port if users else 22)
    hosts = scan_networks(networks, timeout, login, site)
    shown = [host for host in hosts if everything or host.board]
    if session.as_json:
        options.print_json([host.as_dict() for host in shown])
    else:
        _print_table(session, shown, len(hosts))
    if not shown:
        raise ChecksFailed


def _print_table(session: Session, shown: list[ScannedHost], total: int) -> None:
    table = Table("address", "name", "board", "system", "ssh", "node", "network card", box=None)
    for host in shown:
        system = f"{host.system} {host.machine}".strip() or host.banner
        ssh = f"{host.ssh}, {host.login}" if host.login else host.ssh
        addresses = ", ".join([host.address, *(f"also {address}" for address in host.other_addresses)])
        table.add_row(addresses, " ".join(host.names), host.model or host.vendor, system, ssh, host.node, host.mac)
    if shown:
        session.console.print(table)
    session.say(f"{report.count(len(shown), 'board')} among {total} hosts that answered")
    if not shown:
        hint = wsl_hint() or "check that the boards are on and in this network; `--all` lists every host"
        session.say(f"  next: {hint}")
