"""
The connections over which the master runs a plan on the nodes.

A version has passwords, and a move has gigabytes. Neither can be the argument of a Salt job: every minion can read
that, and the job cache keeps it. So the job `app.serve` only tells a node to connect to the master, over TLS with the
certificates of the Consul agents. The master listens only while it runs a plan, and reads nothing but answers.

Messages are lines of JSON. The master sends ``request`` (an `rpc.Request`), ``salt`` or ``copy``; the node sends
``status`` messages, then ``result`` or ``error``. For a copy, the node opens a second connection for rsync's protocol.
"""

from __future__ import annotations

import contextlib
import errno
import json
import select
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Optional

from omega.agent import rpc
from omega.apps.migrate import rsync
from omega.apps.run import replicas
from omega.system import job, schema
from omega.system.errors import Cancelled, Failure, NodeError, Refused
from omega.system.polling import until
from omega.system.schema import Name

PORT = 5496  # apps.channel_port in salt/rpiomega/defaults.yaml
LOST = "connection_lost"  # the kind of an error
# All in seconds.
HANDSHAKE_TIMEOUT = 10.0
CONNECT_TIMEOUT = 90.0  # for a slow minion to start the job
SILENCE_TIMEOUT = 12 * 3600.0  # functions have their own timeouts, so this one only ends the wait for a stuck node
MAX_MESSAGE = 8 << 20  # bytes
MAX_STATUS = 500  # characters
CHUNK = 1 << 16  # bytes
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
SaltCaller = Callable[[str, dict[str, Any]], Any]  # takes a function and its arguments; raises Failure


@dataclass(frozen=True)
class Command:
    """A message from the master: a `request`, a `salt` function, or a `copy` with this node's `role` in it."""

    request: Optional[rpc.Request] = None
    salt: Optional[rpc.Request] = None
    copy: Optional[rsync.CopyPass] = None
    role: str = ""


@dataclass(frozen=True)
class Reply:
    """A message from a node: a `status`, an `error` with its `kind` and `hint`, or else the `result`."""

    status: Optional[str] = None
    error: Optional[str] = None
    kind: Name = "failed"
    hint: str = ""
    result: Any = None
    commit: bool = False  # with a status: see `SaltCall.on_commit`


def _send(connection: socket.socket, message: Command | Reply) -> None:
    connection.sendall(json.dumps(rpc.to_json(message)).encode() + b"\n")


# -- on the master -----------------------------------------------------------------------------------------


class Listener:
    """The master's port, which is also the lock that keeps two plans apart. Raises Refused (``busy``)."""

    def __init__(self, address: str) -> None:
        try:
            self._socket = socket.create_server((address, PORT))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise Refused("busy", "another function of the module `app` is running", "try again afterwards") from None
        self._socket.settimeout(1.0)

    def accept(self, node: str) -> ssl.SSLSocket:
        """Return the next connection with a node's certificate, and close all others. Raise NodeError."""

        def attempt() -> ssl.SSLSocket | None:
            if not select.select([self._socket], [], [], 1.0)[0]:
                return None
            plain, _ = self._socket.accept()
            with plain:
                plain.settimeout(HANDSHAKE_TIMEOUT)
                replicas.keep_alive(plain)
                connection = replicas.tls_context(ssl.PROTOCOL_TLS_SERVER).wrap_socket(plain, server_side=True)
            if (("commonName", node),) in (connection.getpeercert() or {}).get("subject", ()):
                connection.settimeout(SILENCE_TIMEOUT)
                return connection
            connection.close()
            return None

        failure = NodeError("its minion did not connect to the master", f"rpiomega doctor {node}", subject=node)
        return until(attempt, CONNECT_TIMEOUT, f"{node} to connect", retry_on=OSError, pause=0, failure=failure)

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()


class NodeChannel:
    """The master's connection to a node. Its methods raise NodeError. `report` receives the node's status."""

    def __init__(self, node: str, connection: socket.socket, report: Callable[[str], object]) -> None:
        self.is_open = True
        self._node = node
        self._connection = connection
        self._reader = connection.makefile("rb")
        self._report = report

    def send(self, command: Command) -> None:
        """Send a command. Call `result` before the next one."""
        try:
            _send(self._connection, command)
        except OSError:
            raise self._broken() from None

    def result(self, on_commit: Callable[[], object] | None = None) -> Any:
        """Wait for the end of the last command, and return its result. `on_commit`: as in `SaltCall`."""
        while True:
            try:
                reply: Reply = schema.decode(Reply, json.loads(self._reader.readline(MAX_MESSAGE)), "reply")
            except (OSError, ValueError, RecursionError):
                raise self._broken() from None
            if reply.error is not None:
                raise Refused(reply.kind, reply.error, reply.hint, self._node)
            if reply.status is None:
                return reply.result
            if reply.commit and on_commit:
                self._commit(on_commit)
            else:
                self._report(f"{self._node}: {reply.status[:MAX_STATUS]}")

    def _commit(self, on_commit: Callable[[], object]) -> None:
        try:
            on_commit()
        except Failure:
            self.close()  # the next command must not take the transaction's answer for its own
            raise

    def close(self) -> None:
        """End the node's job. A function that is still running is cancelled."""
        self.is_open = False
        self._reader.close()
        self._connection.close()

    def _broken(self) -> NodeError:
        self.close()
        return Refused(LOST, "the connection ended without an answer", "see its /var/log/salt/minion", self._node)


