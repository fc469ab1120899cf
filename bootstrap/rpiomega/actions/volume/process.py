"""A process on a board that this machine talks to while volumes move."""

from __future__ import annotations

import contextlib
import subprocess
import threading
from collections import deque
from typing import IO, cast

from rpiomega.remote.ssh import Remote

AGAIN = "run the same command again"


class Process:
    """`node` is where it runs; `errors` has the last lines of its standard error."""

    def __init__(self, remote: Remote, node: str, process: subprocess.Popen[bytes]) -> None:
        self.remote, self.node, self.process = remote, node, process
        self.input = cast("IO[bytes]", process.stdin)
        self.output = cast("IO[bytes]", process.stdout)
        self.errors: deque[bytes] = deque(maxlen=20)
        threading.Thread(target=self.errors.extend, args=(process.stderr,), daemon=True).start()

    def last_line(self) -> str:
        """Return the last line of its standard error."""
        lines = b"".join(self.errors).decode(errors="replace").strip().splitlines()
        return lines[-1] if lines else "it said nothing"

    def end(self, timeout: float) -> None:
        """Close its input, and wait until it has ended, `timeout` seconds at most."""
        with contextlib.suppress(OSError):
            self.input.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout)
        self.remote.ended(self.process)
