"""The HTTP server of a cloud stand-in, with its request log and injected errors."""

from __future__ import annotations

import logging
import os
import threading
import time
from dataclasses import dataclass
from email.utils import formatdate
from typing import Any

from werkzeug import Request, Response
from werkzeug.serving import WSGIRequestHandler, make_server

from rpiomega_lab.cloud.backend import Backend


@dataclass
class Call:
    """A request to a stand-in. `parameters` are EC2's form fields, or the JSON body of a Compute Engine request."""

    action: str
    location: str
    parameters: dict[str, Any]


class ApiError(Exception):
    """An error response, with the provider's `code` and the HTTP `status`."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.status = status


class Server:
    """Serves one request at a time on the loopback interface. A subclass implements `respond`.

    For tests: `calls` has every request, `fail` injects errors, and `clock_skew` sets the provider's clock ahead by a
    number of seconds.
    """

    def __init__(self, backend: Backend, port: int) -> None:
        self.backend = backend
        self.calls: list[Call] = []
        self.faults: dict[tuple[str, str], ApiError] = {}
        self.clock_skew = 0.0
        self._lock = threading.Lock()
        stand_in = self

        class Handler(WSGIRequestHandler):
            def date_time_string(self, timestamp: float | None = None) -> str:
                return formatdate(time.time() + stand_in.clock_skew, usegmt=True)

        logging.getLogger("werkzeug").setLevel(logging.WARNING)  # no line per request
        self._server = make_server("127.0.0.1", port, self._application, threaded=True, request_handler=Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def fail(self, action: str, code: str, message: str = "injected", status: int = 400, location: str = "") -> None:
        """Answer an action (``*``: all) with an error, in one location or in all, until `faults` is cleared."""
        self.faults[action, location] = ApiError(code, message, status)

    def close(self) -> None:
        """Stop the server. The machines keep running."""
        self._server.shutdown()
        self._server.server_close()

    def respond(self, request: Request) -> Response:
        """Return the response to a request."""
        raise NotImplementedError

    def record(self, call: Call) -> ApiError | None:
        """Log a request, and return the error that was injected for it."""
        self.calls.append(call)
        keys = [(action, location) for action in (call.action, "*") for location in (call.location, "")]
        return next((self.faults[key] for key in keys if key in self.faults), None)

    def _application(self, environ: Any, start_response: Any) -> Any:
        with self._lock:
            response = self.respond(Request(environ))
        return response(environ, start_response)


def without_proxy() -> dict[str, str]:
    """Return the variable that keeps requests to a stand-in away from this machine's HTTP proxy."""
    hosts = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    return {"no_proxy": f"{hosts},127.0.0.1" if hosts else "127.0.0.1"}