# -- on a node ---------------------------------------------------------------------------------------------


def serve(master: str, address: str, call_salt: SaltCaller) -> None:
    """Connect to the node `master`, and run its commands until it closes the connection. Raise Failure."""
    with _connect(master, address) as connection, connection.makefile("rb") as reader:

        def report(event: job.Event) -> None:
            if "percent" in event:  # nobody watches, and the result would consist of these
                return
            with contextlib.suppress(OSError):  # a rollback goes on without the master
                _send(connection, Reply(status=job.text_of(event), commit=bool(event.get("commit"))))

        def is_closed(seconds: float = 0) -> bool:
            # The master sends nothing while it waits, so a readable socket has been closed.
            return bool(select.select([connection], [], [], seconds)[0])

        def sleep(seconds: float) -> None:
            if is_closed(seconds):
                raise Cancelled

        salt_caller = job.Caller(report, is_gone=is_closed)  # as over SSH, a Salt function decides where it stops
        caller = replace(salt_caller, sleep=sleep)
        with contextlib.suppress(OSError, Cancelled), job.called_by(salt_caller):  # the master may be gone
            for line in reader:
                command = schema.decode(Command, json.loads(line), "command")
                reply = _execute(command, caller, call_salt, lambda: _connect(master, address))
                _send(connection, reply)


def _connect(master: str, address: str) -> ssl.SSLSocket:
    try:
        with socket.create_connection((address, PORT), CONNECT_TIMEOUT) as plain:
            replicas.keep_alive(plain)
            connection = replicas.tls_context(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(plain, server_hostname=master)
    except OSError as error:
        raise Failure(f"cannot connect to {master} on port {PORT}: {error}", "rpiomega doctor") from None
    connection.settimeout(None)
    return connection


def _execute(
    command: Command, caller: job.Caller, call_salt: SaltCaller, connect: Callable[[], socket.socket]
) -> Reply:
    try:
        if command.request:
            return Reply(result=rpc.execute(command.request, caller))
        if command.salt:
            return Reply(result=call_salt(command.salt.function, command.salt.arguments))
        if command.copy:
            _copy(command.role, command.copy, connect())
    except Failure as error:
        return Reply(error=error.message, kind=error.kind, hint=error.hint)
    except OSError as error:
        return Reply(error=str(error), hint="rpiomega doctor")
    return Reply()


def _copy(role: str, copy: rsync.CopyPass, connection: socket.socket) -> None:
    """Run one end of a copy. rsync needs a plain file descriptor, so a thread passes its bytes through TLS."""
    for_rsync, for_relay = socket.socketpair()
    thread = threading.Thread(target=relay, args=(connection, for_relay), daemon=True)
    thread.start()
    with for_rsync:
        rsync.run(role, copy, for_rsync.fileno(), for_rsync.fileno())
    thread.join(HANDSHAKE_TIMEOUT)


# -- on both -----------------------------------------------------------------------------------------------


def relay(first: socket.socket, second: socket.socket) -> int:
    """
    Pass bytes both ways until either socket ends, and close both. Return the number of bytes from `first`.

    One thread serves both directions, because two threads must not use a TLS connection at once.
    """
    forward = _Direction(first, second)
    backward = _Direction(second, first)
    directions = (forward, backward)
    with first, second:
        first.setblocking(False)
        second.setblocking(False)
        while not forward.has_ended and not backward.has_ended:
            progress = [direction.advance() for direction in directions]
            if any(progress):
                continue
            to_read = [direction.source for direction in directions if not direction.unsent]
            to_write = [direction.sink for direction in directions if direction.unsent]
            if not any(select.select(to_read, to_write, [], SILENCE_TIMEOUT)):
                break
    return forward.total


@dataclass
class _Direction:
    source: socket.socket
    sink: socket.socket
    unsent: bytes = b""
    total: int = 0
    has_ended: bool = False

    def advance(self) -> bool:
        """Read or write once; return False if that would block."""
        try:
            if self.unsent:
                self.unsent = self.unsent[self.sink.send(self.unsent) :]
            else:
                self.unsent = self.source.recv(CHUNK)
                self.total += len(self.unsent)
                self.has_ended = not self.unsent
        except _WOULD_BLOCK:
            return False
        except OSError:  # rsync notices the missing bytes
            self.has_ended = True
        return True
