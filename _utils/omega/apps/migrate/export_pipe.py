"""
The end of `rpiomega export` that writes the folder, on the standard streams of a process.

Each request and each answer is a line of JSON. Between the two, rsync's protocol travels in frames, so that the app's
node cannot add a request. One process serves the whole export, because sudo must not ask again while the app is down.

As a program, this module writes a folder of the workstation.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from typing import IO, Any, Optional

from omega.apps.data import file_pipe
from omega.apps.migrate import directory, rsync
from omega.apps.migrate.export_folder import ExportFolder, ExportLayout, ExportNotes
from omega.apps.migrate.rsync import CopyPass
from omega.apps.migrate.tree import Changes, Checksum
from omega.system import schema

MAX_FRAME = (1 << 16) - 1  # bytes; two bytes before each frame have its length


@dataclass(frozen=True)
class WriteRequest:
    """
    Asks for one of three things. A copy has a name, which takes the place of `CopyPass.staging`.

    :param copy_pass: run the receiver of this pass on the frames that follow
    :param checksum_of: answer with the checksum of this copy, for these `changes`
    :param layout: finish the export
    """

    copy_pass: Optional[CopyPass] = None
    checksum_of: str = ""
    changes: Changes = field(default_factory=lambda: Changes(0, []))
    layout: Optional[ExportLayout] = None


@dataclass(frozen=True)
class WriteAnswer:
    """The result of a `WriteRequest`, if it has one."""

    checksum: Optional[Checksum] = None
    notes: Optional[ExportNotes] = None


def main(job: dict[str, Any]) -> int:
    """Write ``job["folder"]``; return as `file_pipe.main`."""
    return file_pipe.serve(functools.partial(_serve, ExportFolder(job["folder"])))


def write_frames(stream: IO[bytes], chunks: Iterable[bytes]) -> None:
    """Write chunks of at most MAX_FRAME bytes, and then the empty frame that ends them."""
    for chunk in chunks:
        stream.write(len(chunk).to_bytes(2, "big") + chunk)
        stream.flush()
    stream.write(bytes(2))
    stream.flush()


def read_frames(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield the chunks of `write_frames`."""
    while size := int.from_bytes(stream.read(2), "big"):
        yield stream.read(size)


def feed(sink: IO[bytes], chunks: Iterator[bytes]) -> None:
    """Write chunks to a pipe and close it. If its reader has ended, discard the rest."""
    with contextlib.suppress(BrokenPipeError), sink:
        for chunk in chunks:
            sink.write(chunk)
            sink.flush()
    for _ in chunks:
        pass


def _serve(folder: ExportFolder, output: IO[bytes]) -> None:
    with folder.opened():
        rsync.install_packages()
        output.write(file_pipe.STARTED)
        output.flush()
        for line in sys.stdin.buffer:
            request = schema.decode(WriteRequest, json.loads(line), "request")
            output.write(json.dumps(asdict(_answer(folder, request, output))).encode() + b"\n")
            output.flush()


def _answer(folder: ExportFolder, request: WriteRequest, output: IO[bytes]) -> WriteAnswer:
    if request.copy_pass:
        _receive(replace(request.copy_pass, staging=folder.directory_of(request.copy_pass.staging)), output)
        return WriteAnswer()
    if request.layout:
        return WriteAnswer(notes=folder.finish(request.layout))
    return WriteAnswer(directory.checksum_copy(folder.directory_of(request.checksum_of), request.changes))


def _receive(copy: CopyPass, output: IO[bytes]) -> None:
    source, to_rsync = os.pipe()
    from_rsync, sink = os.pipe()
    with ThreadPoolExecutor() as workers:
        workers.submit(feed, os.fdopen(to_rsync, "wb"), read_frames(sys.stdin.buffer))
        workers.submit(_forward, from_rsync, output)
        try:
            rsync.run(rsync.RECEIVE, copy, source, sink)
        finally:
            os.close(source)
            os.close(sink)


def _forward(descriptor: int, output: IO[bytes]) -> None:
    with open(descriptor, "rb", buffering=0) as pipe:
        write_frames(output, iter(functools.partial(pipe.read, MAX_FRAME), b""))


if __name__ == "__main__":
    sys.exit(main({"folder": sys.argv[1]}))
