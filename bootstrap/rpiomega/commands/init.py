"""`rpiomega init`."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any, TextIO

import click
from pydantic import TypeAdapter, ValidationError

from omega.board import authorized_keys
from omega.cluster.workload import Workload
from omega.repository.backup_disk import DiskLocation
from omega.system import files
from rpiomega.commands import certificate, options
from rpiomega.errors import BadInput, NodeError
from rpiomega.output.report import printable
from rpiomega.remote import admins
from rpiomega.remote.session import Session
from rpiomega.setup import alert_setup, backup_disk, workload
from rpiomega.setup.scan import hosts as local_network
from rpiomega.setup.scan.run import SshLogin, scan
from rpiomega.site import Site, SiteError, dns_providers, pending, selection, template
from rpiomega.site.load import parse
from rpiomega.site.pending import DiskChoice, DnsToken, PendingSetup
from rpiomega.site.values import DnsProvider, Domain, Email, Folder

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
@certificate.provider_option
@certificate.email_option
@certificate.token_file_option
@click.option("--usb", is_flag=True, help="Back up to the one unused USB disk of the boards. Its files stay.")
@click.option("--disk", metavar="[NODE:]PATH", callback=options.parse_disk, help="Back up to the disk mounted here.")
@click.option(
    "--alerts-file",
    type=click.File(encoding="utf-8-sig", errors="replace"),
    metavar="FILE|-",
    help="The URL of the ntfy topic that gets the alerts, such as https://ntfy.sh/TOPIC.",
)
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
    provider: str | None,
    email: str | None,
    token_file: TextIO | None,
    usb: bool,
    disk: DiskLocation | None,
    alerts_file: TextIO | None,
    force: bool,
) -> None:
    """Create a site in the current folder.

    Write site.sls and a .gitignore, and make this the current site, which commands use in any folder.

    Without --host or --scan, scan the network and ask a few questions. The first board becomes the master; with three
    or more boards, the first three become managers. Names the containers that a board already runs. No board is
    changed.

    `rpiomega up` uses the DNS token, the backup disk and the URL for alerts. Until then, the secrets are in a private
    file outside the site's folder.
    """
    site_file = session.site_file
    if site_file.exists() and not force:
        raise click.UsageError(f"{site_file} already exists: edit it, or add --force to overwrite it")
    _require_at_most_one({"--host": hosts, "--scan": use_scan})
    _require_at_most_one({"--usb": usb, "--disk": disk})
    keys = admins.read_keys(key) if key else admins.own_keys()
    interactive = not hosts and not use_scan and _has_terminal()
    if interactive:
        cluster = click.prompt("Cluster name", default=cluster)
    if not session.site_option:
        selection.RegisteredSites.read().require_free(cluster, site_file, NAME_TAKEN_HINT)
    if interactive:
        user = click.prompt("SSH user on the boards", default=user)
        boards = _ask_boards(_discover(network, _login(user, key)))
        first_address = first_address or _ask_first_address()
        ingress, domain = _ask_app_names(ingress, domain)
        provider, email = _ask_acme_account(domain, provider, email)
    else:
        boards = _given_boards(hosts, use_scan, network, _login(user, key))
    if domain and not ingress:
        raise click.UsageError("--domain needs --ingress ADDRESS")
    token = _read_token(domain, provider, email, token_file)
    prefix = network.prefixlen if network else _local_prefix(first_address or boards[0])
    settings = template.NewSite(
        cluster, boards, user, prefix, first_address, gateway, ingress, keys, domain, provider, email
    )
    login = _login(user, key)
    draft = _validate(site_file, template.render(settings))
    disk_choice = _choose_disk(session, draft, login, disk, usb, interactive)
    setup = PendingSetup(disk_choice, token, _choose_alert_url(alerts_file, interactive))
    if setup.alert_url:
        settings = replace(settings, monitoring=alert_setup.monitoring_section(draft, login))
    pending.write(site_file, setup)  # first: after an interruption, no site file lacks its answers
    site, workloads = _write_for_boards(site_file, template.render(settings), login)
    if not session.site_option:
        selection.ignore_in_git(site_file.parent)
        selection.register(site.cluster, site_file, NAME_TAKEN_HINT)
    _print_summary(session, site, workloads)
    _print_next_steps(session, site, setup)


def _require_at_most_one(values: dict[str, object]) -> None:
    if all(values.values()):
        raise click.UsageError(f"{' and '.join(values)} are mutually exclusive")


def _has_terminal() -> bool:
    return sys.stdin.isatty()


def _given_boards(hosts: tuple[str, ...], use_scan: bool, network: IPv4Network | None, login: SshLogin) -> list[str]:
    if hosts:
        return list(hosts)
    if not use_scan:
        raise click.UsageError("Cannot ask questions without a terminal: add --host ADDRESS for each board, or --scan")
    boards = _discover(network, login)
    if not boards:
        raise click.ClickException("no board with SSH found: switch the boards on, or add --host ADDRESS for each")
    return boards


def _discover(network: IPv4Network | None, login: SshLogin) -> list[str]:
    """Scan the network, print the boards that accept SSH connections, and return their addresses."""
    click.echo("Scanning for boards...")
    try:
        scanned = scan([str(network)] if network else [], SCAN_TIMEOUT, login, None)
    except NodeError as error:
        click.echo(f"warning: {error}", err=True)
        return []
    boards = [host for host in scanned if host.board and host.ssh == "open"]
    for board in boards:
        click.echo(printable(f"  {board.address:15}  {' '.join(board.names)}  {board.model or board.vendor}"))
    if len(boards) > 1 and not all(board.boot_id for board in boards):
        hint = "a board with cable and Wi-Fi may be listed twice: keep only its cable's address"
        click.echo(f"warning: {login.user} could not log in to every board with a key, so {hint}", err=True)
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
    return click.prompt(question, default="", show_default=False, value_proc=_parser(Domain, "a public domain name"))


def _ask_acme_account(domain: str, provider: str | None, email: str | None) -> tuple[str | None, str | None]:
    """Return the DNS provider and the email address, asking for those that no option has given."""
    if domain and not provider:
        click.echo(f"The certificate needs an API token of the domain's DNS provider: {certificate.PROVIDERS}")
        parse_provider = _parser(DnsProvider, "the code of a provider")
        provider = click.prompt("DNS provider (empty: later)", "", show_default=False, value_proc=parse_provider)
    if provider and not email:
        question = "Your email address, to accept Let's Encrypt's terms"
        email = click.prompt(question, value_proc=_parser(Email, "an email address"))
    return provider, email


def _parser(value_type: Any, description: str) -> Callable[[str], str]:
    """Return a function that validates an answer at once, so that a typo does not cost the earlier answers."""

    def parse_answer(answer: str) -> str:
        try:
            return str(TypeAdapter(value_type).validate_python(answer.strip().lower()))
        except ValidationError:
            raise click.BadParameter(f"{answer} is not {description}") from None

    return parse_answer


def _read_token(domain: str, provider: str | None, email: str | None, token_file: TextIO | None) -> DnsToken | None:
    """Return the DNS token from a file or a prompt; None if the owner wants no certificate yet."""
    if not (provider or email or token_file):
        return None
    if not (domain and provider and email):
        raise click.UsageError("a certificate needs --domain, --provider and --email")
    if token_file:
        return DnsToken(provider, dns_providers.parse_credentials(token_file.read(), provider))
    return DnsToken(provider, certificate.ask_credentials(provider))


def _choose_disk(
    session: Session, site: Site, login: SshLogin, mounted: DiskLocation | None, usb: bool, interactive: bool
) -> DiskChoice | None:
    """Return the backup disk that the options or the owner select; None for no backups."""
    if mounted:
        return _mounted_disk(site, mounted)
    if usb:
        return _only_usb_disk(session, site, login)
    return _ask_disk(session, site, login) if interactive else None


def _mounted_disk(site: Site, location: DiskLocation) -> DiskChoice:
    """Return the choice of a disk that the owner has mounted. Raise click.BadParameter."""
    node = location.host or site.master.name
    if node not in site.nodes:
        raise click.BadParameter(f"the disk's node {node} is none of {', '.join(site.nodes)}")
    try:
        return DiskChoice(node, TypeAdapter(Folder).validate_python(location.path))
    except ValidationError:
        raise click.BadParameter(f"{location.path} cannot be the site file's backup.disk") from None


def _only_usb_disk(session: Session, site: Site, login: SshLogin) -> DiskChoice:
    found = _find_usb_disks(session, site, login)
    if len(found) != 1:
        cause = f"--usb needs exactly one unused USB disk, but the boards have {len(found)}"
        raise BadInput(cause, "plug in one disk, or use --disk, or omit --usb")
    return found[0]


def _find_usb_disks(session: Session, site: Site, login: SshLogin) -> list[DiskChoice]:
    """Print the boards' disks, and return those that can take the backups."""
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        answers = pool.map(functools.partial(backup_disk.probe_usb_disks, login), site.nodes.values())
    disks = {}
    for node, answer in zip(site.nodes.values(), answers, strict=True):
        if answer is None:
            session.warn(f"warning: cannot list the disks of {node.host or node.address}: check your SSH login there")
        else:
            disks[node.name] = answer
    session.say(*backup_disk.passed_over(disks))
    choices = []
    for name, disk in backup_disk.usable_disks(disks):
        choices.append(DiskChoice(name, model=disk.model, size=disk.size))
        session.say(f"USB disk {len(choices)}: {backup_disk.describe(name, disk)}")
        if disk.desktop_mounts:
            session.say(f"  As the backup disk, it will no longer be at {', '.join(disk.desktop_mounts)}.")
    return choices


