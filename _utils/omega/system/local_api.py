"""
An HTTP client for the JSON APIs of a node's Docker Engine and Consul agent. Standard library only.

Salt's modules use the Docker SDK and py-consul. This client is for code that runs without them.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import select
import socket
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from omega.system.timer import Timer


class NodeBusy(ConnectionError):
    """The server accepted a request, but has not responded because the node is overloaded."""


class UnixConnection(http.client.HTTPConnection):
    """An HTTP connection to the Unix socket at `path`."""

    def __init__(self, path: str, timeout: float):
        super().__init__("localhost", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


@dataclass(frozen=True)
class Response:
    """An HTTP response. `data` is the decoded body, or None if the body is not JSON."""

    status: int
    text: str
    data: Any

    @property
    def message(self) -> str:
        """Return the message of an error response: Docker sends it as JSON, Consul as plain text."""
        if isinstance(self.data, dict) and "message" in self.data:
            return str(self.data["message"])
        return self.text.strip()[:200] or f"HTTP {self.status}"


def request(
    address: str,
    method: str,
    path: str,
    timeout: float,
    body: Any = None,
    token: str = "",
    headers: dict[str, str] | None = None,
) -> Response:
    """
    Send a request, and return the response, whatever its status.

    :param address: ``http://HOST:PORT``, or the path of a Unix socket with or without ``unix://``
    :param timeout: seconds; extended while the node is busy
    :param body: sent as JSON
    :param token: a Consul ACL token
    :raises ConnectionError: there was no complete response; NodeBusy if the node's load is the likely cause
    """
    if address.startswith("http://"):
        connection = http.client.HTTPConnection(urlsplit(address).netloc, timeout=timeout)
    else:
        connection = UnixConnection(address.removeprefix("unix://"), timeout)
    headers = {**({} if body is None else {"Content-Type": "application/json"}), **(headers or {})}
    if token:
        headers["X-Consul-Token"] = token
    with contextlib.closing(connection):
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            _await_response(connection.sock, timeout)
            response = connection.getresponse()
            content = response.read()
        except NodeBusy:
            raise
        except (OSError, http.client.HTTPException) as error:
            raise ConnectionError(str(error) or type(error).__name__) from error
    return Response(response.status, content.decode(errors="replace"), _decode(content))


def _await_response(channel: socket.socket, timeout: float) -> None:
    timer = Timer()
    poller = select.poll()
    poller.register(channel, select.POLLIN)
    while (remaining := timer.remaining(timeout)) > 0:
        if poller.poll(remaining * 1000):
            return
    if timer.busy():
        raise NodeBusy(f"timed out after {timer.elapsed():.0f} s, while the node was busy")
    raise TimeoutError("timed out")


def _decode(content: bytes) -> Any:
    """Return decoded JSON, or None if `content` is not JSON."""
    try:
        return json.loads(content)
    except (ValueError, RecursionError):  # a worker can write values that are nested arbitrarily deep
        return None
