"""Run a program with a timeout, and capture its output. Standard library only."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from omega.system.timer import Timer

TIMED_OUT = 124  # the exit code of timeout(1)
NOT_STARTED = 127  # a shell's exit code for a missing command


@dataclass(frozen=True)
class Result:
    """The exit code and the output of a program."""

    returncode: int
    stdout: str = ""
    stderr: str = ""

    @property
    def aborted(self) -> bool:
        """Return whether the program timed out or could not be started."""
        return self.returncode in (TIMED_OUT, NOT_STARTED)

    @property
    def error(self) -> str:
        """Return one line that says why the program failed."""
        return last_line(self.stderr.strip() or self.stdout, f"exit code {self.returncode}")


def run(command: Sequence[str], timeout: float, stdin: str = "", **options: Any) -> Result:
    """
    Run a program without a shell, and return its Result.

    A program that times out or cannot be started has the exit code TIMED_OUT or NOT_STARTED, and the reason as its
    `stderr`. A caller that ignores the exit code should check `Result.aborted`.

    :param timeout: seconds, after which the program is killed; extended while the node is busy
    :param stdin: the program's standard input; at most a pipe's capacity, 64 KiB
    :param options: passed to `subprocess.Popen`, such as ``env`` and ``cwd``
    """
    pipe = subprocess.PIPE
    try:
        process = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=pipe, encoding="utf-8", errors="replace", **options
        )
    except OSError as error:
        missing = isinstance(error, FileNotFoundError) and error.filename == command[0]
        reason = "is not installed" if missing else f"cannot be run: {error}"
        return Result(NOT_STARTED, stderr=f"{command[0]} {reason}")
    with process:
        try:
            return _communicate(process, stdin, timeout)
        except subprocess.TimeoutExpired:
            return Result(TIMED_OUT, stderr=f"`{os.path.basename(command[0])}` timed out after {timeout} s")
        finally:
            process.kill()


def _communicate(process: subprocess.Popen[str], stdin: str | None, timeout: float) -> Result:
    timer = Timer()
    remaining = timeout
    while True:
        try:
            stdout, stderr = process.communicate(stdin, remaining)
            return Result(process.returncode, stdout, stderr)
        except subprocess.TimeoutExpired:
            stdin = None  # only the first call may have input
            remaining = timer.remaining(timeout)
            if remaining <= 0:
                raise


def last_line(output: str | bytes, default: str = "no output") -> str:
    """Return the last line of a program's output, which usually names the error."""
    text = output.decode(errors="replace") if isinstance(output, bytes) else output
    return (text.strip().splitlines() or [default])[-1]
