"""The unit rpiomega-replication on each manager: a thread for each loop of each app, and the server of the API."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import logging
import os
import signal
import socketserver
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict
from typing import IO, Any

from omega.apps.records import record_store
from omega.apps.run import lease, replicas, requirements, runtime
from omega.apps.run.replicas import UPGRADE_HINT, PoolState, ReplicaState, ReplicationError
from omega.replication import host, memory, pool, records, space
from omega.replication.protocol import Timing
from omega.replication.replica import Replica
from omega.system import files, formats, layout, process, sd_notify, systemctl
from omega.system.errors import Failure

MOUNT_POOL = "/usr/local/lib/rpiomega/pool.sh"
TIMING_VARIABLE = "RPIOMEGA_REPLICATION_TIMING"  # fields of `Timing` as JSON
MAX_REQUEST = 1 << 24  # bytes
WATCHDOG_INTERVAL = 2  # seconds; see WatchdogSec in the unit
REQUIREMENTS_INTERVAL = 60  # seconds
LOG_INTERVAL = 3600  # seconds between two lines about the same error
# These need no pool: a manager without one is still a witness.
LEASE_OPERATIONS = ("ping", "describe", "read_token")
REPORTS = ("expect", "confirm_final", "confirm_complete")
# Another manager calls these, so their errors name the node, and arguments of a newer release are ignored.
PEER_OPERATIONS = (*LEASE_OPERATIONS, *REPORTS, "offer", "readiness", "receive", "prepare", "snapshots")
# After any other operation the status is written at once, because the caller may read it next.
QUERIES = (*LEASE_OPERATIONS, "readiness", "offer", "snapshots")
log = logging.getLogger(__name__)


class Daemon:
    """All replicated apps of this manager."""

    def __init__(self, node: str, timing: Timing) -> None:
        self.node = node
        self.timing = timing
        self._ballast = space.Ballast()
        self._replicas: dict[str, Replica] = {}
        self._lock = threading.Lock()

    def replica(self, name: str) -> Replica:
        """Return an app's Replica; the first call starts its loops."""
        with self._lock:
            if name not in self._replicas:
                replica = Replica(name, self.node, self.timing)
                self._replicas[name] = replica
                _repeat(name, replica.decide, replica.decision_interval)
                _repeat(name, replica.member.ping, self.timing.tick)
                _repeat(name, replica.follow, self.timing.tick, replica.member.changed)
                _repeat(name, replica.resign_if_unable, self.timing.tick)
                _repeat(name, replica.override.supervise, self.timing.tick)
                _repeat(name, replica.maintain, self.timing.tick / 5)
                _repeat(name, replica.reporter.send, self.timing.tick / 5)
            return self._replicas[name]

    def start(self) -> None:
        """Start the loops, also for the apps that may have lost their record; see `Volume.follow`."""
        # The running apps come first, because the rest may wait for a busy card.
        running = self._readable(lease.apps())
        for replica in running:
            _attempt(replica.primary.end_handover)
        _attempt(self._report)
        _attempt(self._discover_local)
        _repeat("pool", self._report, self.timing.tick)
        _repeat("space", self._manage_space, self.timing.tick / 2)
        _repeat("records", self._discover, self.timing.tick)

    def shut_down(self) -> None:
        """If the node is shutting down, let each primary send its last writes. A mere restart changes nothing."""
        if systemctl.is_shutting_down():
            threads = [threading.Thread(target=_attempt, args=[each.primary.shut_down]) for each in self._all()]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    def execute(self, sender: str, operation: str, app: str, arguments: dict[str, Any], reader: IO[bytes]) -> Any:
        """Run the request of a manager, and return its result."""
        if not record_store.NAME.fullmatch(app):
            raise ReplicationError("refused", "invalid name of an app")
        replica = self.replica(app)
        operations: dict[str, Callable[..., Any]] = {
            "enable": replica.volume.enable,
            "disable": replica.volume.disable,
            "flush": replica.primary.flush,
            "copy": replica.primary.copy,
            "move": replica.primary.move,
            "snapshots": replica.standby.snapshots,
            "readiness": replica.standby.readiness,
            "prepare": replica.standby.prepare,
            "offer": functools.partial(replica.standby.offer, sender),
            "receive": functools.partial(replica.standby.receive, sender, _blocks(reader)),
            "ping": functools.partial(replica.member.answer, sender),
            "read_token": replica.member.read_token,
            "expect": replica.reporter.expect,
            "confirm_final": replica.reporter.confirm_final,
            "confirm_complete": replica.reporter.confirm_complete,
            "take_over": replica.take_over,
            "await_primary": replica.await_primary,
            "delete": replica.delete,
            "describe": replica.member.describe,
            "override": replica.override.begin,
            "restore_kept": replica.kept.restore,
            "delete_kept": replica.kept.delete,
        }
        if operation not in operations:
            raise ReplicationError("refused", f"{self.node} does not know the operation {operation}", UPGRADE_HINT)
        parameters = inspect.signature(operations[operation]).parameters
        known = {name: value for name, value in arguments.items() if name in parameters}
        if known != arguments and operation not in PEER_OPERATIONS:
            raise ReplicationError("refused", f"{self.node} does not know all arguments of {operation}", UPGRADE_HINT)
        if operation not in LEASE_OPERATIONS and (problem := pool.problem()):
            raise ReplicationError("pool", problem, "rpiomega status")
        result = operations[operation](**known)
        if operation not in QUERIES:
            self._report()
        return result

    def _all(self) -> list[Replica]:
        with self._lock:
            return list(self._replicas.values())

    def _readable(self, names: list[str]) -> list[Replica]:
        """Call `replica` for each app. One that a later release has recorded is left alone: its requests say why."""
        found = []
        for name in names:
            with contextlib.suppress(formats.NewerFormat):
                found.append(self.replica(name))
        return found

    def _discover_local(self) -> None:
        self._readable(replicas.primaries() + memory.apps())
        self._readable([version.name for version in runtime.versions(skip_unreadable=True) if version.replicate])

    def _discover(self) -> None:
        for name, record in records.read_all().items():
            is_relevant = record.primary or os.path.isdir(f"{layout.POOL}/{name}")
            if is_relevant and record_store.NAME.fullmatch(name):
                self._readable([name])

    def _manage_space(self) -> None:
        if not pool.problem():
            self._ballast.adjust()
            space.reclaim()

    def _report(self) -> None:
        if not os.path.ismount(layout.POOL):  # its disk may appear late
            process.run([MOUNT_POOL], pool.TIMEOUT)
        apps = {replica.name: _state_of(replica) for replica in self._all()}
        state = PoolState(host.problem(), space.used() if os.path.ismount(layout.POOL) else 0.0, apps)
        files.write(replicas.STATUS, json.dumps([lease.now(), asdict(state)]))


