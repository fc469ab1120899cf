"""Requests the URLs of deployments, to tell an app that works from one that merely runs."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import string
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urljoin, urlsplit, urlunsplit

from omega.apps.records import proxied
from omega.system import routes

TIMEOUT = 10  # seconds
DRAIN_TIMEOUT = 0.5  # seconds; a response may be an endless stream
MAX_REDIRECTIONS = 10
REDIRECTIONS = (301, 302, 303, 307, 308)
INGRESS_ORIGINS = (("http", None), ("http", 80), ("https", None), ("https", 443))
# A healthy WebSocket or S3 server answers a plain request with status 400, and one of these headers.
NOT_FOR_BROWSERS = ("Sec-WebSocket-Version", "X-Amz-Request-Id")
HTTPS_PORTS = (443, 8443, 9443)
# The container ports of common services that do not speak HTTP: SSH, SMTP, DNS, MQTT, MySQL, PostgreSQL, Redis,
# MongoDB.
OTHER_PROTOCOL_PORTS = (22, 25, 53, 1883, 3306, 5432, 6379, 27017)


@dataclass(frozen=True)
class Answer:
    """
    The result of a request.

    :param ok: the app has answered, and not with a server error
    :param detail: the problem; or for an answer that is `ok`, what the owner should know
    :param is_rejected: although it is `ok`, a browser shows an error. Usually the app distrusts its proxy or its name
    :param is_page: it is HTML or a login, as opposed to an API's answer
    """

    ok: bool
    detail: str = ""
    is_rejected: bool = False
    is_page: bool = False

    @property
    def works(self) -> bool:
        """Whether a browser gets the app."""
        return self.ok and not self.is_rejected


def request(url: str, ingress: str = "", is_own_proxy: bool = False) -> Answer:
    """
    Send a GET request, and follow redirections within the same site, with their cookies.

    :param ingress: the address that gets the request; by default the URL's own host
    :param is_own_proxy: that address is the owner's proxy, whose status 404 cannot be told from the app's
    :raises OSError: there was no response; also http.client.HTTPException
    """
    cookies: dict[str, str] = {}
    try:
        for _ in range(MAX_REDIRECTIONS):
            response = _get(url, ingress, cookies)
            location = response.getheader("Location")
            if response.status not in REDIRECTIONS or not location:
                return _evaluate(response, is_ingress=bool(ingress) and not is_own_proxy)
            target = urljoin(url, location)
            if not _is_same_site(url, target, ingress):
                return _evaluate_redirection(url, target, ingress)
            url = target
    except ValueError:
        raise http.client.HTTPException("an invalid redirection") from None
    return Answer(True, "redirects to itself", is_rejected=True)


def _get(url: str, ingress: str, cookies: dict[str, str]) -> http.client.HTTPResponse:
    """Return a response without its body, and update `cookies`."""
    parts = urlsplit(url)
    path = quote(urlunsplit(("", "", parts.path or "/", parts.query, "")), string.punctuation, "latin-1")
    headers = {"Connection": "close", "Accept": "text/html, */*"}
    if cookies:
        headers["Cookie"] = "; ".join(f"{name}={value}" for name, value in cookies.items())
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = _connect(url, ingress)
        channel = connection.sock
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            _drain(channel)
    for cookie in response.headers.get_all("Set-Cookie", []):
        name, _, value = cookie.partition(";")[0].partition("=")
        cookies[name] = value
    return response


def _connect(url: str, ingress: str) -> socket.socket:
    """Return a connection for a URL, after the TLS handshake if it has one. Raise OSError."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    is_https = parts.scheme == "https"
    plain = socket.create_connection((ingress or host, parts.port or (443 if is_https else 80)), TIMEOUT)
    if not is_https:
        return plain
    with plain:  # `rpiomega verify` checks the certificates
        return ssl._create_unverified_context().wrap_socket(plain, server_hostname=host)


