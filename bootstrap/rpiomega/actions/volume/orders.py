"""The connection to the manager that stops and starts the services of volumes for this process."""

from __future__ import annotations

import contextlib
import json
import queue
import threading
import time
from typing import Any

from rpiomega.actions.volume.process import AGAIN, Process
from rpiomega.errors import NodeError
from rpiomega.remote.ssh import Remote, shell

ALIVE = 5.0  # seconds between two messages to the manager, which gives up after 30 without one
ENDING = 300.0  # seconds until services have stopped, or started: above the manager's own timeouts
BACK = 60.0  # seconds until a manager has started the services again after an interruption


class Orders(Process):
    """`swarm.volume_orders` on a manager; `arguments` are those of that function."""

    def __init__(self, remote: Remote, node: str, **arguments: object) -> None:
        words = [f"{key}={json.dumps(value)}" for key, value in arguments.items()]
        command = shell("salt-call", "--out=json", "--log-level=error", "swarm.volume_orders", *words)
        super().__init__(remote, node, remote.start(remote.as_root(command)))
        self._events: queue.Queue[dict[str, Any]] = queue.Queue()
        self._lock, self._over = threading.Lock(), threading.Event()
        threading.Thread(target=self._listen, daemon=True).start()
        threading.Thread(target=self._live, daemon=True).start()

    def _listen(self) -> None:
        for line in self.output:
            with contextlib.suppress(ValueError, TypeError, KeyError):
                event = json.loads(line)
                self._events.put({**event, "event": event["event"]})
        self._events.put({"event": "over"})

    def _live(self) -> None:
        while not self._over.wait(ALIVE):
            self._say("alive")

    def _say(self, word: str) -> None:
        with self._lock, contextlib.suppress(OSError, ValueError):
            self.input.write(f"{word}\n".encode())
            self.input.flush()

    def give(self, order: str, answer: str, timeout: float = ENDING) -> dict[str, Any]:
        """Send an order; return the event of the kind `answer`. Raise NodeError as `wait`."""
        self._say(order)
        return self.wait(answer, timeout)

    def wait(self, answer: str, timeout: float = ENDING) -> dict[str, Any]:
        """Return the next event of the kind `answer`. Raise NodeError with what the manager says instead."""
        end = time.monotonic() + timeout
        while True:
            try:
                event = self._events.get(timeout=max(0.0, end - time.monotonic()))
            except queue.Empty:
                raise NodeError(f"no answer within {timeout:.0f} s", AGAIN, subject=self.node) from None
            if event["event"] == answer:
                return event
            if event["event"] == "failed":
                raise NodeError(event["cause"], AGAIN, subject=self.node)
            if event["event"] == "over":
                hint = f"{AGAIN}; if services were stopped, the managers start them within 5 minutes"
                raise NodeError(f"the manager's part ended: {self.last_line()}", hint, subject=self.node)

    def check(self) -> None:
        """Raise NodeError with the reason if the manager has started the services again without an order."""
        if not self._events.empty():
            self.wait("")

    def close(self) -> bool:
        """End the process on the manager, which first starts stopped services where they were.

        Return whether it is known to have ended.
        """
        self._over.set()
        with self._lock:
            self.end(BACK)
        return self.process.returncode not in (None, 255)  # 255: the connection was lost
