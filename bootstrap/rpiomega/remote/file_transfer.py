"""Streams an app's files from and to its node (`rpiomega.node.file_pipe`). Raises NodeError for the node's failures."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import IO, Any, cast

from omega.apps.node.file_access import AppFile, WriteOptions
from omega.core import file_stream
from omega.core.file_stream import CopyError, CopySummary
from rpiomega.errors import Refused, about_node
from rpiomega.node.file_pipe import STARTED, FileFailure, FileJob
from rpiomega.remote import agent, boundary
from rpiomega.remote.ssh import Remote

SILENCE_TIMEOUT = 900.0  # seconds; a slow card takes minutes to flush a large file
MAX_SUMMARY = 1 << 20  # bytes


@contextlib.contextmanager
def download(remote: Remote, file: AppFile) -> Iterator[IO[bytes]]:
    """Yield the untrusted stream of a file or directory; see `omega.core.file_stream`."""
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
        return cast(CopySummary, _decode(CopySummary, transfer.from_node.read(MAX_SUMMARY)))


@contextlib.contextmanager
def _started(remote: Remote, job: FileJob) -> Iterator[_Transfer]:
    with about_node(remote.name), contextlib.closing(_Transfer(remote, job)) as transfer:
        if transfer.from_node.readline(len(STARTED)) != STARTED:
            raise boundary.invalid("the copy did not start")
        yield transfer


class _Transfer:
    """The process of a job. If it fails, reading `from_node` raises its error in place of the end of the file."""

    def __init__(self, remote: Remote, job: FileJob) -> None:
        self._remote = remote
        self._process = agent.pipe(remote, {"files": asdict(job)})
        self._output = boundary.Output(self._process, remote.at, SILENCE_TIMEOUT, sys.maxsize)
        self.to_node = cast(IO[bytes], self._process.stdin)
        self.from_node = file_stream.as_file(self._chunks())

    def close(self) -> None:
        with contextlib.suppress(BrokenPipeError):
            self.to_node.close()
        self._output.abort()
        self._remote.ended(self._process)

    def _chunks(self) -> Iterator[bytes]:
        for chunk in self._output.chunks():
            yield chunk
            self._output.reset_timeout()
        if self._process.returncode == 0:
            return
        stderr = self._output.stderr
        reports = [line for line in stderr.splitlines() if line.startswith(b"{")]  # sudo may add warnings
        if not reports:
            raise agent.launch_error(self._process.returncode, stderr.decode(errors="replace"), self._remote)
        failure = _decode(FileFailure, reports[-1])
        raise Refused(failure.kind, failure.message, failure.hint)


def _decode(kind: type, data: bytes) -> Any:
    try:
        value = json.loads(data)
    except (ValueError, RecursionError):
        raise boundary.invalid("the result of the copy is not JSON") from None
    return boundary.decode(kind, value, "the result of the copy")