def _evaluate_redirection(url: str, target: str, ingress: str) -> Answer:
    """Evaluate a redirection that is not followed. Another port of the same name only gets a connection."""
    parts = urlsplit(target)
    detail = f"redirects to {parts.scheme}://{parts.netloc}"[:200]  # its query may have a token
    if not ingress:
        return Answer(True, detail)
    if parts.hostname == urlsplit(url).hostname:
        try:
            _connect(target, ingress).close()
        except ssl.SSLError:
            return Answer(True, f"{detail}, which does not speak HTTPS", is_rejected=True)
        except OSError:
            return Answer(True, f"{detail}, which is closed", is_rejected=True)
    return Answer(True, detail, is_rejected=parts.hostname in ("localhost", "127.0.0.1"))


def _is_same_site(url: str, target: str, ingress: str) -> bool:
    """An app must not send this node's requests to another host or port."""
    old = urlsplit(url)
    new = urlsplit(target)
    if ingress and new.hostname == old.hostname and (new.scheme, new.port) in INGRESS_ORIGINS:
        return True
    return (new.scheme, new.netloc) == (old.scheme, old.netloc)


def _evaluate(response: http.client.HTTPResponse, is_ingress: bool) -> Answer:
    status = response.status
    detail = f"status {status}"
    if is_ingress and status == HTTPStatus.NOT_FOUND and not response.getheader(routes.ROUTED_HEADER):
        return Answer(False, "the ingress has no route for it")
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR and status != HTTPStatus.NOT_IMPLEMENTED:
        return Answer(False, detail)
    if status in (HTTPStatus.BAD_REQUEST, HTTPStatus.MISDIRECTED_REQUEST):
        return Answer(True, detail, is_rejected=not any(map(response.getheader, NOT_FOR_BROWSERS)))
    if status == HTTPStatus.UNAUTHORIZED:
        return Answer(True, is_page=True)
    if status >= HTTPStatus.BAD_REQUEST:
        return Answer(True, detail)
    return Answer(True, is_page="html" in response.getheader("Content-Type", ""))


def _drain(channel: socket.socket) -> None:
    """Read until the server closes. Closing with unread data resets the connection, which Traefik logs to the card."""
    deadline = time.monotonic() + DRAIN_TIMEOUT
    with contextlib.suppress(OSError):
        channel.settimeout(DRAIN_TIMEOUT)
        while channel.recv(65536) and time.monotonic() < deadline:
            pass


def answer_of(url: str, address: str, is_own_proxy: bool = False) -> Answer:
    """Return the result of `request`, also if there is no response."""
    try:
        return request(url, address, is_own_proxy)
    except (OSError, http.client.HTTPException) as error:
        return Answer(False, str(error))


def probe(specs: Mapping[str, dict[str, Any]], proxies: Mapping[str, str], ingress: str) -> dict[str, str]:
    """
    Request the URLs of services. Return {service that has some: "URL: problem", or "" if all of them work}.

    :param specs: by the services' names
    :param proxies: {app that is the owner's proxy, and runs: its address}
    :param ingress: its address, or ""
    """

    def answers(spec: dict[str, Any]) -> Iterator[tuple[str, Answer]]:
        address = (spec.get("Labels") or {}).get(routes.ADDRESS_LABEL)
        routed = routes.urls(spec) if ingress else []
        for url in routed:
            answer = answer_of(url, ingress)
            if answer.is_rejected and address and str(urlsplit(url).hostname).endswith(".local"):
                answer = answer_of(url, address)  # the name resolves to it, and the app's other ports are there
            yield url, answer
        for url, proxy in proxied.of_service(spec).items():
            if proxy in proxies:
                yield f"{url} (through {proxy})", answer_of(url, proxies[proxy], is_own_proxy=True)

    def problem(spec: dict[str, Any]) -> str | None:
        found = None
        for url, answer in answers(spec):
            if not answer.works:
                return f"{url}: {answer.detail}"
            found = ""
        return found

    with ThreadPoolExecutor(8) as pool:
        problems = zip(specs, pool.map(problem, specs.values()))
        return {name: text for name, text in problems if text is not None}
