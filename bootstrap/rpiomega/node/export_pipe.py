"""
The two ends of `rpiomega export`, on the standard streams of a process. Each serves requests, one JSON line each.

As a program, this module is the end that writes a folder of the workstation.
"""

from __future__ import annotations

import functools
import json
import os
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from typing import IO, Any

from omega.apps.node.file_access import AppFile, MountAccess
from omega.apps.node.images import flatten
from omega.core import file_mirror, file_stream, schema
from rpiomega.node import file_pipe
from rpiomega.node.export_folder import STAGING, ExportFolder


@dataclass(frozen=True)
class ReadRequest:
    """
    Asks the app's node for the stream of a mount's `source`, or of the build context of an `image`.

    :param excluded: paths relative to the source
    :param is_live: the app runs, and another request for this source will follow
    """

    source: str = ""
    image: str = ""
    excluded: list[str] = field(default_factory=list)
    is_live: bool = False


@dataclass(frozen=True)
class WriteRequest:
    """Precedes the stream for a `path` in the folder. Without one: the arguments of `ExportFolder.finish`."""

    path: str = ""
    mounted: list[str] = field(default_factory=list)
    texts: list[list[str]] = field(default_factory=list)


def main(job: dict[str, Any]) -> int:
    """Read the data of ``job["app"]``, or write ``job["folder"]``; return as `file_pipe.main`."""
    if "app" in job:
        return file_pipe.serve(functools.partial(_read, job["app"]))
    return file_pipe.serve(functools.partial(_write, job["folder"]))


def _requests(kind: type) -> Iterator[Any]:
    for line in sys.stdin.buffer:
        yield schema.decode(kind, json.loads(line), "request")


def _read(app: str, output: IO[bytes]) -> None:
    sender = file_mirror.Sender()
    _confirm_start(output)
    for request in _requests(ReadRequest):
        if request.image:
            with flatten.build_context(request.image) as path, file_stream.open_entry(*os.path.split(path)) as entry:
                output.writelines(file_stream.pack(entry))
        else:
            output.writelines(_pack(sender, MountAccess(AppFile(app, request.source)), request))
        output.flush()


def _pack(sender: file_mirror.Sender, access: MountAccess, request: ReadRequest) -> Iterator[bytes]:
    excluded = {os.path.join(access.root, name) for name in request.excluded}

    def is_excluded(path: str) -> bool:
        return path in excluded or os.path.basename(path) == STAGING  # the folder may be in the app's own data

    if request.is_live:
        sender.begin_live_pass()
    with access.open() as entry:
        yield from sender.pack(entry, request.is_live, is_excluded)


def _write(path: str, output: IO[bytes]) -> None:
    folder = ExportFolder(path)
    with folder.opened():
        _confirm_start(output)
        for request in _requests(WriteRequest):
            summary = file_stream.CopySummary()
            if request.path:
                summary = folder.receive(request.path, sys.stdin.buffer)
            else:
                folder.finish(request.mounted, dict(request.texts))
            output.write(json.dumps(asdict(summary)).encode() + b"\n")
            output.flush()


def _confirm_start(output: IO[bytes]) -> None:
    output.write(file_pipe.STARTED)
    output.flush()


if __name__ == "__main__":
    sys.exit(main({"folder": sys.argv[1]}))
