"""Finds an app's own icon, as a browser does. The app is not trusted.

Every request goes to the ingress or the owner's proxy, for one of the app's own names, and carries no credentials.
"""

from __future__ import annotations

import base64
import http.client
import io
import json
import re
import socket
import ssl
import time
from collections.abc import Iterator
from dataclasses import dataclass
from html.parser import HTMLParser
from urllib.parse import quote, urljoin, urlsplit
from xml.etree import ElementTree

TIMEOUT = 15.0  # seconds for all requests of a search
MAX_REQUESTS = 16  # of a search, with redirections
MAX_BYTES = 256 << 10  # of a response
MAX_TAGS = 200  # of a page
MAX_CANDIDATES = 2  # of each kind, so that broken links leave requests for the next kind
IDEAL_SIZE = 180  # pixels
PORTS = {"http": 80, "https": 443}
# https://mimesniff.spec.whatwg.org/#matching-an-image-type-pattern
SIGNATURES = {
    "image/png": rb"\x89PNG\r\n\x1a\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"RIFF....WEBPVP",
    "image/x-icon": rb"\x00\x00\x01\x00",
}
_ACTIVE_SVG_ELEMENT = re.compile("script|foreignObject|iframe|embed|object|a|set|animate.*")
_LINK_TAG = re.compile(r"<(?:link|base)\s[^<>]{1,500}>", re.IGNORECASE)


@dataclass(frozen=True)
class _Response:
    """`url`: after redirections. `is_ok`: the status is 200, and the body has not been cut off at MAX_BYTES."""

    url: str
    body: bytes = b""
    is_ok: bool = False


@dataclass(frozen=True)
class _Link:
    """A link of a page, or an icon of a manifest. `sizes`: such as ``16x16 32x32``."""

    href: str
    sizes: str
    rel: str = "icon"


def find(url: str, own_urls: list[str], ingress: str) -> str:
    """Return the icon of the page at `url` as a data URL; "" if none is found within the limits.

    :param own_urls: all routes of the app. Links and redirections to other hosts or ports are not followed
    :param ingress: the address that gets all requests
    """
    client = _Client(own_urls, ingress)
    for response in _candidates(client, url):
        if response.is_ok and (media_type := image_type(response.body)):
            return f"data:{media_type};base64,{base64.b64encode(response.body).decode()}"
    return ""


def image_type(content: bytes) -> str:
    """Return the media type of an image by its content; "" for anything else, and for an SVG with active content."""
    for media_type, signature in SIGNATURES.items():
        if re.match(signature, content, re.DOTALL):
            return media_type
    return "image/svg+xml" if _is_passive_svg(content) else ""


def _is_passive_svg(content: bytes) -> bool:
    """This is a second defence: the page shows icons in <img>, where browsers run no script and load nothing."""
    # A DTD's declarations can expand to any size. UTF-16, which has null bytes, would hide them.
    if re.search(rb"<!ENTITY|<!ATTLIST|\x00", content):
        return False
    try:
        root = ElementTree.fromstring(content.decode())
    except (ElementTree.ParseError, ValueError):
        return False
    for element in root.iter():
        if _ACTIVE_SVG_ELEMENT.fullmatch(element.tag.rpartition("}")[2]):
            return False
        if any(attribute.startswith("on") for attribute in element.attrib):
            return False
    return root.tag == "{http://www.w3.org/2000/svg}svg"


def _candidates(client: _Client, url: str) -> Iterator[_Response]:
    """Request what may be an icon, beginning with the kinds that are drawn for a home screen."""
    page = client.get(url)  # whatever its status: a login form has icons too
    head = _Head(page.body)
    for href in _best(head.links, "apple-touch-icon"):
        yield client.get(page.url, head.base, href)
    for manifest_href in _best(head.links, "manifest"):
        manifest = client.get(page.url, head.base, manifest_href)
        for href in _best(_manifest_icons(manifest.body), "icon"):
            yield client.get(manifest.url, href)
    yield client.get(url, "/apple-touch-icon.png")
    for href in _best(head.links, "icon"):
        yield client.get(page.url, head.base, href)
    yield client.get(url, "/favicon.ico")