def _state_of(replica: Replica) -> ReplicaState:
    try:
        return replica.state()
    except Exception as error:  # noqa: BLE001 - one app must not hide the status of the others
        record = replica.member.record
        is_leased = replica.member.is_serving()
        problem = f"{replica.node} cannot read its state: {error}"
        return ReplicaState(record.epoch, record.primary, record.standby, leased=is_leased, problem=problem)


def _is_unexpected(error: Exception) -> bool:
    return not isinstance(error, (Failure, OSError))


def _attempt(action: Callable[[], object]) -> None:
    try:
        action()
    except Exception as error:
        log.error("%s", error, exc_info=_is_unexpected(error))


def _repeat(
    subject: str,
    action: Callable[[], object],
    interval: float | Callable[[], float],
    wake: threading.Event | None = None,
) -> None:
    """Call `action` in a new thread every `interval` seconds, or when `wake` is set. No error ends the loop."""

    def loop(event: threading.Event) -> None:
        last_error = ""
        logged_at = 0.0
        while True:
            started = time.monotonic()
            try:
                action()
            except Exception as error:
                if str(error) != last_error or started - logged_at > LOG_INTERVAL:
                    log.warning("%s: %s", subject, error, exc_info=_is_unexpected(error))
                    last_error = str(error)
                    logged_at = started
            seconds = interval() if callable(interval) else interval
            event.wait(started + seconds - time.monotonic())
            event.clear()

    threading.Thread(target=loop, args=[wake or threading.Event()], daemon=True).start()


def _blocks(reader: IO[bytes]) -> Iterator[bytes]:
    """Yield the stream of `omega.apps.run.replicas.call`. btrfs would take one that ends early for complete."""
    while len(header := reader.read(4)) == 4:
        if not (length := int.from_bytes(header, "big")):
            return
        yield reader.read(min(length, pool.BLOCK))
    raise ReplicationError("unreachable", "the stream has ended early")


class _Server(socketserver.ThreadingTCPServer):
    """Serves only managers, because `btrfs receive` trusts its input."""

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 64
    daemon: Daemon

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return client_address[0] in replicas.settings()["managers"].values()

    def finish_request(self, request: Any, client_address: Any) -> None:
        replicas.keep_alive(request)
        request.settimeout(replicas.CONNECT_TIMEOUT)
        try:
            channel = replicas.tls_context(ssl.PROTOCOL_TLS_SERVER).wrap_socket(request, server_side=True)
            with channel, channel.makefile("rb") as reader:
                sender = dict(pair for (pair,) in channel.getpeercert()["subject"])["commonName"]  # type: ignore
                if replicas.settings()["managers"].get(sender) == client_address[0]:
                    line = reader.readline(MAX_REQUEST)
                    channel.settimeout(None)
                    channel.sendall(json.dumps(self._respond(sender, line, reader)).encode() + b"\n")
                    while reader.read(pool.BLOCK):  # closing with an unread stream would reset the connection
                        pass
        except (OSError, ValueError) as error:
            log.debug("%s: %s", client_address[0], error)

    def _respond(self, sender: str, line: bytes, reader: IO[bytes]) -> dict[str, Any]:
        operation, app, arguments = json.loads(line)
        try:
            return {"result": self.daemon.execute(sender, operation, app, arguments, reader)}
        except Exception as error:
            if _is_unexpected(error):
                log.exception("%s: %s", app, operation)
            message = getattr(error, "message", "") or str(error)
            if operation in PEER_OPERATIONS:
                message = f"{self.daemon.node}: {message}"
            return {"error": [getattr(error, "kind", ""), message, getattr(error, "hint", "")]}


def _crash(arguments: Any) -> None:
    """End the process, which systemd restarts: without one of its threads it would only seem to work."""
    sys.excepthook(arguments.exc_type, arguments.exc_value, arguments.exc_traceback)
    os._exit(1)


def main() -> None:
    """Run until SIGTERM."""
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    threading.excepthook = _crash
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    server = _Server(("", replicas.PORT), socketserver.BaseRequestHandler)
    server.daemon = Daemon(replicas.settings()["node"], Timing(**json.loads(os.environ.get(TIMING_VARIABLE, "{}"))))
    _repeat("requirements", host.register_requirements, REQUIREMENTS_INTERVAL)
    threading.Thread(target=server.daemon.start, daemon=True).start()
    threading.Thread(target=server.serve_forever, args=[3600], daemon=True).start()
    while not stop.is_set():
        sd_notify.ready()
        stop.wait(WATCHDOG_INTERVAL)
    server.daemon.shut_down()
    requirements.register(requirements.REPLICATION, [])  # the owner may now unmount the pool's disk


if __name__ == "__main__":
    main()
