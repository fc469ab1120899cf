"""Relays an app's data from its node to the folder of an export (`rpiomega.node.export_pipe`). Raises NodeError."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import cast

from omega.core import file_mirror
from omega.core.file_stream import CopyError, CopySummary
from rpiomega.errors import about_node
from rpiomega.node.export_pipe import ReadRequest, WriteRequest
from rpiomega.remote import agent, boundary
from rpiomega.remote.file_transfer import MAX_SUMMARY, Transfer, decode_answer
from rpiomega.remote.ssh import Remote

CLEAN_UP_TIMEOUT = 60  # seconds for the writer to delete an incomplete export


class Reader:
    """The process on an app's node. Call `close`."""

    def __init__(self, remote: Remote, app: str) -> None:
        self._name = remote.name
        with about_node(self._name):
            self._transfer = Transfer(agent.pipe(remote, {"export": {"app": app}}), remote)
            self._transfer.wait_until_started()

    def read(self, request: ReadRequest) -> Iterator[bytes]:
        """Yield the validated stream of one file or tree."""
        with about_node(self._name):
            _send(self._transfer, request, ())
            try:
                yield from file_mirror.validated(self._transfer.from_node)
            except CopyError as error:
                raise boundary.invalid(error.message) from None

    def close(self) -> None:
        """End the process."""
        self._transfer.close()


class Writer:
    """The process that writes the folder: on `remote`, or else on the workstation. Call `close`."""

    def __init__(self, process: subprocess.Popen[bytes], remote: Remote | None = None) -> None:
        self._process = process
        self._name = remote.name if remote else ""
        self._transfer = Transfer(process, remote)
        with about_node(self._name):
            self._transfer.wait_until_started()

    @classmethod
    def on_host(cls, remote: Remote, folder: str) -> Writer:
        """Return the writer of a folder on an SSH host."""
        return cls(agent.pipe(remote, {"export": {"folder": folder}}), remote)

    def write(self, request: WriteRequest, stream: Iterable[bytes] = ()) -> CopySummary:
        """Send a request with its stream, and return what the folder has at that path."""
        _send(self._transfer, request, stream)
        with about_node(self._name):
            return cast(CopySummary, decode_answer(CopySummary, self._transfer.from_node.readline(MAX_SUMMARY)))

    def close(self) -> None:
        """End the process, which deletes an export that is not finished."""
        with contextlib.suppress(BrokenPipeError):
            self._transfer.to_node.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(CLEAN_UP_TIMEOUT)
        with contextlib.suppress(PermissionError):  # sudo cannot be killed, but ends by itself
            self._transfer.close()


def _send(transfer: Transfer, request: ReadRequest | WriteRequest, stream: Iterable[bytes]) -> None:
    with contextlib.suppress(BrokenPipeError):  # the answer has the cause
        transfer.to_node.write(json.dumps(asdict(request)).encode() + b"\n")
        transfer.to_node.writelines(stream)
        transfer.to_node.flush()
    transfer.reset_timeout()
