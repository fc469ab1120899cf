"""`rpiomega certificate`: obtain the certificate for the owner's domain, and serve the apps under that domain."""

from __future__ import annotations

import secrets
import socket
import time

from omega.cluster.membership import read_membership
from omega.ingress.acme import CertificateRecord
from omega.ingress.certificate import await_certificate, request_certificate
from omega.ingress.lego import AcmeSettings, Credentials
from omega.system import files
from rpiomega.errors import BadInput, Refused, about_node
from rpiomega.remote import states
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.setup.apply import Apply
from rpiomega.site import SiteError, document, pending
from rpiomega.site.load import parse

# All that changes if `init` has already asked for the domain.
ACME_KEYS = ("ingress.acme.*",)
ACME_STATES = ("acme", "ingress.certificate")
CHECK_TITLE = "Check that the ingress serves the certificate"


class CertificateSetup:
    """One run of the command. The request comes first, so a wrong token changes neither the site file nor the cluster.

    :raises BadInput: the site file would be invalid with these values
    """

    def __init__(self, session: Session, domain: str, provider: str, email: str):
        self._session = session
        self._values = {"ingress.domain": domain, "ingress.acme.provider": provider, "ingress.acme.email": email}
        try:
            self._ingress = parse(self._edited_site_file(), session.site_file).ingress
        except SiteError as error:
            problem = error.problems[0]
            raise BadInput(f"{problem.key[-1]}: {problem.message}", problem.hint) from None
        self._master = session.site.master.name
        self._record = CertificateRecord()
        self.request_title = f"Get the certificate for *.{domain}; the DNS challenge can take minutes"

    def has_stored_token(self) -> bool:
        """Return whether the master has credentials for the provider. Raise Refused (``needs_bootstrap``)."""
        with about_node(self._master):
            membership = self._session.master().query(read_membership)
        if not membership.site:
            hint = f"run `rpiomega up{self._session.site_option}` first"
            raise Refused("needs_bootstrap", f"{self._master} is not a Salt master yet", hint)
        return f"acme/{self._ingress.acme.provider}" in membership.secrets

    def run(self, credentials: Credentials) -> None:
        """Run all phases, and print the result.

        :param credentials: {} for those that the master has stored
        :raises NodeError: no certificate was issued, or the ingress does not serve it
        :raises ChecksFailed: a state has failed
        """
        session = self._session
        session.site = session.site.model_copy(update={"ingress": self._ingress})
        managers = [node.name for node in session.site.managers]
        apply = Apply(session, session.select([self._master, *managers]))
        check, send, _highstate = apply.phases()
        phases = [
            check,
            Phase(self.request_title, lambda: self.request(credentials)),
            Phase(f"Write the domain to {session.site_file}", self._write_site_file),
            send,
            Phase("Give the managers the certificate, and the apps their names", lambda: self._apply(apply)),
            Phase(CHECK_TITLE, self.check_served, read_only=True),
        ]
        run_phases(session, phases)
        pending.forget_token(session.site_file)
        self.print_result()

    def _edited_site_file(self) -> str:
        return document.with_values(self._session.site_file.read_text(encoding="utf-8"), self._values)

    def request(self, credentials: Credentials) -> None:
        """Have the master obtain the certificate, and store it with the credentials. Raise NodeError."""
        settings = AcmeSettings(domain=self._ingress.domain, **self._ingress.acme.model_dump())
        with about_node(self._master):
            self._record = self._session.master().invoke(request_certificate, settings, credentials)
        if self._record.fallback_reason:
            self._session.warn(f"warning: {self._master} has used an older lego: {self._record.fallback_reason}")

    def _write_site_file(self) -> None:
        path = str(self._session.site_file.resolve())
        files.write(path, self._edited_site_file(), files.mode_of(path) or 0o644)

    def _apply(self, apply: Apply) -> None:
        started = time.monotonic()
        apply.apply_edit(ACME_KEYS, ACME_STATES)
        states.print_result(self._session, apply.results, started)

    def check_served(self) -> None:
        """Wait until the ingress serves the master's certificate. Raise NodeError."""
        with about_node(self._master):
            trust_error = self._session.master().query(await_certificate, self._ingress.domain, self._ingress.address)
        if trust_error:
            self._session.warn(f"warning: devices may not trust it ({trust_error}); check ingress.acme.server")

    def print_result(self) -> None:
        """Print the certificate's expiry, and the DNS record if it is missing."""
        session = self._session
        domain = self._ingress.domain
        address = self._ingress.address
        day = time.strftime("%Y-%m-%d", time.localtime(self._record.expires))
        urls = f"https://APP.{domain}, and the home screen at https://{session.site.cluster}.{domain}"
        session.say("", f"The certificate for *.{domain} is valid until {day}. The master renews it.")
        addresses = _resolve_wildcard(domain)
        if addresses == [address]:
            session.say(f"*.{domain} resolves to {address}. Your apps are at {urls}")
            return
        session.say(
            f"On this computer, *.{domain} resolves to {', '.join(addresses) or 'nothing'}.",
            "Next: create this record at your DNS provider, without its proxy:",
            f"  *.{domain}  A  {address}",
            f"If the record exists, exempt {domain} from your router's DNS rebind protection.",
            f"Your apps are then at {urls}",
        )


def _resolve_wildcard(domain: str) -> list[str]:
    """Return the IPv4 addresses of a random name in a domain: resolvers cache that a name was missing."""
    try:
        return socket.gethostbyname_ex(f"rpiomega-{secrets.token_hex(4)}.{domain}.")[2]
    except OSError:
        return []
