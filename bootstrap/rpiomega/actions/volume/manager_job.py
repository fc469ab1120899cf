"""Runs `swarm.volume_move` on a manager during the copy. `omega.services.volume.move` describes the stages."""

from __future__ import annotations

import contextlib
import queue
import threading
from typing import Any

from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.call import RETRY_HINT, Signal
from rpiomega.remote.node import Event, Node
from rpiomega.remote.ssh import Remote

HEARTBEAT_INTERVAL = 15.0  # seconds; the manager rolls back after 90 without a heartbeat
ROLLBACK_TIMEOUT = 60.0  # seconds to wait for the manager's rollback after an interruption


class ManagerJob:
    """
    The call of `swarm.volume_move`, which starts at once and runs until `close`.

    :param name: the manager's name
    :param remote: a connection to the manager that nothing else uses
    :param arguments: the function's arguments
    """

    def __init__(self, name: str, remote: Remote, arguments: dict[str, Any]) -> None:
        self._name = name
        self._remote = remote
        self._job_id = self._stage = ""
        self._events: queue.Queue[Event | NodeError | Stopped] = queue.Queue()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._call, args=(arguments,), daemon=True)
        self._thread.start()
        threading.Thread(target=self._send_heartbeats, daemon=True).start()

    @property
    def services_stopped(self) -> bool:
        """Whether the services were stopped at the manager's last report."""
        return self._stage in ("stopping", "stopped", "rolling_back")

    def signal(self, name: str) -> None:
        """Send ``stop``, ``start`` or ``heartbeat``."""
        Node(self._remote).step(Signal(self._job_id, name))

    def wait_for(self, stage: str) -> Event:
        """Return the event that reports a stage. Raise NodeError or Stopped if the job ends first."""
        while True:
            event = self._events.get()
            if isinstance(event, Exception):
                raise event
            if event["what"] == stage:
                return event

    def raise_if_aborted(self) -> None:
        """Raise the job's error if the job is rolling back or has ended."""
        if self._ended.is_set() or self._stage in ("rolling_back", "rolled_back"):
            self.wait_for("")

    def close(self) -> None:
        """Disconnect, which makes the manager restart stopped services on the source node, and wait for that."""
        self._ended.set()
        self._remote.hang_up()
        self._thread.join(ROLLBACK_TIMEOUT)

    def _call(self, arguments: dict[str, Any]) -> None:
        error: NodeError | Stopped = NodeError("the manager has lost contact with the workstation")
        try:
            Node(self._remote, self._on_event).call("swarm.volume_move", arguments)
        except (NodeError, Stopped) as raised:
            error = raised
        finally:
            if isinstance(error, NodeError):
                error.subject = self._name
                error.hint = error.hint or RETRY_HINT
            self._ended.set()
            self._events.put(error)

    def _on_event(self, event: Event) -> None:
        if event["event"] == "progress":
            self._job_id = event["job"]
            self._stage = event["what"]
            self._events.put(event)

    def _send_heartbeats(self) -> None:
        while not self._ended.wait(HEARTBEAT_INTERVAL):
            if self._job_id:
                with contextlib.suppress(NodeError, Stopped):  # the manager tolerates a few missed heartbeats
                    self.signal("heartbeat")
