"""One end of the copy: a process on a board that reads a volume, or writes one (`rpiomega.node.volume.pipe`)."""

from __future__ import annotations

import contextlib
import json
import subprocess
from typing import Any

from rpiomega.actions.volume.process import AGAIN, Process
from rpiomega.errors import NodeError, Stopped
from rpiomega.node.volume import wire
from rpiomega.remote import agent
from rpiomega.remote.ssh import Remote, classify


class Peer(Process):
    """Sends and receives the messages of `rpiomega.node.volume.wire`; `job`: the arguments of `pipe.main` there."""

    def __init__(self, remote: Remote, node: str, **job: object) -> None:
        super().__init__(remote, node, agent.pipe(remote, job))
        hello = json.dumps(wire.HELLO).encode() + b"\n"
        while (line := self.output.readline()) != hello:
            if not line:
                raise self._lost()

    def read(self) -> tuple[dict[str, Any], bytes]:
        """Return the next message. Raise NodeError with what failed there."""
        try:
            header, data = wire.read(self.output)
        except (EOFError, ValueError, OSError):
            raise self._lost() from None
        if "failed" in header:
            raise NodeError(header["failed"], header["hint"], subject=self.node)
        return header, data

    def write(self, header: dict[str, Any], data: bytes = b"", last: bool = True) -> None:
        """Send a message; `last`: the other end waits for it."""
        try:
            wire.write(self.input, header, data)
            if last:
                self.input.flush()
        except OSError:
            while True:  # it has ended: `read` raises the reason, if it sent one
                self.read()

    def _lost(self) -> NodeError:
        if self.remote.pool.stop.is_set():
            raise Stopped
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(5)
        if self.process.returncode == 255:
            return classify(b"".join(self.errors).decode(errors="replace"), self.remote.at, self.remote.pool.settings)
        return NodeError(f"the copying ended: {self.last_line()}", AGAIN, subject=self.node)

    def close(self) -> None:
        """End it."""
        self.end(2)
        self.process.kill()