def _best(links: list[_Link], rel: str) -> list[str]:
    """Return the targets of the links of one kind: first the smallest that is sharp on a phone, else the largest."""

    def rank(link: _Link) -> tuple[bool, int]:
        size = max(map(int, re.findall(r"([0-9]{1,4})x", link.sizes)), default=0)
        if link.href.partition("?")[0].endswith(".svg"):
            size = IDEAL_SIZE
        return size < IDEAL_SIZE, abs(size - IDEAL_SIZE)

    matching = [link for link in links if rel in link.rel.split()]
    return [link.href for link in sorted(matching, key=rank)[:MAX_CANDIDATES]]


def _manifest_icons(manifest: bytes) -> list[_Link]:
    try:
        icons = [icon for icon in json.loads(manifest)["icons"] if icon.get("purpose") != "monochrome"]
        return [_Link(str(icon["src"]), str(icon.get("sizes"))) for icon in icons]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return []


class _Head(HTMLParser):
    """The `links` of a page, and the `base` that they are relative to."""

    def __init__(self, page: bytes):
        super().__init__()
        self.base = ""
        self.links: list[_Link] = []
        # Only single short tags, since the parser needs quadratic time for some documents (CVE-2025-6069).
        for tag in _LINK_TAG.findall(page.decode(errors="replace"))[:MAX_TAGS]:
            self.feed(tag)
            self.reset()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: value.strip() for name, value in attrs if value}
        if "href" not in values:
            return
        if tag == "base":
            self.base = values["href"]
        else:
            rel = values.get("rel", "").lower().replace("-precomposed", "")
            self.links.append(_Link(values["href"], values.get("sizes", ""), rel))


class _Client:
    """Sends the requests of one search, and enforces its limits."""

    def __init__(self, own_urls: list[str], ingress: str):
        self._schemes = {route.netloc: route.scheme for route in map(urlsplit, own_urls)}
        self._ingress = ingress
        self._deadline = time.monotonic() + TIMEOUT
        self._requests_left = MAX_REQUESTS

    def get(self, url: str, *references: str) -> _Response:
        """Resolve each reference against the URL before it, and request the last. Any failure is an empty response."""
        try:
            for reference in references:
                url = urljoin(url, reference)
            received = self._request(url)
            stream = io.BytesIO(received)
            status = stream.readline().partition(b" ")[2][:3]
            location = http.client.parse_headers(stream).get("Location")
        except (OSError, ValueError, http.client.HTTPException):
            return _Response(url)
        if status.startswith(b"3") and location:
            return self.get(url, location)
        return _Response(url, stream.read(), status == b"200" and len(received) <= MAX_BYTES)

    def _request(self, url: str) -> bytes:
        """Return a response with its headers. http.client would limit neither its total time nor its total size."""
        parts = urlsplit(url)
        host = parts.hostname or ""
        if host not in self._schemes or parts.port not in (None, *PORTS.values()):
            raise ValueError("not a route of the app")
        if not self._requests_left:
            raise ValueError("too many requests")
        self._requests_left -= 1
        target = parts.path or "/"
        if parts.query:
            target += f"?{parts.query}"
        target = quote(target, safe="/?&=%+,:;@")
        # With HTTP/1.0 the body is not chunked, and ends with the connection.
        headers = f"Host: {host}\r\nAccept: text/html,*/*\r\nUser-Agent: rpiomega-dashboard\r\n"
        received = bytearray()
        with self._connect(host) as channel:
            channel.sendall(f"GET {target} HTTP/1.0\r\n{headers}\r\n".encode())
            while len(received) <= MAX_BYTES:
                channel.settimeout(self._time_left())
                chunk = channel.recv(1 << 14)
                if not chunk:
                    break
                received += chunk
        return bytes(received)

    def _connect(self, host: str) -> socket.socket:
        scheme = self._schemes[host]  # not the link's: an app behind a proxy often takes itself for http://
        channel = socket.create_connection((self._ingress, PORTS[scheme]), self._time_left())
        if scheme == "http":
            return channel
        # The request has no secret, and the response is not trusted anyway.
        return ssl._create_unverified_context().wrap_socket(channel, server_hostname=host)

    def _time_left(self) -> float:
        seconds = self._deadline - time.monotonic()
        if seconds <= 0:
            raise TimeoutError
        return seconds
