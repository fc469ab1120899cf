"""Connects rsync on the source node to rsync on the target node (`omega.apps.migrate.pipe`)."""

from __future__ import annotations

import contextlib
import io
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import asdict
from typing import cast

from omega.agent.salt_call import RETRY_HINT
from omega.apps.migrate.pipe import STARTED
from omega.apps.migrate.rsync import CopyPass
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import agent, titles
from rpiomega.remote.ssh import Remote, classify

SSH_FAILED = 255  # ssh's exit code for its own errors
CHUNK = 1 << 16  # bytes
MAX_ERROR = 1000  # bytes of a node's standard error that are reported
EXIT_TIMEOUT = 60.0  # seconds for the sender to exit after the receiver


class Peer:
    """The process on `node` that runs one end (`role`: ``send`` or ``receive``) of a pass."""

    def __init__(self, remote: Remote, node: str, role: str, copy: CopyPass) -> None:
        self.sent = 0  # bytes
        self._size = copy.size
        self._started = time.monotonic()
        self._remote = remote
        self._node = node
        self._errors = b""
        self._process = agent.pipe(remote, {"pipe": {"role": role, "pass": asdict(copy)}})
        self.input = cast(io.BufferedWriter, self._process.stdin)
        self._stdout = cast(io.BufferedReader, self._process.stdout)
        self._error_reader = threading.Thread(target=self._read_errors, daemon=True)
        self._error_reader.start()

    def wait_until_started(self) -> None:
        """Wait until rsync runs. Raise NodeError or Stopped if it cannot start."""
        if self._stdout.readline(len(STARTED)) != STARTED:
            raise self.error(EXIT_TIMEOUT) or NodeError("rsync did not start", RETRY_HINT, subject=self._node)

    def chunks(self, size: int = CHUNK) -> Iterator[bytes]:
        """Yield this process's output as it arrives, in chunks of at most `size` bytes."""
        with self._stdout:
            while data := self._stdout.read1(size):
                self.sent += len(data)
                yield data

    def amounts(self) -> str:
        """Return the bytes that this process has sent, their rate, and the time left."""
        rate = self.sent / (time.monotonic() - self._started)
        return titles.amounts({"bytes_done": self.sent, "bytes_total": self._size, "rate": rate})

    def forward(self, other: Peer) -> None:
        """Copy this process's output to the input of `other`, and close that input when either has exited."""
        with contextlib.suppress(OSError, ValueError), other.input:
            for data in self.chunks():
                other.input.write(data)
                other.input.flush()
        self._stdout.close()

    def error(self, timeout: float | None) -> NodeError | None:
        """Wait up to `timeout` seconds for the process to exit; return why it has failed, or None. Raise Stopped."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(timeout)
        if self._remote.pool.stop.is_set():
            raise Stopped
        if self._process.returncode == 0:
            return None
        self._error_reader.join(5)
        text = self._errors.decode(errors="replace")
        if self._process.returncode == SSH_FAILED:
            error = classify(text, self._remote.at, self._remote.pool.settings)
            return NodeError(error.message, error.hint, subject=self._node)
        cause = "; ".join(text.splitlines()) or "no output"
        return NodeError(f"the copy failed: {cause}", RETRY_HINT, subject=self._node)

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.wait()
        self._remote.ended(self._process)

    def _read_errors(self) -> None:
        while data := cast(io.BufferedReader, self._process.stderr).read1(CHUNK):
            self._errors = (self._errors + data)[:MAX_ERROR]  # rsync prints the cause first


def relay(sender: Peer, receiver: Peer) -> None:
    """Run a pass to its end. Raise NodeError if it fails on either node, and Stopped after Ctrl-C."""
    for peer in (sender, receiver):
        peer.wait_until_started()
    threading.Thread(target=sender.forward, args=(receiver,), daemon=True).start()
    receiver.forward(sender)
    errors = [error for error in (receiver.error(None), sender.error(EXIT_TIMEOUT)) if error]
    if len(errors) > 1:  # one end has lost the connection to the other, and either may be the cause
        raise NodeError("; ".join(f"{error.subject}: {error.message}" for error in errors), RETRY_HINT)
    if errors:
        raise errors[0]
