"""Requests a page without a login, from the owner's proxy and from the app behind it, so that both can be compared."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from urllib.parse import quote, urlsplit

from omega.apps.migrate import answers
from omega.apps.run import docker_api

MAX_BODY = 1 << 16  # bytes in which the title is expected
PARALLEL_REQUESTS = 8


@dataclass(frozen=True)
class PageRequest:
    """
    ``GET`` of a `path` for a `host` name, sent to a `port` of an `address` or of a `container` on this machine.

    :param client_scheme: if the request is the one that a proxy would pass on: the scheme that its client has used
    """

    host: str
    port: int
    scheme: str
    address: str = ""
    container: str = ""
    client_scheme: str = ""
    path: str = "/"


@dataclass(frozen=True)
class PageAnswer:
    """
    What stays the same in two answers with one page. `status`: 0 if there was no answer.

    :param location: the path to which it redirects
    :param login: the scheme of its WWW-Authenticate, in lower case
    :param title: a digest of the page's title
    """

    status: int = 0
    location: str = ""
    login: str = ""
    title: str = ""


def request_pages(requests: list[PageRequest]) -> list[PageAnswer]:
    """Return an answer for each request."""
    with ThreadPoolExecutor(PARALLEL_REQUESTS) as workers:
        return list(workers.map(_answer, requests))


def _answer(request: PageRequest) -> PageAnswer:
    address = request.address
    if request.container:
        details = docker_api.engine("GET", f"/containers/{quote(request.container)}/json")
        address = answers.address_of(details) if details and details["State"]["Running"] else ""
    if address:
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            return _get(address, request)
    return PageAnswer()


def _get(address: str, request: PageRequest) -> PageAnswer:
    headers = {"Host": request.host, "Connection": "close", "Accept": "text/html, */*"}
    if request.client_scheme:
        headers.update({"X-Forwarded-Proto": request.client_scheme, "X-Forwarded-Host": request.host})
    with contextlib.closing(http.client.HTTPConnection(address)) as connection:
        connection.sock = socket.create_connection((address, request.port), answers.TIMEOUT)
        if request.scheme == "https":
            connection.sock = ssl._create_unverified_context().wrap_socket(
                connection.sock, server_hostname=request.host
            )
        connection.request("GET", request.path, headers=headers)
        with connection.getresponse() as response:
            is_page = response.headers.get_content_type() == "text/html"  # anything else may be an endless stream
            title = re.search(rb"<title[^<>]*>([^<]*)", response.read(MAX_BODY) if is_page else b"", re.IGNORECASE)
    return PageAnswer(
        response.status,
        urlsplit(response.getheader("Location", "")).path[:200],
        response.getheader("WWW-Authenticate", "").partition(" ")[0].lower()[:20],
        hashlib.sha256(title[1]).hexdigest() if title else "",
    )
