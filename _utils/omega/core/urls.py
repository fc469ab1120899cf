"""Requests the URLs of deployments, to tell an app that works from one that merely runs."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlsplit

from omega.core import routes

TIMEOUT = 10  # seconds
DRAIN_TIMEOUT = 0.5  # seconds; a response may be an endless stream


def request(url: str, ingress: str = "") -> tuple[bool, str]:
    """
    Send a GET request, and return (whether the URL works, the problem or an error status or "").

    :param ingress: the address that gets the request; by default the URL's own host
    :raises OSError: there was no response; also http.client.HTTPException
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    is_https = parts.scheme == "https"
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = socket.create_connection((ingress or host, parts.port or (443 if is_https else 80)), TIMEOUT)
        if is_https:  # `rpiomega verify` checks the certificates
            connection.sock = ssl._create_unverified_context().wrap_socket(connection.sock, server_hostname=host)
        channel = connection.sock
        connection.request("GET", parts.path or "/", headers={"Connection": "close"})
        with connection.getresponse() as response:
            _drain(channel)
    if ingress and response.status == http.client.NOT_FOUND and not response.getheader(routes.ROUTED_HEADER):
        return False, "the ingress has no route for it"
    is_error = response.status >= http.client.INTERNAL_SERVER_ERROR and response.status != 501
    return not is_error, f"status {response.status}" if is_error or response.status == 404 else ""


def _drain(channel: socket.socket) -> None:
    """Read until the server closes. Closing with unread data resets the connection, which Traefik logs to the card."""
    deadline = time.monotonic() + DRAIN_TIMEOUT
    with contextlib.suppress(OSError):
        channel.settimeout(DRAIN_TIMEOUT)
        while channel.recv(65536) and time.monotonic() < deadline:
            pass


def probe(specs: Mapping[str, dict[str, Any]], ingress: str) -> dict[str, str]:
    """Request the routes of services (name -> spec); return name -> "URL: problem", or "" if all of its routes work."""

    def problem(spec: dict[str, Any]) -> str:
        for url in routes.urls(spec):
            try:
                works, detail = request(url, ingress)
            except (OSError, http.client.HTTPException) as error:
                works = False
                detail = str(error)
            if not works:
                return f"{url}: {detail}"
        return ""

    routed = {name: spec for name, spec in specs.items() if routes.urls(spec)}
    with ThreadPoolExecutor(8) as pool:
        return dict(zip(routed, pool.map(problem, routed.values())))
