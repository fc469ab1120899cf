"""Runs one end of a copy (`omega.apps.node.transfer.rsync`) on the standard input and output of an SSH connection."""

from __future__ import annotations

import os
import sys
from typing import Any

from omega.apps.node.transfer import rsync
from omega.core import schema
from omega.core.errors import Failure

STARTED = b"rsync\n"  # the last line before rsync's protocol


def main(job: dict[str, Any]) -> int:
    """Return 0, or 1 after printing the cause to standard error.

    :param job: ``pipe`` (the role) and ``pass`` (a `CopyPass`)
    """
    copy = schema.decode(rsync.CopyPass, job["pass"], "pass")
    os.write(sys.stdout.fileno(), STARTED)
    try:
        rsync.run(job["pipe"], copy, os.dup(sys.stdin.fileno()), os.dup(sys.stdout.fileno()))
    except (Failure, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0
