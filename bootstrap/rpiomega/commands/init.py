"""`rpiomega init`."""

from __future__ import annotations

import functools
import sys
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import click
from pydantic import TypeAdapter, ValidationError

from omega.core import authorized_keys, files
from rpiomega.commands import options
from rpiomega.errors import NodeError
from rpiomega.node.steps.workload import Workload
from rpiomega.provision import admins, workload
from rpiomega.provision.scan import hosts as local_network
from rpiomega.provision.scan.run import SshLogin, scan
from rpiomega.remote.report import printable
from rpiomega.remote.session import Session
from rpiomega.site import Site, SiteError, selection, template
from rpiomega.site.load import parse
from rpiomega.site.values import Domain

SCAN_TIMEOUT = 3.0
DEFAULT_PREFIX = 24
NAME_TAKEN_HINT = "choose another cluster name (--cluster)"


@options.command()
@options.new_site
@click.option("--host", "hosts", multiple=True, metavar="ADDRESS", help="Current address of a board; repeatable.")
@click.option("--scan", "use_scan", is_flag=True, help="Use all boards that a scan finds.")
@click.option("--cluster", default="home", show_default=True, help="Cluster name.")
@click.option("--user", default="pi", show_default=True, help="SSH user on the boards.")
@click.option("--key", type=options.EXISTING_FILE, help="Your SSH public key; default: that of ssh's default key.")
@click.option(
    "--first-address",
    type=IPv4Address,
    metavar="ADDRESS",
    help="Assign static addresses, starting with this one; default: keep the boards' DHCP addresses.",
)
@click.option("--network", type=IPv4Network, metavar="CIDR", help="The boards' network; default: this machine's.")
@click.option("--gateway", type=IPv4Address, metavar="ADDRESS", help="Router and name server; default: unchanged.")
@click.option("--ingress", type=IPv4Address, metavar="ADDRESS", help="Unused address for https://NAME.local.")
@click.option("--domain", default="", help="A domain of yours, for https://NAME.DOMAIN; needs --ingress.")
@click.option("--force", is_flag=True, help="Overwrite an existing site file.")
@options.pass_session
def init(
    session: Session,
    hosts: tuple[str, ...],
    use_scan: bool,
    cluster: str,
    user: str,
    key: Path | None,
    first_address: IPv4Address | None,
    network: IPv4Network | None,
    gateway: IPv4Address | None,
    ingress: IPv4Address | None,
    domain: str,
    force: bool,
) -> None:
    """Create a site in the current folder.

    Write site.sls and a .gitignore, and make this the current site, which commands use in any folder.

    Without --host or --scan, scan the network and ask a few questions. The first board becomes the master; with three
    or more boards, the first three become managers. Names the containers that a board already runs. No board is
    changed.
    """
    site_file = session.site_file
    if site_file.exists() and not force:
        raise click.UsageError(f"{site_file} already exists: edit it, or add --force to overwrite it")
    if hosts and use_scan:
        raise click.UsageError("--host and --scan are mutually exclusive")
    keys = admins.read_keys(key) if key else admins.own_keys()
    interactive = not hosts and not use_scan and _has_terminal()
    if interactive:
        cluster = click.prompt("Cluster name", default=cluster)
    if not session.site_option:
        selection.RegisteredSites.read().require_free(cluster, site_file, NAME_TAKEN_HINT)
    if hosts:
        boards = list(hosts)
    elif use_scan:
        boards = _discover(network, user)
    elif interactive:
        user = click.prompt("SSH user on the boards", default=user)
        boards = _ask_boards(_discover(network, user))
        first_address = first_address or _ask_first_address()
        ingress, domain = _ask_app_names(ingress, domain)
    else:
        raise click.UsageError("Cannot ask questions without a terminal: add --host ADDRESS for each board, or --scan")
    if domain and not ingress:
        raise click.UsageError("--domain needs --ingress ADDRESS")
    if not boards:
        raise click.ClickException("no board with SSH found: switch the boards on, or add --host ADDRESS for each")
    prefix = network.prefixlen if network else _local_prefix(first_address or boards[0])
    settings = template.NewSite(cluster, boards, user, prefix, first_address, gateway, ingress, keys, domain)
    site, workloads = _write_for_boards(site_file, template.render(settings), key)
    if not session.site_option:
        selection.ignore_in_git(site_file.parent)
        selection.register(site.cluster, site_file, NAME_TAKEN_HINT)
    _print_summary(session, site, key, workloads)


def _has_terminal() -> bool:
    return sys.stdin.isatty()


def _discover(network: IPv4Network | None, user: str) -> list[str]:
    """Scan the network, print the boards that accept SSH connections, and return their addresses."""
    click.echo("Scanning for boards...")
    try:
        scanned = scan([str(network)] if network else [], SCAN_TIMEOUT, SshLogin(user), None)
    except NodeError as error:
        click.echo(f"warning: {error}", err=True)
        return []
    boards = [host for host in scanned if host.board and host.ssh == "open"]
    for board in boards:
        click.echo(printable(f"  {board.address:15}  {' '.join(board.names)}  {board.model or board.vendor}"))
    if len(boards) > 1 and not all(board.boot_id for board in boards):
        hint = "a board with cable and Wi-Fi may be listed twice: keep only its cable's address"
        click.echo(f"warning: {user} could not log in to every board with a key, so {hint}", err=True)
    return [board.address for board in boards]


