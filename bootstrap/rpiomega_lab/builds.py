"""Waits for the programs that build the lab's images. A build may take any time, as long as its output continues."""

from __future__ import annotations

import time
from collections.abc import Callable

from docker.models.containers import Container

from omega.system import mask, process
from rpiomega_lab.engine import LabError

STALL_TIMEOUT = 1200.0  # seconds without a new line; pip is silent while it compiles
REPORT_INTERVAL = 5.0  # seconds
POLL_INTERVAL = 0.5  # seconds
DETAIL = " >> "  # the rest of a reported line is for the log: the demo's progress leaves it out


def wait(name: str, is_running: Callable[[], bool], output: Callable[[], bytes], report: Callable[[str], None]) -> None:
    """Wait until a build has ended, and report its latest line from time to time.

    :param name: what is being built, such as "the virtual Pi's image"
    :param output: returns the output so far, or its end
    :raises LabError: the output has not changed for STALL_TIMEOUT; the caller ends the build
    """
    seen = b""
    line = "no output"
    advanced_at = time.monotonic()
    while is_running():
        time.sleep(POLL_INTERVAL)
        silence = time.monotonic() - advanced_at
        if silence < REPORT_INTERVAL:
            continue
        if (latest := output()) != seen:
            seen = latest
            line = mask.masked(process.last_line(latest))
            advanced_at = time.monotonic()
            report(f"building {name}{DETAIL}{line}")
        elif silence > STALL_TIMEOUT:
            cause = f"the build of {name} has made no progress for {silence:.0f} s: {line}"
            raise LabError(cause, "check the Internet connection and the free disk space")


def wait_for_container(name: str, container: Container, report: Callable[[str], None]) -> int:
    """Call `wait` for a started container; return its exit code."""

    def is_running() -> bool:
        container.reload()
        return bool(container.status == "running")

    wait(name, is_running, lambda: container.logs(tail=5), report)
    return int(container.wait()["StatusCode"])
