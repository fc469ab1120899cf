"""The trust boundary: limits and validates what a node sends. Root on a worker controls its sshd and its agent.

All output of a node is read with `Output`, which limits its size and duration. The agent's events then pass `parse` and
`Protocol`, and results pass `decode`. Text is not changed here, because it may be a file name that has to be sent back:
`rpiomega.output.report` escapes it where it is printed or logged. docs/security.md has the threat model.
"""

from __future__ import annotations

import contextlib
import json
import os
import selectors
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import Annotated, Any

from omega.system import schema
from omega.system.schema import Keys, Matches, Name
from rpiomega.remote.ssh_errors import SshError

Event = dict[str, Any]

MAX_STDERR_BYTES = 16 << 10  # only the end is kept
MAX_EVENT_BYTES = 8 << 20
MAX_JOB_BYTES = 128 << 20  # the progress of a backup that takes three days has about 80 MB
MAX_VALUES = 200_000  # in one event; in Python, a value needs twenty times the memory of its JSON
MAX_DEPTH = 64
MAX_NOTES = 1000  # of one job; notes are the only events that are kept in memory
MAX_FAILED_STATES = 1000  # of one job; each is printed

# Kind -> its keys. `omega.agent.job` and `omega.agent.salt_call` send them; the launcher sends `upload`.
EVENTS = {
    "upload": Keys({}),
    "ready": Keys({}),
    "idle": Keys({}),
    "facts": Keys({}),
    "barrier": Keys({}),
    "log": Keys({"text": str}),
    "start": Keys({"step": Name}),
    "progress": Keys(
        {"what": str}, step=Name, group=str, percent=float, bytes_done=float, bytes_total=float, rate=float
    ),
    "state": Keys({"id": str, "sls": str, "number": int, "total": int}),
    "state_failed": Keys({"id": str, "message": str}),
    "waiting": Keys({"text": str}),
    "note": Keys({"text": str}),
    "job": Keys({"id": Annotated[str, Matches("[0-9a-f]{32}")]}),
    "result": Keys({"result": Any}),
    "done": Keys(
        {
            "step": Name,
            "status": Annotated[str, Matches("ok|changed|would change")],
            "seconds": float,
            "diff": list[str],
            "notes": list[str],
            "reboot": str,
            "data": Any,
        }
    ),
    "failed": Keys({"step": Name, "message": str, "hint": str}),
    "cancelled": Keys({"step": Name}),
}


def invalid(problem: str) -> SshError:
    """Return the error for an answer that is malformed or too large. Its kind is ``invalid_answer``."""
    hint = "run `rpiomega apply` in case its modules are outdated; if it persists, the node may be compromised"
    return SshError("invalid_answer", f"the node sent an invalid answer: {problem}", hint)


def decode(kind: Any, value: Any, path: str) -> Any:
    """Return `schema.decode` of a value from a node. Raise `invalid`."""
    try:
        return schema.decode(kind, value, path)
    except ValueError as error:
        raise invalid(str(error)) from None


class Output:
    """The output of a process that talks to a node. `chunks` and `lines` end when the process has exited.

    They raise SshError (``timeout``, ``invalid_answer``) if a limit is exceeded; the caller must then call `abort`.

    :param process: its standard error is a pipe; so is its standard output, unless another process reads that
    :param source: the node's address, for error messages
    :param timeout: seconds until the process must have exited
    :param max_bytes: of standard output and standard error together
    """

    def __init__(self, process: subprocess.Popen[bytes], source: str, timeout: float, max_bytes: int):
        self.stderr = b""
        self._process = process
        self._timeout = timeout
        self._max_bytes = max_bytes
        self.reset_timeout()
        self._timed_out = SshError("timeout", f"{source} did not answer within {timeout:.0f} s", "try ssh manually")

    def reset_timeout(self) -> None:
        """Start the timeout again, for output that may take any time as long as it makes progress."""
        self._deadline = time.monotonic() + self._timeout

    def chunks(self) -> Iterator[bytes]:
        """Yield standard output as it arrives, and collect the end of standard error in `stderr`."""
        process = self._process
        received = 0
        with selectors.DefaultSelector() as selector:
            for stream in filter(None, (process.stdout, process.stderr)):
                selector.register(stream, selectors.EVENT_READ)
            while selector.get_map():
                exited = process.poll() is not None
                ready = selector.select(min(self._remaining(), 1.0))
                if exited and not ready:
                    break  # the shared connection keeps the pipes of a terminated ssh open
                for key, _ in ready:
                    chunk = os.read(key.fd, 1 << 16)
                    received += len(chunk)
                    if received > self._max_bytes:
                        raise invalid(f"more than {self._max_bytes >> 20} MiB")
                    if not chunk:
                        selector.unregister(key.fileobj)
                    elif key.fileobj is process.stdout:
                        yield chunk
                    else:
                        self.stderr = (self.stderr + chunk)[-MAX_STDERR_BYTES:]
        try:
            process.wait(self._remaining())
        except subprocess.TimeoutExpired:
            raise self._timed_out from None
        _close_output(process)

    def lines(self) -> Iterator[bytes]:
        """Yield the complete lines of standard output, each of about MAX_EVENT_BYTES at most."""
        pending = bytearray()
        for chunk in self.chunks():
            pending += chunk
            if len(pending) > MAX_EVENT_BYTES:
                raise invalid(f"a line of more than {MAX_EVENT_BYTES >> 20} MiB")
            if b"\n" in chunk:
                *complete, pending = pending.split(b"\n")
                yield from map(bytes, complete)

    def abort(self) -> None:
        """Call the function `abort` for the process."""
        abort(self._process)

    def _remaining(self) -> float:
        remaining = self._deadline - time.monotonic()
        if remaining <= 0:
            raise self._timed_out
        return remaining


