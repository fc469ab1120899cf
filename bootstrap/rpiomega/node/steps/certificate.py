"""Requests, reads and checks the certificate for `ingress.domain`, on the master."""

from __future__ import annotations

import socket
import ssl
from dataclasses import dataclass, field
from pathlib import Path

from omega.core import layout
from omega.names import acme
from omega.names.acme import CertificateRecord
from omega.names.lego import AcmeSettings, Credentials
from rpiomega.node.step import Action, Step

HTTPS_PORT = 443
CONNECT_TIMEOUT = 10  # seconds
RELOAD_TIMEOUT = 60  # seconds for Traefik to load a new certificate


@dataclass
class RequestCertificate(Action[CertificateRecord]):
    """Runs `omega.names.acme.ensure`. A step's fields travel on SSH's standard input, and are never logged."""

    step_name = "certificate"

    settings: AcmeSettings
    credentials: Credentials = field(repr=False)

    def run(self) -> CertificateRecord:
        return acme.ensure(Path(self.board.path(layout.SECRETS)), self.settings, self.credentials)


@dataclass
class ReadCertificate(Step[CertificateRecord]):
    """Returns the record of a domain's certificate."""

    step_name = "certificate"

    domain: str

    def result(self) -> CertificateRecord:
        return acme.read_record(Path(self.board.path(layout.SECRETS)), self.domain)


@dataclass
class AwaitCertificate(Step[str]):
    """Waits until `address` serves the master's certificate; returns why the master does not trust it, or ""."""

    step_name = "certificate"

    domain: str
    address: str

    def result(self) -> str:
        hint = "on a manager: sudo docker service logs rpiomega-ingress_traefik"
        self.board.wait(f"the certificate at {self.address}", self._is_served, RELOAD_TIMEOUT, hint)
        try:
            self._fetch(ssl.create_default_context())
        except OSError as error:
            return getattr(error, "verify_message", str(error))
        return ""

    def _is_served(self) -> tuple[bool, str]:
        chain = acme.certificate_file(Path(self.board.path(layout.SECRETS)), self.domain).read_text(encoding="ascii")
        try:
            served = self._fetch(ssl._create_unverified_context())
        except OSError as error:
            return False, str(error)
        return chain.startswith(served), "the ingress serves another certificate"

    def _fetch(self, context: ssl.SSLContext) -> str:
        """Return the certificate that the ingress presents for a name in the domain, as PEM."""
        connection = socket.create_connection((self.address, HTTPS_PORT), CONNECT_TIMEOUT)
        with connection, context.wrap_socket(connection, server_hostname=f"rpiomega-check.{self.domain}") as tls:
            return ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True) or b"")
