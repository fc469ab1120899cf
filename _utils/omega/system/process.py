"""
Runs a program without a shell, and with a timeout. Standard library only.

`run` is for output that the caller evaluates, and that may be secret. `logged` and `must` are for the work of a step,
which the user can follow in the node's log, and cancel.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from omega.system import job
from omega.system.errors import Failure
from omega.system.timer import Timer

TIMED_OUT = 124  # the exit code of timeout(1)
NOT_STARTED = 127  # a shell's exit code for a missing command
# For the workstation's jobs, because the variables of a login can be anything.
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C.UTF-8",
    "HOME": "/root",
}
LOG_HINT = "see this node's log"
POLL_INTERVAL = 0.5  # seconds
SIGNAL_TIMEOUT = 5  # seconds; not even SIGKILL ends a process that waits for a failed disk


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
        return last_line(self.stderr.strip() or self.stdout, f"exit code {self.returncode}").strip()


def run(command: Sequence[str], timeout: float, stdin: str = "", **options: Any) -> Result:
    """
    Run a program, and return its Result.

    A program that times out or cannot be started has the exit code TIMED_OUT or NOT_STARTED, and the reason as its
    `stderr`. A caller that ignores the exit code should check `Result.aborted`.

    :param timeout: seconds, after which the program is killed; extended while the node is busy
    :param stdin: the program's standard input; at most a pipe's capacity, 64 KiB
    :param options: passed to `subprocess.Popen`, such as ``env`` and ``cwd``
    """
    try:
        return _execute(command, timeout, stdin, stderr=subprocess.PIPE, **options)
    except OSError as error:
        return Result(NOT_STARTED, stderr=_start_error(command, error))
    except subprocess.TimeoutExpired:
        return Result(TIMED_OUT, stderr=f"`{os.path.basename(command[0])}` timed out after {timeout} s")


def logged(
    command: Sequence[str], timeout: float = 60, env: Mapping[str, str] | None = None, finish: bool = False
) -> Result:
    """
    Run a program in its own process group, and write its output to the job's log. `Result.stdout` has both streams.

    :param timeout: as for `run`
    :param env: variables in addition to `job.environment`
    :param finish: the program completes even if the job is cancelled, as a package manager must
    :raises Failure: the program cannot be started, or has timed out
    :raises Cancelled: the job was cancelled, and the program was ended
    """
    job.log(f"$ {' '.join(command)}")
    lines_logged = 0

    def log(lines: list[str]) -> None:
        nonlocal lines_logged
        for line in lines[lines_logged:]:
            job.log(line.rstrip())
            lines_logged += 1

    def follow(output: str) -> None:
        log(output.split("\n")[:-1])
        if not finish:
            job.sleep(0)  # raises Cancelled

    options: dict[str, Any] = {"env": {**job.environment(), **(env or {})}, "start_new_session": True}
    try:
        result = _execute(command, timeout, "", follow, stderr=subprocess.STDOUT, **options)
    except OSError as error:
        raise Failure(_start_error(command, error), f"check the installation of {command[0]}") from None
    except subprocess.TimeoutExpired as expired:
        cause = f"`{' '.join(command[:4])}` did not end within {expired.timeout:.0f} s"
        raise Failure(cause, f"{LOG_HINT} for its last output") from None
    if result.stdout:
        log(result.stdout.removesuffix("\n").split("\n"))
    return result


def must(command: Sequence[str], hint: str = LOG_HINT, **options: Any) -> Result:
    """Like `logged`, but raise Failure with the program's last line and `hint` unless it succeeds."""
    result = logged(command, **options)
    if result.returncode:
        raise Failure(f"`{' '.join(command[:4])}` failed: {result.error}", hint)
    return result


def last_line(output: str | bytes, default: str = "no output") -> str:
    """Return the last line of a program's output, which usually names the error."""
    text = output.decode(errors="replace") if isinstance(output, bytes) else output
    return (text.strip().splitlines() or [default])[-1]


def parse_values(output: str) -> dict[str, str]:
    """Return the lines KEY=VALUE, as `systemctl show` and `timedatectl show` print them."""
    return dict(line.split("=", 1) for line in output.splitlines() if "=" in line)


def _execute(
    command: Sequence[str], timeout: float, stdin: str, follow: Callable[[str], None] | None = None, **options: Any
) -> Result:
    """Run a program, and pass its output so far to `follow` at each POLL_INTERVAL. Raise OSError or TimeoutExpired."""
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options)
    timer = Timer()
    data: bytes | None = stdin.encode(errors="replace")
    try:
        while (remaining := timer.remaining(timeout)) > 0:
            has_exited = process.poll() is not None
            try:
                stdout, stderr = process.communicate(data, min(remaining, POLL_INTERVAL) if follow else remaining)
                return Result(process.returncode, _text(stdout), _text(stderr))
            except subprocess.TimeoutExpired as partial:
                data = None  # only the first call may have input
                if follow and has_exited:  # a daemon that it has started keeps the pipe open
                    return Result(process.returncode, _text(partial.output))
                if follow:
                    follow(_text(partial.output))
        raise subprocess.TimeoutExpired(command, timer.elapsed())
    finally:
        _end(process, is_group=options.get("start_new_session", False))


def _end(process: subprocess.Popen[bytes], is_group: bool) -> None:
    signals = [signal.SIGTERM, signal.SIGKILL] if is_group else [signal.SIGKILL]
    for number in signals:
        if process.poll() is None:
            with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.kill(-process.pid if is_group else process.pid, number)
                process.wait(SIGNAL_TIMEOUT)
    for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
        with contextlib.suppress(BrokenPipeError):
            pipe.close()


def _text(output: bytes | None) -> str:
    return (output or b"").decode(errors="replace").replace("\r\n", "\n").replace("\r", "\n")


def _start_error(command: Sequence[str], error: OSError) -> str:
    is_missing = isinstance(error, FileNotFoundError) and error.filename == command[0]
    return f"{command[0]} is not installed" if is_missing else f"{command[0]} cannot be run: {error}"
