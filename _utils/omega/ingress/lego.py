"""Request a wildcard certificate with lego 4 or 5, and explain a failure without revealing the credentials."""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote, quote_plus

from omega.ingress.lego_release import Lego
from omega.system import files, mask, process
from omega.system.errors import ClassifiedFailure

PROVIDERS_URL = "https://go-acme.github.io/lego/dns/"
TIMEOUT = 1800  # seconds; some providers take a quarter of an hour to publish a record
PROPAGATION_WAIT = 300  # seconds, in the second attempt
# lego has not seen the record, or the ACME server has not (RFC 8555, 6.7). Either way, the provider took the token.
_NOT_PROPAGATED = re.compile(r"time limit exceeded|acme:error:dns|acme:error:(unauthorized|incorrectResponse).*TXT")
# Provider -> the first release of lego that does not call an API that has closed (lego#2678).
OLDEST_WORKING = {"hetzner": (4, 27, 0)}
SHORTEST_SECRET = 5  # characters; hiding a value such as "1" or "true" would garble the error
_LOG_TIME = re.compile(r"^\d{4}/\d\d/\d\d \d\d:\d\d:\d\d ", re.MULTILINE)
# A pattern in lego's error -> the next step. The first match counts.
_HINTS = {
    "rateLimited": "wait until the time that the server names",
    "get directory": "check the master's Internet connection and clock, and ingress.acme.server",
    "invalidContact": "give another address with --email",
    _NOT_PROPAGATED.pattern: (
        "the DNS record has not appeared: try again, or see `rpiomega help names the-dns-challenge-fails`"
    ),
    "start of authority|DNS call error": "check the domain, and that the master can reach ingress.acme.resolvers",
}

Credentials = dict[str, str]  # the environment variables of a DNS provider


class AcmeError(ClassifiedFailure):
    """No certificate was issued."""


@dataclass(frozen=True)
class AcmeSettings:
    """The site's `ingress.domain`, and the keys of `ingress.acme`."""

    domain: str
    provider: str
    email: str
    server: str
    resolvers: list[str]
    mirror: str


def request(lego: Lego, settings: AcmeSettings, credentials: Credentials, accounts: Path) -> str:
    """
    Return a new certificate for ``*.DOMAIN``, with its chain and its key, as PEM.

    :param accounts: a private directory in which lego keeps its ACME accounts
    :raises AcmeError: ``unsupported_provider`` (by the fallback), ``unknown_provider`` or ``request_failed``
    """
    if lego.version < OLDEST_WORKING.get(settings.provider, ()):
        raise _unsupported(lego, f"calls an API that {settings.provider} has closed")
    folder = accounts / ("v5" if lego.version >= (5,) else "v4")
    output = folder / "certificates"
    files.remove_tree(str(output))  # lego 5 requests nothing while it has a valid certificate
    # A wildcard CNAME also answers for _acme-challenge, and lego would create the record in its target's zone.
    environment = {**os.environ, "LEGO_DISABLE_CNAME_SUPPORT": "true", **credentials, "LEGO_PATH": str(folder)}
    for arguments in _attempts(lego, settings):
        result = process.run([lego.path, *arguments], TIMEOUT, env=environment, cwd="/", umask=0o077)
        if not result.returncode or not _NOT_PROPAGATED.search(_last_message(result)):
            break
    if result.returncode:
        raise _explain(lego, settings, _without_secrets(_last_message(result), credentials))
    chain = (output / f"_.{settings.domain}.crt").read_text(encoding="ascii")
    key = (output / f"_.{settings.domain}.key").read_text(encoding="ascii")
    return chain + key


def _attempts(lego: Lego, settings: AcmeSettings) -> list[list[str]]:
    """Return lego's arguments for each attempt. A later one is for a record that has not propagated in time."""
    # The server would otherwise accept the next request without a challenge, and so with a wrong token.
    run = ["run", "--always-deactivate-authorizations=true"]
    if lego.version < (5,):  # Debian's has no option to wait
        return [[*_options(settings), *run]]
    common = ["--log.format=json", *run, *_options(settings)]
    return [
        # As lego 4 does, ask only the domain's own name servers: a resolver caches that the record was missing.
        [*common, "--dns.propagation.disable-rns"],
        # Ask nobody, and wait. lego refuses this option beside the one above (cmd/internal/flags/validation.go).
        [*common, f"--dns.propagation.wait={PROPAGATION_WAIT}s"],
    ]


def _options(settings: AcmeSettings) -> list[str]:
    options = [
        "--accept-tos",
        f"--server={settings.server}",
        f"--email={settings.email}",
        f"--dns={settings.provider}",
        f"--domains=*.{settings.domain}",
    ]
    return options + [f"--dns.resolvers={address}:53" for address in settings.resolvers]


def _last_message(result: process.Result) -> str:
    """Return the last entry of lego's log: JSON on standard output since lego 5, before that text on standard error."""
    try:
        return str(json.loads(process.last_line(result.stdout))["error"])
    except (ValueError, KeyError, TypeError):
        return _LOG_TIME.split(result.stderr)[-1] or result.error


def _without_secrets(message: str, credentials: Credentials) -> str:
    """Return a message as one line, without the credentials: some providers' errors quote a URL with the token."""
    secrets = [value for value in credentials.values() if len(value) >= SHORTEST_SECRET]
    for secret in sorted(secrets, key=len, reverse=True):
        for spelling in (secret, quote_plus(secret), quote(secret), json.dumps(secret)[1:-1]):
            message = message.replace(spelling, mask.HIDDEN)
    return " ".join(message.split())


def _explain(lego: Lego, settings: AcmeSettings, message: str) -> AcmeError:
    provider = settings.provider
    if "unrecognized DNS provider" in message:
        if lego.fallback_reason:
            return _unsupported(lego, f"lacks the provider {provider}")
        return AcmeError("unknown_provider", f"lego has no provider {provider}", f"find its code at {PROVIDERS_URL}")
    token_hint = f"check that the token may edit the DNS records of {settings.domain}: {PROVIDERS_URL}{provider}/"
    hint = next((hint for pattern, hint in _HINTS.items() if re.search(pattern, message)), token_hint)
    if lego.fallback_reason:
        hint += "; an older lego was used, because the pinned release could not be installed"
    return AcmeError("request_failed", f"no certificate for *.{settings.domain}: {message}", hint)


def _unsupported(lego: Lego, cause: str) -> AcmeError:
    message = f"Debian's lego {cause}, and upstream's could not be installed"
    return AcmeError("unsupported_provider", message, lego.fallback_reason)
