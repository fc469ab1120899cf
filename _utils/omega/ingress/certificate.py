"""Requests, reads and checks the certificate for `ingress.domain`, on the master."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path

from omega.agent.board import Board
from omega.ingress import acme
from omega.ingress.acme import CertificateRecord
from omega.ingress.lego import AcmeSettings, Credentials
from omega.system import layout

HTTPS_PORT = 443
CONNECT_TIMEOUT = 10  # seconds
RELOAD_TIMEOUT = 60  # seconds for Traefik to load a new certificate


def request_certificate(board: Board, settings: AcmeSettings, credentials: Credentials) -> CertificateRecord:
    """Run `omega.ingress.acme.ensure`. The arguments travel on SSH's standard input, and are never logged."""
    return acme.ensure(Path(board.path(layout.SECRETS)), settings, credentials)


def read_certificate(board: Board, domain: str) -> CertificateRecord:
    """Return the record of a domain's certificate."""
    return acme.read_record(Path(board.path(layout.SECRETS)), domain)


def await_certificate(board: Board, domain: str, address: str) -> str:
    """Wait until `address` serves the master's certificate; return why the master does not trust it, or ""."""
    hint = "on a manager: sudo docker service logs rpiomega-ingress_traefik"
    board.wait(f"the certificate at {address}", lambda: _is_served(board, domain, address), RELOAD_TIMEOUT, hint)
    try:
        _fetch(domain, address, ssl.create_default_context())
    except OSError as error:
        return getattr(error, "verify_message", str(error))
    return ""


def _is_served(board: Board, domain: str, address: str) -> tuple[bool, str]:
    chain = acme.certificate_file(Path(board.path(layout.SECRETS)), domain).read_text(encoding="ascii")
    try:
        served = _fetch(domain, address, ssl._create_unverified_context())
    except OSError as error:
        return False, str(error)
    return chain.startswith(served), "the ingress serves another certificate"


def _fetch(domain: str, address: str, context: ssl.SSLContext) -> str:
    """Return the certificate that the ingress presents for a name in the domain, as PEM."""
    connection = socket.create_connection((address, HTTPS_PORT), CONNECT_TIMEOUT)
    with connection, context.wrap_socket(connection, server_hostname=f"rpiomega-check.{domain}") as tls:
        return ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True) or b"")