def _ask_boards(discovered: list[str]) -> list[str]:
    answer = click.prompt("Current addresses of the boards, master first", default=" ".join(discovered) or None)
    return answer.replace(",", " ").split()


def _ask_first_address() -> IPv4Address | None:
    if not click.confirm("Assign static addresses? Otherwise, reserve the current ones in your router", default=True):
        return None
    return click.prompt("First of the consecutive free addresses, outside the router's DHCP range", type=IPv4Address)


def _ask_app_names(ingress: IPv4Address | None, domain: str) -> tuple[IPv4Address | None, str]:
    """Return the address and the domain of the apps, asking for those that no option has given."""
    ingress = ingress or _ask_ingress()
    if ingress and not domain:
        domain = _ask_domain()
    return ingress, domain


def _ask_ingress() -> IPv4Address | None:
    if not click.confirm("Serve your apps as https://NAME.local?", default=True):
        return None
    return click.prompt("One more free address for them, outside the router's DHCP range", type=IPv4Address)


def _ask_domain() -> str:
    click.echo("With a domain of your own, your apps also get a certificate that TVs and phones already trust.")
    question = "Domain, such as home.example.org (empty: none)"
    return click.prompt(question, default="", show_default=False, value_proc=_parse_domain)


def _parse_domain(answer: str) -> str:
    """Validate the answer at once, so that a typo does not cost the earlier answers."""
    try:
        return TypeAdapter(Domain).validate_python(answer.strip().lower())
    except ValidationError:
        raise click.BadParameter(f"{answer} is not a public domain name") from None


def _local_prefix(address: IPv4Address | str) -> int:
    """Return the prefix length of this machine's network that contains `address`, or DEFAULT_PREFIX."""
    try:
        interfaces = local_network.interfaces([str(address)])
    except ValueError:  # a host name, which validation reports
        return DEFAULT_PREFIX
    return next((interface.network.prefixlen for _, interface in interfaces), DEFAULT_PREFIX)


def _write(site_file: Path, text: str) -> Site:
    """Validate `text`, then write it atomically."""
    try:
        site = parse(text, site_file)
    except SiteError as error:
        raise click.UsageError(f"{site_file} was not written, because it would be invalid:\n{error}") from None
    try:
        files.write(str(site_file), text, 0o644)
    except OSError as error:
        raise click.ClickException(f"cannot write {site_file}: {error.strerror}; select a path with --site") from None
    return site


def _write_for_boards(site_file: Path, text: str, key: Path | None) -> tuple[Site, dict[str, Workload]]:
    """Write the site file, with what the boards' present containers need. Return it, and `_probe_workloads`."""
    site = _write(site_file, text)
    workloads = _probe_workloads(site, key)
    if setting := workload.spare_pool_setting(site, workloads.values()):
        site = _write(site_file, text + setting)
    return site, workloads


def _probe_workloads(site: Site, key: Path | None) -> dict[str, Workload]:
    """Return what each board already runs. `key`: the owner's public key."""
    private_key = key.with_suffix("") if key and key.suffix == ".pub" else None
    login = SshLogin(site.users.admin, private_key)
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        return dict(zip(site.nodes, pool.map(functools.partial(workload.probe, login), site.nodes.values())))


def _print_workloads(session: Session, site: Site, workloads: dict[str, Workload]) -> None:
    """Print what the boards already run, and what `up` would refuse."""
    for name, found in workloads.items():
        session.say(*workload.describe(site, site.nodes[name], found))
        for cause, hint in workload.conflicts(site, site.nodes[name], found):
            session.warn(f"warning: {cause}; {hint}")


def _print_summary(session: Session, site: Site, key: Path | None, workloads: dict[str, Workload]) -> None:
    site_file = session.site_file
    click.echo(f"Wrote {site_file}:")
    for node in site.nodes.values():
        address = f"{node.host} -> {node.address}" if node.host else node.address
        click.echo(f"  {node.name:15}  {address}  {', '.join(node.roles)}")
    for authorized in site.users.authorized_keys:
        click.echo(f"Admin's SSH key: {authorized_keys.label(authorized)}")
    if not site.users.authorized_keys:
        click.echo("No public key was found in ~/.ssh: add yours to users.authorized_keys.")
    if not site.network.manage:
        click.echo("Reserve these addresses in your router's DHCP settings: they must not change.")
    _print_workloads(session, site, workloads)
    if not session.site_option:
        click.echo(f"{site.cluster} is now the current site: commands use it in any folder.")
    click.echo(f"Next: review {site_file}, then run `rpiomega up{session.site_option} --reboot`")
    if site.ingress.domain:
        click.echo(f"After that, `rpiomega certificate{session.site_option}` asks for your DNS provider's API token.")
