"""Runs one end of a copy (`omega.apps.migrate.rsync`) on the standard input and output of an SSH connection."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from typing import Any

from omega.apps.migrate import rsync
from omega.system import schema
from omega.system.errors import Failure

STARTED = b"rsync\n"  # the last line before rsync's protocol
SEND_IMAGE = "send-image"  # a role: send the build context of the image that `CopyPass.path` names


def main(job: dict[str, Any]) -> int:
    """Return 0, or 1 after printing the cause to standard error.

    :param job: ``role`` and ``pass`` (a `CopyPass`)
    """
    copy = schema.decode(rsync.CopyPass, job["pass"], "pass")
    os.write(sys.stdout.fileno(), STARTED)
    try:
        _run(job["role"], copy, os.dup(sys.stdin.fileno()), os.dup(sys.stdout.fileno()))
    except (Failure, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def _run(role: str, copy: rsync.CopyPass, source: int, sink: int) -> None:
    if role in (rsync.SEND, rsync.RECEIVE):
        rsync.run(role, copy, source, sink)
        return
    from omega.apps.images import flatten, imported  # imports are slow on a board

    if role == imported.SEND:
        imported.send(copy.path, sink)
    elif role == imported.RECEIVE:
        imported.receive(copy.staging, copy.size, source)
    else:
        with flatten.build_context(copy.path) as context:
            rsync.run(rsync.SEND, replace(copy, path=context), source, sink)
