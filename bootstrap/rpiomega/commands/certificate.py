"""`rpiomega certificate`."""

from __future__ import annotations

import sys
from typing import TextIO

import click

from omega.names.lego import PROVIDERS_URL, Credentials
from rpiomega.actions.certificate import CertificateSetup
from rpiomega.commands import options
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session
from rpiomega.site import dns_providers

PROVIDERS = f"{', '.join(dns_providers.VARIABLES)}, or another code from {PROVIDERS_URL}"


@options.command()
@click.argument("domain", required=False)
@click.option("--provider", metavar="CODE", help=f"The domain's DNS provider: {PROVIDERS}")
@click.option("--email", metavar="ADDRESS", help="Your address for Let's Encrypt. Giving it accepts their terms.")
@click.option(
    "--token-file",
    type=click.File(encoding="utf-8-sig", errors="replace"),
    metavar="FILE|-",
    help="The provider's API token, or its variables as lines NAME=VALUE; default: prompt, or the stored token.",
)
@options.connection(wait=10)
@options.pass_session
def certificate(
    session: Session, domain: str | None, provider: str | None, email: str | None, token_file: TextIO | None
) -> None:
    """Get a certificate for your own domain, which all devices trust.

    Requests a certificate for *.DOMAIN from Let's Encrypt, with the API token of your DNS provider. If that succeeds,
    stores the token on the master, adds the domain to the site file, and applies that file to the managers. Each app is
    then also https://NAME.DOMAIN. Asks for whatever neither the options nor the site file say.

    Run it again to replace the token, or to check the DNS record.
    """
    ingress = session.site.ingress
    if not ingress.address:
        raise BadInput(f"{session.site_file} has no ingress.address", "see `rpiomega help ingress`")
    domain = domain or ingress.domain or _ask("Your domain, such as home.example.org", "DOMAIN")
    provider = provider or ingress.acme.provider or _ask(f"Its DNS provider ({PROVIDERS})", "--provider")
    provider = provider.lower()
    email = email or ingress.acme.email or _ask("Your email address, to accept Let's Encrypt's terms", "--email")
    setup = CertificateSetup(session, domain.lower().removeprefix("*."), provider, email)
    if token_file:
        credentials = dns_providers.parse_credentials(token_file.read(), provider)
    elif setup.has_stored_token() and _keeps_token(provider):
        credentials = {}
    else:
        credentials = _ask_credentials(provider)
    setup.run(credentials)


def _has_terminal() -> bool:
    return sys.stdin.isatty()


def _keeps_token(provider: str) -> bool:
    return not _has_terminal() or click.confirm(f"Keep the stored token for {provider}?", default=True)


def _ask(question: str, option: str, hidden: bool = False) -> str:
    if not _has_terminal():
        raise click.UsageError(f"Cannot ask questions without a terminal: add {option}")
    return click.prompt(question, hide_input=hidden).strip()


def _ask_credentials(provider: str) -> Credentials:
    option = "--token-file FILE, or `--token-file -` for standard input"
    click.echo(f"The credentials for {provider} are described at {PROVIDERS_URL}{provider}/")
    names = dns_providers.VARIABLES.get(provider, [])
    while not names or not all(map(dns_providers.VARIABLE_NAME.fullmatch, names)):
        names = _ask("The names of its variables, such as EXAMPLE_USER EXAMPLE_API_KEY", option).split()
    return {name: _ask(f"{name} (hidden)", option, hidden=True) for name in names}