def _ask_disk(session: Session, site: Site, login: SshLogin) -> DiskChoice | None:
    while not (found := _find_usb_disks(session, site, login)):
        if not click.confirm("No unused USB disk was found for the backups. Plug one in, and search again?"):
            return _ask_mounted_disk(site)
    if len(found) == 1:
        number = int(click.confirm("Back up to this disk? Its files stay", default=True))
    else:
        number = click.prompt("Back up to which disk? Its files stay (0: none)", type=click.IntRange(0, len(found)))
    return found[number - 1] if number else _ask_mounted_disk(site)


def _ask_mounted_disk(site: Site) -> DiskChoice | None:
    def parse_answer(answer: str) -> DiskChoice | None:
        try:
            return _mounted_disk(site, DiskLocation.parse(answer.strip())) if answer else None
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    question = f"A disk that is already mounted, such as {site.master.name}:/mnt/disk (empty: no backups)"
    return click.prompt(question, default="", show_default=False, value_proc=parse_answer)


def _choose_alert_url(alerts_file: TextIO | None, interactive: bool) -> str:
    """Return the URL of the ntfy topic that the option or the owner gives; "" for no alerts."""
    if alerts_file:
        return alert_setup.parse_url(alerts_file.read())
    if not interactive:
        return ""
    click.echo("Where should alerts go, such as a failed backup or update? Install the app ntfy on your phone, and")
    click.echo("subscribe to a topic with a long random name. Its URL is https://ntfy.sh/TOPIC.")
    question = "URL of your ntfy topic (hidden; empty: no alerts)"
    while answer := click.prompt(question, default="", show_default=False, hide_input=True).strip():
        try:
            return alert_setup.parse_url(answer)
        except BadInput as error:  # click would not show the cause for a hidden answer
            click.echo(f"Error: {error.message}: {error.hint}")
    return ""


