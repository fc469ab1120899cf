"""The stand-in for B2 over HTTP: native API, S3 and control on one port.

A request with an AWS signature is for S3. `/control` takes JSON from clients with the account's key (HTTP Basic).
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import http.server
import json
import os
import pickle
import threading
import time
from collections import Counter
from typing import TYPE_CHECKING, Any

from rpiomega_lab.b2 import native, s3, signature
from rpiomega_lab.b2.faults import RESPONSES, Fault, Faults
from rpiomega_lab.b2.service import Account

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

REGION = "us-west-004"


class Server(http.server.ThreadingHTTPServer):
    """The HTTP server; clients need `url`, `key_id` and `key`.

    For tests: `requests` has the names of all native calls, `s3_requests` (method, path, status) of those of S3, and
    `calls` their number by class (A, B, C); `simulator`, `faults` and `front` are the parts of the service.
    """

    daemon_threads = True

    def __init__(
        self, address: str = "127.0.0.1", port: int = 0, url: str = "", key_id: str = "", key: str = ""
    ) -> None:
        super().__init__((address, port), Handler)
        self.simulator = Account()
        self.simulator.region = REGION
        self.key_id, self.key = self.simulator.create_account()
        if key_id:
            master = self.simulator.key_id_to_key.pop(self.key_id)
            master.application_key_id = self.key_id = key_id
            master.key = self.key = key
            self.simulator.key_id_to_key[key_id] = master
        self.url = url or f"http://{address}:{self.server_port}"
        self.front = s3.Front(self.simulator)
        self.faults = Faults()
        self.requests: list[str] = []
        self.s3_requests: list[tuple[str, str, int]] = []
        self.calls: Counter[str] = Counter()
        self.lock = threading.Lock()

    def dump(self, path: Path) -> None:
        """Write the account, with its keys, buckets and files, to a file."""
        with self.lock:
            path.write_bytes(pickle.dumps(self.simulator))

    def load(self, path: Path) -> None:
        """Replace the account by the one that `dump` has written. Call it before serving."""
        self.simulator = pickle.loads(path.read_bytes())
        self.front = s3.Front(self.simulator)

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore disconnects: the b2 command drops connections that it no longer needs."""

    def control(self, call: str, **arguments: Any) -> list[str] | dict[str, Any] | None:
        """Run a control call (fault, clear, clock, lifecycle, capped, expire, revoke, counters); return JSON data."""
        account = self.simulator
        if call == "fault":
            self.faults.add(**arguments)
        elif call == "clear":
            self.faults.clear()
            account.capped = False
        elif call == "clock":
            account.clock.offset = float(arguments["offset"])
        elif call == "lifecycle":
            return account.lifecycle(arguments.get("now"))
        elif call == "capped":
            account.capped = bool(arguments["on"])
        elif call == "expire":
            account.key_id_to_key[arguments["key_id"]].expiration_timestamp_or_none = int(account.clock.now()) - 1
        elif call == "revoke":
            account.key_id_to_key.pop(arguments["key_id"], None)
        elif call == "counters":
            return {"calls": dict(self.calls), "stored": account.stored(), "faults": self.faults.hits}
        else:
            raise ValueError(f"unknown call {call}")
        return None


class Handler(http.server.BaseHTTPRequestHandler):
    """Dispatches a request to an injected fault, the S3 API or the native API."""

    protocol_version = "HTTP/1.1"
    server: Server

    def _handle(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        if self.path == "/control":
            self._control(body)
            return
        is_s3 = self.headers.get("Authorization", "").startswith("AWS4-HMAC-SHA256")
        fault = self.server.faults.take(self.command, self.path)
        cut = False
        if fault and fault.kind == "slow":
            time.sleep(fault.seconds)
        elif fault and fault.kind == "cut":
            cut = True
        elif fault:
            self._fault(fault, is_s3)
            return
        reply = self._s3(body) if is_s3 else self._native(body)
        self._send(reply, cut)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = _handle

    def log_message(self, *_: object) -> None:
        """Write no log."""

    def _s3(self, body: bytes) -> s3.Reply:
        server = self.server
        try:
            key, body = signature.verify(self.command, self.path, self.headers, body, server.front.find_key)
            with server.lock:
                reply = server.front.answer(key, self.command, self.path, self.headers, body)
        except signature.Refused as error:
            reply = s3.error_reply(error, self.path)
        except Exception as error:  # noqa: BLE001 - every request must get a response
            reply = s3.error_reply(signature.Refused(500, "InternalError", repr(error)), self.path)
        with server.lock:
            server.calls[s3.call_class(self.command, self.path)] += 1
            server.s3_requests.append((self.command, self.path, reply.status))
        return reply

    def _native(self, body: bytes) -> s3.Reply:
        with self.server.lock:
            status, headers, content = native.respond(self.server, self.command, self.path, self.headers, body)
        return s3.Reply(status, headers, content)

    def _control(self, body: bytes) -> None:
        expected = base64.b64encode(f"{self.server.key_id}:{self.server.key}".encode()).decode()
        if not hmac.compare_digest(self.headers.get("Authorization", ""), f"Basic {expected}"):
            self._send(s3.Reply(401, {}, b'{"error": "not the account\'s key"}'))
            return
        try:
            with self.server.lock:
                status = 200
                result = self.server.control(**json.loads(body))
        except (ValueError, KeyError, TypeError) as error:
            status = 400
            result = {"error": str(error)}
        self._send(s3.Reply(status, {"Content-Type": "application/json"}, json.dumps(result).encode()))

    def _fault(self, fault: Fault, is_s3: bool) -> None:
        status, code, message = RESPONSES[fault.kind]
        headers = {} if fault.retry_after is None else {"Retry-After": str(fault.retry_after)}
        if is_s3:
            reply = s3.error_reply(signature.Refused(status, code, message), self.path)
            self.server.s3_requests.append((self.command, self.path, status))
        else:
            name = native.CODES.get(fault.kind, "service_unavailable")
            reply = s3.Reply(status, {}, json.dumps({"status": status, "code": name, "message": message}).encode())
        reply.headers.update(headers)
        self._send(reply)

    def _send(self, reply: s3.Reply, cut: bool = False) -> None:
        self.send_response(reply.status)
        headers = {name: value for name, value in reply.headers.items() if name.lower() != "content-length"}
        if reply.status != 204:
            headers["Content-Length"] = str(len(reply.body))
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if cut:
            self.close_connection = True
            with contextlib.suppress(OSError):
                self.wfile.write(reply.body[: len(reply.body) // 2])
                self.wfile.flush()
                self.connection.shutdown(2)
            return
        if self.command != "HEAD":
            self.wfile.write(reply.body)


@contextlib.contextmanager
def running(**options: Any) -> Iterator[Server]:
    """Serve until the end of the block; yield the `Server`, which takes the options."""
    server = Server(**options)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    try:
        yield server
    finally:
        server.shutdown()
        server.server_close()
        thread.join(10)


def new_key() -> tuple[str, str]:
    """Return a key ID and a secret for the account, as long as B2's."""
    return os.urandom(6).hex(), os.urandom(21).hex()
