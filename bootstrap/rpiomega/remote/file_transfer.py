"""Streams an app's files from and to its node (`file_pipe`). Raises NodeError for the node's failures."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import IO, Any, cast

from omega.apps.data import file_stream
from omega.apps.data.file_access import AppFile, WriteOptions
from omega.apps.data.file_pipe import STARTED, FileFailure, FileJob
from omega.apps.data.file_stream import CopyError, CopySummary
from omega.system.process import last_line
from rpiomega.errors import NodeError, Refused, about_node
from rpiomega.remote import agent, boundary
from rpiomega.remote.ssh import Remote

SILENCE_TIMEOUT = 900.0  # seconds; a slow card takes minutes to flush a large file
MAX_SUMMARY = 1 << 20  # bytes


@contextlib.contextmanager
def download(remote: Remote, file: AppFile) -> Iterator[IO[bytes]]:
    """Yield the untrusted stream of a file or directory; see `omega.apps.data.file_stream`."""
    with _started(remote, FileJob(file)) as transfer:
        try:
            yield transfer.from_node
        except CopyError as error:
            if error.kind == "invalid_stream":
                raise boundary.invalid(error.message) from None
            raise


def upload(remote: Remote, file: AppFile, options: WriteOptions, chunks: Iterable[bytes]) -> CopySummary:
    """Send a stream, and return what the node has stored."""
    with _started(remote, FileJob(file, options)) as transfer:
        with contextlib.suppress(BrokenPipeError), transfer.to_node:  # the node's answer has the cause
            transfer.to_node.writelines(chunks)
        return cast(CopySummary, decode_answer(CopySummary, transfer.from_node.read(MAX_SUMMARY)))


@contextlib.contextmanager
def _started(remote: Remote, job: FileJob) -> Iterator[Transfer]:
    with about_node(remote.name):
        process = agent.pipe(remote, {"files": asdict(job)})
        with contextlib.closing(Transfer(process, remote)) as transfer:
            transfer.wait_until_started()
            yield transfer


class Transfer:
    """The process of a job. If it fails, reading `from_node` raises its error in place of the end of the file.

    :param remote: None for a process that sudo runs on the workstation
    :param timeout: seconds for which the process may be silent
    """

    def __init__(
        self, process: subprocess.Popen[bytes], remote: Remote | None, timeout: float = SILENCE_TIMEOUT
    ) -> None:
        self._remote = remote
        self._process = process
        self._output = boundary.Output(process, remote.at if remote else "sudo", timeout, sys.maxsize)
        self.to_node = cast(IO[bytes], self._process.stdin)
        self.from_node = file_stream.as_file(self._chunks())

    def wait_until_started(self) -> None:
        """Wait until the process has accepted its job."""
        if self.from_node.readline(len(STARTED)) != STARTED:
            raise boundary.invalid("the copy did not start")

    def other_errors(self) -> list[str]:
        """Return the lines of standard error that the programs of a failed process have printed."""
        return [line for line in self._output.stderr.decode(errors="replace").splitlines() if not line.startswith("{")]

    def close(self) -> None:
        """End the process."""
        with contextlib.suppress(BrokenPipeError):
            self.to_node.close()
        self._output.abort()
        if self._remote:
            self._remote.ended(self._process)

    def _chunks(self) -> Iterator[bytes]:
        for chunk in self._output.chunks():
            yield chunk
            self._output.reset_timeout()
        if self._process.returncode == 0:
            return
        stderr = self._output.stderr
        reports = [line for line in stderr.splitlines() if line.startswith(b"{")]  # sudo may add warnings
        if not reports and self._remote:
            raise agent.launch_error(self._process.returncode, stderr.decode(errors="replace"), self._remote)
        if not reports:
            hint = "run the command in a terminal, as a user who may use sudo; or name HOST:FOLDER"
            raise NodeError(f"cannot write as root: {last_line(stderr)}", hint)
        failure = decode_answer(FileFailure, reports[-1])
        raise Refused(failure.kind, failure.message, failure.hint)


def decode_answer(kind: type, data: bytes) -> Any:
    """Return the validated value of a process's JSON. Raise `boundary.invalid`."""
    try:
        value = json.loads(data)
    except (ValueError, RecursionError):
        raise boundary.invalid("the result of the copy is not JSON") from None
    return boundary.decode(kind, value, "the result of the copy")