def abort(process: subprocess.Popen[bytes]) -> None:
    """Kill a process if it still runs. To the node, this is a lost connection."""
    process.kill()
    process.wait()
    _close_output(process)
    if process.stdin:
        with contextlib.suppress(OSError):  # or else Python prints this error when it finalizes the unsent bytes
            process.stdin.close()


def _close_output(process: subprocess.Popen[bytes]) -> None:
    for stream in filter(None, (process.stdout, process.stderr)):
        stream.close()


def run(
    argv: list[str], env: dict[str, str], source: str, timeout: float, max_bytes: int
) -> subprocess.CompletedProcess[str]:
    """Run a program that talks to a node without a `Remote`. `Output` describes the limits and the errors."""
    process = subprocess.Popen(argv, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    output = Output(process, source, timeout, max_bytes)
    try:
        stdout = b"".join(output.chunks()).decode(errors="replace")
    finally:
        output.abort()
    return subprocess.CompletedProcess(argv, process.returncode, stdout, output.stderr.decode(errors="replace"))


def send(process: subprocess.Popen[bytes], data: bytes, close: bool = False) -> None:
    """Write to the standard input of a process in the background, because a node that does not read would block it.

    :param close: close standard input afterwards
    """

    def write() -> None:
        assert process.stdin
        with contextlib.suppress(OSError, ValueError):  # ssh has exited and reports why, or `hang_up` closed the pipe
            process.stdin.write(data)
            process.stdin.flush()
            if close:
                process.stdin.close()

    threading.Thread(target=write, daemon=True).start()


def parse(line: bytes) -> Event | None:
    """Return the event in a line of the agent; None for other text, such as that of a login script. Raise `invalid`."""
    if not line.startswith(b'{"event"'):
        return None
    if line.count(b",") > MAX_VALUES:
        raise invalid(f"more than {MAX_VALUES} values")
    try:
        event: Event = json.loads(line)
    except (ValueError, RecursionError):
        raise invalid("an event is not valid JSON") from None
    _check_depth(event, MAX_DEPTH)
    kind = decode(Name, event["event"], "event")
    if kind not in EVENTS:
        raise invalid(f"unknown event {kind}")
    decode(Annotated[dict[str, Any], EVENTS[kind]], event, kind)
    return event


def _check_depth(value: Any, depth: int) -> None:
    if isinstance(value, (dict, list)):
        if not depth:
            raise invalid(f"more than {MAX_DEPTH} levels of nesting")
        children = value.values() if isinstance(value, dict) else value
        for item in children:
            _check_depth(item, depth - 1)


class Protocol:
    """Counts the events of a job with `steps` steps. Those that the workstation answers or keeps are limited."""

    def __init__(self, steps: int):
        self._limits = {"upload": 1, "ready": 1, "result": 1, "barrier": 2, "done": steps, "note": MAX_NOTES}
        self._limits["state_failed"] = MAX_FAILED_STATES
        self._counts: Counter[str] = Counter()

    def count(self, event: Event) -> None:
        """Count an event that `parse` has returned. Raise `invalid` if there are too many of its kind."""
        self._counts[event["event"]] += 1
        if event["event"] == "done":
            self._counts["note"] += len(event["notes"])
        for kind, limit in self._limits.items():
            if self._counts[kind] > limit:
                raise invalid(f"too many events of the kind {kind}")
