"""HTTP over a Unix socket for requests, and so for py-consul. Import it lazily: salt-ssh has no requests."""

from __future__ import annotations

import functools
import socket
from typing import Any

import requests.adapters
import urllib3.connection


class _Connection(urllib3.connection.HTTPConnection):
    def __init__(self, socket_path: str, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._socket_path = socket_path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._socket_path)


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _Connection


class UnixAdapter(requests.adapters.HTTPAdapter):
    """Sends every ``http://`` request to the Unix socket at `path`, whatever its host."""

    def __init__(self, path: str) -> None:
        super().__init__()
        # The adapter's own hook for this was renamed in requests 2.32. A pool passes `socket_path` to its connections.
        create_pool: Any = functools.partial(_Pool, socket_path=path)
        self.poolmanager.pool_classes_by_scheme = {"http": create_pool}
