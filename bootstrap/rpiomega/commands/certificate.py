"""`rpiomega certificate`."""

from __future__ import annotations

import sys
from typing import TextIO

import click

from omega.ingress.lego import PROVIDERS_URL, Credentials
from rpiomega.commands import options
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session
from rpiomega.setup.certificate import CertificateSetup
from rpiomega.site import dns_providers, pending

PROVIDERS = f"{', '.join(dns_providers.VARIABLES)}, or another code from {PROVIDERS_URL}"

provider_option = click.option("--provider", metavar="CODE", help=f"The domain's DNS provider: {PROVIDERS}")
email_option = click.option(
    "--email", metavar="ADDRESS", help="Your address for Let's Encrypt. Giving it accepts their terms."
)
token_file_option = click.option(
    "--token-file",
    type=click.File(encoding="utf-8-sig", errors="replace"),
    metavar="FILE|-",
    help="The provider's API token, or its variables as lines NAME=VALUE; default: prompt.",
)


@options.command()
@click.argument("domain", required=False)
@provider_option
@email_option
@token_file_option
@options.connection(wait=10)
@options.pass_session
def certificate(
    session: Session, domain: str | None, provider: str | None, email: str | None, token_file: TextIO | None
) -> None:
    """Get a certificate for your own domain, which all devices trust.

    Requests a certificate for *.DOMAIN from Let's Encrypt, with the API token of your DNS provider. If that succeeds,
    stores the token on the master, adds the domain to the site file, and applies that file to the managers. Each app is
    then also https://NAME.DOMAIN. Asks for whatever neither the options nor the site file say.

    Run it again to replace the token, or to check the DNS record. It offers to keep the stored token.
    """
    ingress = session.site.ingress
    if not ingress.address:
        raise BadInput(f"{session.site_file} has no ingress.address", "see `rpiomega help names`")
    domain = domain or ingress.domain or _ask("Your domain, such as home.example.org", "DOMAIN")
    provider = provider or ingress.acme.provider or _ask(f"Its DNS provider ({PROVIDERS})", "--provider")
    provider = provider.lower()
    email = email or ingress.acme.email or _ask("Your email address, to accept Let's Encrypt's terms", "--email")
    setup = CertificateSetup(session, domain.lower().removeprefix("*."), provider, email)
    if token_file:
        setup.run(dns_providers.parse_credentials(token_file.read(), provider))
    else:
        setup.run(_kept_or_new_credentials(session, setup, provider))


def _kept_or_new_credentials(session: Session, setup: CertificateSetup, provider: str) -> Credentials:
    """Return the credentials that `init` has left, {} for those on the master, or new ones."""
    is_on_master = setup.has_stored_token()
    from_init = pending.read(session.site_file).token
    if is_on_master:
        if _keeps_token(provider):
            return {}
    elif from_init and from_init.provider == provider and _keeps_token(provider):
        return from_init.credentials
    return ask_credentials(provider)


def _has_terminal() -> bool:
    return sys.stdin.isatty()


def _keeps_token(provider: str) -> bool:
    return not _has_terminal() or click.confirm(f"Keep the stored token for {provider}?", default=True)


def _ask(question: str, option: str, hidden: bool = False) -> str:
    if not _has_terminal():
        raise click.UsageError(f"Cannot ask questions without a terminal: add {option}")
    return click.prompt(question, hide_input=hidden).strip()


def ask_credentials(provider: str) -> Credentials:
    """Prompt for a DNS provider's credentials, without echo. Raise click.UsageError without a terminal."""
    option = "--token-file FILE, or `--token-file -` for standard input"
    click.echo(f"The credentials for {provider} are described at {PROVIDERS_URL}{provider}/")
    names = dns_providers.VARIABLES.get(provider, [])
    while not names or not all(map(dns_providers.VARIABLE_NAME.fullmatch, names)):
        names = _ask("The names of its variables, such as EXAMPLE_USER EXAMPLE_API_KEY", option).split()
    return {name: _ask(f"{name} (hidden)", option, hidden=True) for name in names}