def _local_prefix(address: IPv4Address | str) -> int:
    """Return the prefix length of this machine's network that contains `address`, or DEFAULT_PREFIX."""
    try:
        interfaces = local_network.interfaces([str(address)])
    except ValueError:  # a host name, which validation reports
        return DEFAULT_PREFIX
    return next((interface.network.prefixlen for _, interface in interfaces), DEFAULT_PREFIX)


def _validate(site_file: Path, text: str) -> Site:
    try:
        return parse(text, site_file)
    except SiteError as error:
        raise click.UsageError(f"{site_file} was not written, because it would be invalid:\n{error}") from None


def _write(site_file: Path, text: str) -> Site:
    """Validate `text`, then write it atomically."""
    site = _validate(site_file, text)
    try:
        files.write(str(site_file), text, 0o644)
    except OSError as error:
        raise click.ClickException(f"cannot write {site_file}: {error.strerror}; select a path with --site") from None
    return site


def _write_for_boards(site_file: Path, text: str, login: SshLogin) -> tuple[Site, dict[str, Workload]]:
    """Write the site file, with what the boards' present containers need. Return it, and `_probe_workloads`."""
    site = _write(site_file, text)
    workloads = _probe_workloads(site, login)
    if setting := workload.spare_pool_setting(site, workloads.values()):
        site = _write(site_file, text + setting)
    return site, workloads


def _login(user: str, key: Path | None) -> SshLogin:
    """Return the login for the boards. `key`: the owner's public key."""
    private_key = key.with_suffix("") if key and key.suffix == ".pub" else None
    return SshLogin(user, private_key)


def _probe_workloads(site: Site, login: SshLogin) -> dict[str, Workload]:
    """Return what each board already runs."""
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        workloads = pool.map(functools.partial(workload.probe, login), site.nodes.values())
    return dict(zip(site.nodes, workloads, strict=True))


def _print_workloads(session: Session, site: Site, workloads: dict[str, Workload]) -> None:
    """Print what the boards already run, and what `up` would refuse."""
    for name, found in workloads.items():
        session.say(*workload.describe(site, site.nodes[name], found))
        for cause, hint in workload.conflicts(site, site.nodes[name], found):
            session.warn(f"warning: {cause}; {hint}")


def _print_summary(session: Session, site: Site, workloads: dict[str, Workload]) -> None:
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


def _print_next_steps(session: Session, site: Site, setup: PendingSetup) -> None:
    if setup.token:
        click.echo(f"Until the certificate is issued, the token is in {pending.path(session.site_file)}")
    click.echo(f"Next: review {session.site_file}, then run `rpiomega up{session.site_option} --reboot`")
    if setup.token:
        record = f"*.{site.ingress.domain}  A  {site.ingress.address}"
        click.echo(f"While it runs, create this record at your DNS provider, without its proxy: {record}")
    elif site.ingress.domain:
        click.echo(f"After that, `rpiomega certificate{session.site_option}` asks for your DNS provider's API token.")
    if not setup.disk:
        click.echo("There are no backups yet. To add them later: `rpiomega backup init --usb`")
    if not setup.alert_url:
        click.echo("Nobody is told when a backup or an update fails. To get alerts later: `rpiomega help monitoring`")
