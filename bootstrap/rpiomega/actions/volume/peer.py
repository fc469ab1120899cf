"""One end of the copy: the process on a board that reads or writes a volume (`rpiomega.node.volume.pipe`)."""

from __future__ import annotations

import contextlib
import json
import subprocess
import threading
from collections import deque
from typing import IO, Any, cast

from omega.core.process import last_line
from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.call import RETRY_HINT
from rpiomega.node.volume import wire
from rpiomega.remote import agent
from rpiomega.remote.ssh import Remote, classify

SSH_FAILED = 255  # ssh's exit code for its own errors


class Peer:
    """Exchanges the messages of `rpiomega.node.volume.wire` with `node`. `job` is the argument of `pipe.main`."""

    def __init__(self, remote: Remote, node: str, **job: object) -> None:
        self._remote, self._node = remote, node
        self._process = agent.pipe(remote, job)
        self._stdin, self._stdout = cast("IO[bytes]", self._process.stdin), cast("IO[bytes]", self._process.stdout)
        self._stderr: deque[bytes] = deque(maxlen=20)
        threading.Thread(target=self._stderr.extend, args=(self._process.stderr,), daemon=True).start()
        hello = json.dumps(wire.HELLO).encode() + b"\n"
        while (line := self._stdout.readline()) != hello:
            if not line:
                raise self._exit_error()

    def read(self) -> tuple[dict[str, Any], bytes]:
        """Return the header and the data of the next message. Raise NodeError if the process has failed."""
        try:
            header, data = wire.read(self._stdout)
        except (EOFError, ValueError, OSError):
            raise self._exit_error() from None
        if "failed" in header:
            raise NodeError(header["failed"], header["hint"], subject=self._node)
        return header, data

    def write(self, header: dict[str, Any], data: bytes = b"", flush: bool = True) -> None:
        """Send a message. Raise NodeError if the process has failed."""
        try:
            wire.write(self._stdin, header, data)
            if flush:
                self._stdin.flush()
        except OSError:
            while True:  # the process has exited, and `read` raises the reason
                self.read()

    def close(self) -> None:
        """End the process."""
        with contextlib.suppress(OSError):
            self._stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(2)
        self._remote.ended(self._process)
        self._process.kill()

    def _exit_error(self) -> NodeError:
        if self._remote.pool.stop.is_set():
            raise Stopped
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(5)
        stderr = b"".join(self._stderr).decode(errors="replace")
        if self._process.returncode == SSH_FAILED:
            return classify(stderr, self._remote.at, self._remote.pool.settings)
        return NodeError(f"the copy process exited: {last_line(stderr)}", RETRY_HINT, subject=self._node)
