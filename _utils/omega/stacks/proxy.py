"""
A proxy between the Docker CLI and the engine, for dry runs and for adding placement constraints.

Only `docker stack deploy` can turn compose files into service specs; there is no API for it. In a dry run the proxy
forwards reads and records mutations, which shows exactly what the installed CLI would change.

In a real deployment the proxy adds the constraints for the services' data to their specs, and the tunnel's MTU to
networks. An override file cannot do that, because CLI releases merge compose files differently.
"""

from __future__ import annotations

import contextlib
import http.client
import http.server
import json
import re
import socketserver
import tempfile
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.cluster.swarm.api import SwarmError
from omega.system import local_api

if TYPE_CHECKING:
    import socket

_VERSION = re.compile(r"^/v\d+\.\d+(?=/)")
_CREATE = re.compile(r"^/(services|networks|secrets|configs)/create$")
_UPDATE = re.compile(r"^/(services|secrets|configs)/([^/]+)/update$")
_REMOVE = re.compile(r"^/(services)/([^/]+)$")
_HOP_BY_HOP_HEADERS = ("host", "connection", "content-length", "transfer-encoding")
_KEPT_HEADERS = ("Api-Version", "Content-Type", "Docker-Experimental", "Ostype", "Server", "Builder-Version", "Swarm")

Rewrite = Callable[[str, dict[str, Any]], dict[str, Any]]  # takes "services" or "networks", and a request's body


@dataclass
class Mutation:
    """A recorded request. `verb` is create, update or remove; `kind` is services, networks, secrets or configs."""

    verb: str
    kind: str
    target: str = ""  # ID or name; empty for create
    body: dict[str, Any] = field(default_factory=dict)


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: _Server

    def address_string(self) -> str:
        return "cli"

    def log_message(self, *_arguments: object) -> None:
        """Log nothing: a request may contain a secret."""

    def do_HEAD(self) -> None:
        self._forward()

    def do_GET(self) -> None:
        self._forward()

    def do_POST(self) -> None:
        self._mutate("POST")

    def do_DELETE(self) -> None:
        self._mutate("DELETE")

    def do_PUT(self) -> None:
        self._mutate("PUT")

    def _forward(self, sent: bytes | None = None) -> None:
        upstream = local_api.UnixConnection(self.server.engine_path, self.server.upstream_timeout)
        try:
            headers = {key: value for key, value in self.headers.items() if key.lower() not in _HOP_BY_HOP_HEADERS}
            upstream.request(self.command, self.path, sent, headers)
            response = upstream.getresponse()
            body = response.read()
        except OSError as error:
            self._answer(503, {"message": f"the engine does not answer: {error}"})
            return
        finally:
            upstream.close()
        kept = {name: response.headers[name] for name in _KEPT_HEADERS if response.headers[name]}
        kind = _VERSION.sub("", urllib.parse.urlsplit(self.path).path).strip("/")
        if response.status == 200 and kind in ("secrets", "configs"):
            body = json.dumps((json.loads(body) or []) + self.server.created(kind)).encode()
        self._send(response.status, kept, body)

    def _mutate(self, method: str) -> None:
        size = int(self.headers.get("Content-Length") or 0)
        raw = self._chunks() if "chunked" in (self.headers.get("Transfer-Encoding") or "") else self.rfile.read(size)
        path = _VERSION.sub("", urllib.parse.urlsplit(self.path).path)
        try:
            body = json.loads(raw) if raw else {}
        except ValueError:
            body = {}
        if self.server.rewrite:
            kind = path.split("/")[1]
            is_rewritten = body and kind in ("services", "networks")
            self._forward(json.dumps(self.server.rewrite(kind, body)).encode() if is_rewritten else raw)
            return
        response = self.server.record(method, path, body)
        if response is None:
            self._answer(501, {"message": f"not supported in a dry run: {method} {path}"})
        else:
            self._answer(201 if response else 200, response or {"Warnings": None})

    def _chunks(self) -> bytes:
        body = b""
        while True:
            size = int(self.rfile.readline().split(b";")[0], 16)
            body += self.rfile.read(size)
            self.rfile.readline()
            if not size:
                return body

    def _answer(self, status: int, value: dict[str, Any]) -> None:
        self._send(status, {"Content-Type": "application/json"}, json.dumps(value).encode())

    def _send(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


class _Server(socketserver.ThreadingMixIn, socketserver.UnixStreamServer):
    daemon_threads = True

    def __init__(self, path: str, engine_path: str, timeout: float, rewrite: Rewrite | None) -> None:
        super().__init__(path, _Handler)
        self.engine_path = engine_path
        self.upstream_timeout = timeout
        self.rewrite = rewrite
        self.mutations: list[Mutation] = []
        self.unknown: list[str] = []
        self._lock = threading.Lock()

    def get_request(self) -> tuple[socket.socket, tuple[str, int]]:
        request, _ = super().get_request()
        return request, ("cli", 0)

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors: the Docker CLI exits without closing its connections."""

    def record(self, method: str, path: str, body: dict[str, Any]) -> dict[str, str] | None:
        """Record a request, and return the response body; None if the request is not recognised."""
        with self._lock:
            create = _CREATE.match(path)
            update = _UPDATE.match(path)
            remove = _REMOVE.match(path)
            if method == "POST" and create:
                self.mutations.append(Mutation("create", create[1], body=body))
                identity = f"dryrun{len(self.mutations)}"
                return {"ID": identity, "Id": identity}
            if method == "POST" and update:
                self.mutations.append(Mutation("update", update[1], urllib.parse.unquote(update[2]), body))
                return {}
            if method == "DELETE" and remove:
                self.mutations.append(Mutation("remove", remove[1], urllib.parse.unquote(remove[2])))
                return {}
            self.unknown.append(f"{method} {path}")
            return None

    def created(self, kind: str) -> list[dict[str, Any]]:
        """Return the secrets or configs that the dry run has created, as the engine would list them."""
        with self._lock:
            mutations = list(enumerate(self.mutations, 1))
        return [
            {"ID": f"dryrun{number}", "Version": {"Index": 1}, "Spec": {**item.body, "Data": None}}
            for number, item in mutations
            if item.verb == "create" and item.kind == kind
        ]


@contextlib.contextmanager
def recording(base_url: str, timeout: float = 60) -> Iterator[tuple[str, list[Mutation], list[str]]]:
    """
    Context manager for a dry run. Yields (DOCKER_HOST, recorded mutations, unrecognised requests).

    Both lists grow while the CLI runs.

    :raises SwarmError: "refused" if the engine is not behind a UNIX socket
    """
    with _serving(base_url, timeout) as server:
        yield f"unix://{server.server_address!s}", server.mutations, server.unknown


@contextlib.contextmanager
def rewriting(base_url: str, rewrite: Rewrite, timeout: float) -> Iterator[str]:
    """Context manager that yields a DOCKER_HOST which forwards all requests, with services and networks rewritten."""
    with _serving(base_url, timeout, rewrite) as server:
        yield f"unix://{server.server_address!s}"


@contextlib.contextmanager
def _serving(base_url: str, timeout: float, rewrite: Rewrite | None = None) -> Iterator[_Server]:
    if not base_url.startswith("unix://"):
        raise SwarmError(
            "refused", f"{base_url}: stacks are deployed through a UNIX socket, unix:///var/run/docker.sock"
        )
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
        path = f"{folder}/docker.sock"
        with _Server(path, base_url[len("unix://") :], timeout, rewrite) as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
            thread.start()
            try:
                yield server
            finally:
                server.shutdown()
                thread.join()
