"""Reads or writes an app's files (`omega.apps.data.file_access`) on the standard streams of an SSH connection."""

from __future__ import annotations

import functools
import json
import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import IO, Any, Optional

from omega.apps.data import file_access
from omega.apps.data.file_access import AppFile, WriteOptions
from omega.system import schema
from omega.system.errors import Failure

STARTED = b"files\n"  # the job has been read, so the stream may follow


@dataclass(frozen=True)
class FileJob:
    """Send the stream of a file. With `write`: receive it, and answer with a `CopySummary`."""

    file: AppFile
    write: Optional[WriteOptions] = None


@dataclass(frozen=True)
class FileFailure:
    """The last line on standard error after a failure."""

    kind: schema.Name
    message: str
    hint: str


def main(job: dict[str, Any]) -> int:
    """Run a `FileJob`; return 0, or 1 after printing a `FileFailure`."""
    return serve(functools.partial(_run, schema.decode(FileJob, job, "job")))


def serve(work: Callable[[IO[bytes]], None]) -> int:
    """Call `work` with standard output; return 0, or 1 after printing a `FileFailure`."""
    output = sys.stdout.buffer
    sys.stdout = sys.stderr  # the status of a wait must not become part of the stream
    try:
        work(output)
    except Failure as error:
        failure = FileFailure(error.kind, error.message, error.hint)
    except OSError as error:
        cause = f"{error.filename or 'the copy failed'}: {error.strerror}"
        failure = FileFailure("failed", cause, "check the path and the disk")
    else:
        return 0
    print(json.dumps(asdict(failure)), file=sys.stderr)
    return 1


def _run(job: FileJob, output: IO[bytes]) -> None:
    output.write(STARTED)
    output.flush()
    if job.write:
        summary = file_access.write(job.file, job.write, sys.stdin.buffer)
        output.write(json.dumps(asdict(summary)).encode())
    else:
        output.writelines(file_access.read(job.file))
    output.flush()
