"""Runs in the registry's container: starts docker-registry, and serves it with Docker Hub's limit on pulls.

A pull is a GET of an image's manifest. A HEAD does not count, and an index with the image of one architecture is one
pull (docs.docker.com/docker-hub/usage/pulls).
"""

from __future__ import annotations

import collections
import contextlib
import http.client
import http.server
import json
import os
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

LIMIT = 100  # pulls of a client
WINDOW = 21600  # seconds
BACKEND_PORT = 5080
MESSAGE = "You have reached your unauthenticated pull rate limit. https://www.docker.com/increase-rate-limit"
REFUSAL = json.dumps({"errors": [{"code": "TOOMANYREQUESTS", "message": MESSAGE}]}).encode()
BLOCK = 1 << 20  # bytes
TLS_HANDSHAKE = b"\x16"  # the type of its first record
HOP_BY_HOP = ("connection", "expect", "keep-alive", "transfer-encoding")


class Hub(socketserver.ThreadingTCPServer):
    """Passes requests on to the registry on a local port, and counts the pulls of each address."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, address: tuple[str, int], backend_port: int) -> None:
        super().__init__(address, Relay)
        self.backend_port = backend_port
        self.pulls: dict[str, list[float]] = collections.defaultdict(list)  # their monotonic times

    def remaining(self, client: str) -> int:
        """Return the pulls that a client has left."""
        start = time.monotonic() - WINDOW
        return max(0, LIMIT - sum(1 for pulled in self.pulls[client] if pulled > start))


class Relay(http.server.BaseHTTPRequestHandler):
    """One request. The connection ends with the response."""

    server: Hub

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # a pull was cancelled
            # An engine tries TLS first, and falls back to HTTP only after an answer with a status line.
            if self.rfile.peek(1).startswith(TLS_HANDSHAKE):  # type: ignore[attr-defined]
                self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
            else:
                super().handle()

    def relay(self) -> None:
        is_limited = self.command in ("GET", "HEAD") and "/manifests/" in self.path
        client = self.client_address[0]
        if is_limited and not self.server.remaining(client):
            self._refuse()
            return
        names = [name for name in self.headers if name.lower() not in HOP_BY_HOP]
        # Docker sends an Accept for each media type.
        headers = {name: ", ".join(self.headers.get_all(name, [])) for name in names}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.backend_port)) as backend:
            backend.request(self.command, self.path, self._body(), headers)
            response = backend.getresponse()
            if not is_limited:
                self._send_headers(response.status, response.getheaders())
                shutil.copyfileobj(response, self.wfile, BLOCK)
                return
            content = response.read()
        if self.command == "GET" and response.status == http.client.OK and is_image(content):
            self.server.pulls[client].append(time.monotonic())
        self._send_headers(response.status, [*response.getheaders(), *self._limit_headers()])
        self.wfile.write(content)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = relay

    def _refuse(self) -> None:
        headers = [("Content-Type", "application/json"), ("Content-Length", str(len(REFUSAL)))]
        self._send_headers(http.client.TOO_MANY_REQUESTS, headers + self._limit_headers())
        if self.command == "GET":
            self.wfile.write(REFUSAL)

    def _limit_headers(self) -> list[tuple[str, str]]:
        client = self.client_address[0]
        return [
            ("ratelimit-limit", f"{LIMIT};w={WINDOW}"),
            ("ratelimit-remaining", f"{self.server.remaining(client)};w={WINDOW}"),
            ("docker-ratelimit-source", client),
        ]

    def _send_headers(self, status: int, headers: list[tuple[str, str]]) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in HOP_BY_HOP:
                self.send_header(name, value)
        self.end_headers()

    def _body(self) -> Iterator[bytes] | None:
        if self.headers["Transfer-Encoding"]:
            return self._chunks()
        if size := int(self.headers["Content-Length"] or 0):
            return self._blocks(size)
        return None

    def _blocks(self, size: int) -> Iterator[bytes]:
        while size:
            block = self.rfile.read(min(size, BLOCK))
            if not block:
                raise ConnectionError("the request has ended early")
            size -= len(block)
            yield block

    def _chunks(self) -> Iterator[bytes]:
        while size := int(self.rfile.readline(), 16):
            yield from self._blocks(size)
            self.rfile.readline()
        self.rfile.readline()

    def log_message(self, *_: Any) -> None:
        pass


def is_image(manifest: bytes) -> bool:
    """Return whether a manifest is neither an index nor an attestation."""
    layers = json.loads(manifest).get("layers") or []
    return any("in-toto" not in layer["mediaType"] for layer in layers)


def serve(command: list[str], address: tuple[str, int]) -> int:
    """Run a registry behind the limit, and return its exit code. Clients wait until it listens."""
    hub = Hub(address, BACKEND_PORT)
    registry = subprocess.Popen(command, env={**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{BACKEND_PORT}"})
    while registry.poll() is None:
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", BACKEND_PORT)):
            break
        time.sleep(0.02)
    threading.Thread(target=hub.serve_forever, daemon=True).start()
    return registry.wait()


if __name__ == "__main__":
    sys.exit(serve(sys.argv[1:], ("", 80)))
