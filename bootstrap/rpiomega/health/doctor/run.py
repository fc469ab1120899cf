"""Examines all nodes in parallel: each opens its ports, gathers its facts, and probes the ports of the others."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from rpiomega.errors import NodeError, Stopped
from rpiomega.health.doctor import ports
from rpiomega.health.doctor.evaluate import evaluate
from rpiomega.health.doctor.ports import PortResults
from rpiomega.health.finding import Finding, ordered
from rpiomega.node import api, schema
from rpiomega.node.step import Step
from rpiomega.node.steps.doctor import Connect, Examine, Hold, HoldResult, Listen, ListenResult, Target
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool, Remote
from rpiomega.site import Site

LISTEN_TIMEOUT = 30.0
# Seconds to wait for the other nodes before and after the port tests; slower nodes are skipped.
PEER_TIMEOUT = 8.0
EXAMINE_TIMEOUT = api.ELECTION_TIMEOUT + 5  # seconds; Docker is the slowest to respond


@dataclass
class Doctor:
    """One examination. `run` fills `facts` (by node) and `ports`."""

    site: Site
    pool: Pool
    wait: float = 0.0
    facts: dict[str, dict[str, Any]] = field(default_factory=dict)
    ports: PortResults = field(default_factory=PortResults)

    def run(self, bulk: Bulk) -> bool:
        """Examine the nodes of `bulk`; return False if interrupted."""
        self._changed = threading.Condition()
        self._expected, self._finished = set(bulk.rows), set[str]()
        self._probed: set[str] = set()
        return bulk.run(self._worker, self._stop)

    def findings(self, bulk: Bulk) -> list[Finding]:
        """Return all findings, the most severe first, including one for each node that could not be examined."""
        unreachable = [
            Finding(name, "unreachable", "error", error.message, error.hint) for name, error in bulk.errors.items()
        ]
        return ordered([*evaluate(self.site, self.facts), *ports.evaluate(self.ports), *unreachable])

    def _stop(self) -> None:
        self.pool.cancel()
        with self._changed:
            self._changed.notify_all()

    def _worker(self, row: Row) -> None:
        try:
            self._examine(row)
        finally:
            with self._changed:
                self._finished.add(row.name)
                self._changed.notify_all()

    def _examine(self, row: Row) -> None:
        row.start("ssh")
        remote = reach.board(self.pool, self.site, self.site.nodes[row.name], row.log, any_mark=True)
        remote.connect(self.wait)
        job = _BoardJob(remote, row, self._steps(row.name), self._on_event)
        job.start()
        try:
            self._require(
                lambda: row.name in self.ports.listeners or job.ended, LISTEN_TIMEOUT, row, "the test ports to open"
            )
            if row.name in self.ports.listeners:
                self._probe_ports(remote, row)
            self._require(lambda: row.name in self.facts or job.ended, EXAMINE_TIMEOUT, row, "the node's facts")
        finally:
            job.release()
        if job.error:
            raise job.error

    def _steps(self, node: str) -> list[Step[Any]]:
        return [
            Listen([[*port] for port in ports.inbound_ports(self.site, node)]),
            Examine(self.site.sources.apt_proxy),
            Hold(),
        ]

    def _on_event(self, row: Row, event: dict[str, Any]) -> None:
        if event["event"] == "done":
            with self._changed:
                if event["step"] == "examine":
                    facts = event["data"]
                    facts["clock"]["offset"] = round(facts["now"] - time.time(), 2)
                    self.facts[row.name] = facts
                elif event["step"] == "listen":
                    self.ports.listeners[row.name] = schema.decode(ListenResult, event["data"], event["step"])
                elif event["step"] == "hold":
                    self.ports.captures[row.name] = schema.decode(HoldResult, event["data"], event["step"])
                self._changed.notify_all()
        row.event(event)

    def _probe_ports(self, remote: Remote, row: Row) -> None:
        """Wait for the other nodes' listeners, probe them, and wait until the other nodes have probed this node."""
        everyone = self._expected
        self._wait_for(lambda: everyone <= set(self.ports.listeners) | self._finished, PEER_TIMEOUT)
        row.start("ports")
        probes = Node(remote, row.event).step(Connect(self._targets(row.name)), dry_run=True)
        with self._changed:
            self.ports.probes[row.name] = probes
            self._probed.add(row.name)
            self._changed.notify_all()
        self._wait_for(lambda: set(self.ports.listeners) <= self._probed | self._finished, PEER_TIMEOUT)

    def _targets(self, source: str) -> list[Target]:
        targets = []
        for connection in ports.required_connections(self.site):
            listener = self.ports.listeners.get(connection.target)
            key = [connection.protocol, connection.port]
            if connection.source != source or listener is None or key in [item[:2] for item in listener.problems]:
                continue
            busy = key in [item[:2] for item in listener.busy]
            address = self._address(connection.target, listener)
            targets.append(Target(connection.target, address, connection.protocol, connection.port, busy))
        return targets

    def _address(self, node: str, listener: ListenResult) -> str:
        """Return the address to probe: the site file's if the node has it, otherwise the node's first address."""
        configured, assigned = self.site.nodes[node].address, [item["address"] for item in listener.addresses]
        return configured if configured in assigned or not assigned else assigned[0]

    def _require(self, condition: Callable[[], bool], timeout: float, row: Row, description: str) -> None:
        if not self._wait_for(condition, timeout):
            raise NodeError(f"timed out after {timeout:.0f} s waiting for {description}", f"see the log {row.log_file}")

    def _wait_for(self, condition: Callable[[], bool], timeout: float) -> bool:
        with self._changed:
            reached = self._changed.wait_for(lambda: condition() or self.pool.stop.is_set(), timeout)
        if self.pool.stop.is_set():
            raise Stopped
        return reached


class _BoardJob:
    """Opens a board's ports and gathers its facts in a background thread, while `Doctor` probes the other boards."""

    def __init__(
        self, remote: Remote, row: Row, steps: list[Step[Any]], on_event: Callable[[Row, dict[str, Any]], None]
    ):
        self.error: BaseException | None = None
        self.ended = False
        self._remote, self._row, self._steps, self._on_event = remote, row, steps, on_event
        self._released = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        """Start the job."""
        self._thread.start()

    def _run(self) -> None:
        try:
            Node(self._remote, lambda event: self._on_event(self._row, event)).steps(self._steps, dry_run=True)
        except BaseException as error:  # noqa: BLE001 - re-raised in the node's worker thread
            # `release` ends the job early, which the job reports as a cancellation.
            if not self._released:
                self.error = error
        finally:
            self.ended = True
            self._on_event(self._row, {"event": "ended"})

    def release(self) -> None:
        """End the job: it closes its ports and reports the packets that arrived."""
        self._released = True
        self._remote.hang_up()
        self._thread.join(timeout=10)
