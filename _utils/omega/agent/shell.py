"""Runs commands on the board without a shell, each with a timeout, and logs their output."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from omega.agent.errors import Cancelled, StepError
from omega.system.process import ENVIRONMENT as ENVIRONMENT
from omega.system.timer import Timer


@dataclass
class ShellResult:
    """The exit code and combined output of a command."""

    code: int
    output: str

    @property
    def last(self) -> str:
        """Return the last non-blank line."""
        lines = [line.strip() for line in self.output.splitlines() if line.strip()]
        return lines[-1] if lines else f"exit code {self.code}, no output"

    @property
    def values(self) -> dict[str, str]:
        """Return `parse_values` of the output."""
        return parse_values(self.output)


def parse_values(text: str) -> dict[str, str]:
    """Return the lines KEY=VALUE, as `systemctl show` and `timedatectl show` print them."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


class Shell:
    """Runs commands; `log` takes their output lines, `cancelled` is an event that ends them early."""

    def __init__(self, log: Callable[[str], object], cancelled: threading.Event):
        self.log = log
        self.cancelled = cancelled

    def run(
        self, argv: list[str], timeout: float = 60, env: dict[str, str] | None = None, finish: bool = False
    ) -> ShellResult:
        """Run a command and return its Result, whatever its exit code.

        With `finish`, the command completes even if the user cancels, as a package manager must.
        Raise StepError if it cannot start or takes longer than `timeout` seconds, which is extended while the node
        is busy; Cancelled if cancelled.
        """
        self.log("$ " + " ".join(argv))
        try:
            process = subprocess.Popen(
                argv,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env={**ENVIRONMENT, **(env or {})},
                encoding="utf-8",
                errors="replace",
                start_new_session=True,
            )
        except OSError as error:
            raise StepError(
                f"{argv[0]} cannot be run: {error.strerror}", f"check that {argv[0]} is installed"
            ) from None
        lines: list[str] = []
        reader = threading.Thread(target=self._read, args=(process, lines), daemon=True)
        reader.start()
        self._wait(process, argv, timeout, finish)
        # A daemon started by the command may keep the pipe open indefinitely.
        timer = Timer()
        while reader.is_alive() and (remaining := timer.remaining(2)) > 0:
            reader.join(remaining)
        return ShellResult(process.returncode, "".join(lines))

    def must(self, argv: list[str], hint: str, **options: Any) -> ShellResult:
        """Run a command that has to succeed; raise StepError with its last line and `hint` otherwise."""
        result = self.run(argv, **options)
        if result.code:
            raise StepError(f"`{' '.join(argv[:4])}` failed: {result.last}", hint)
        return result

    def _read(self, process: subprocess.Popen[str], lines: list[str]) -> None:
        for line in process.stdout or ():
            lines.append(line)
            self.log(line.rstrip())

    def _wait(self, process: subprocess.Popen[str], argv: list[str], timeout: float, finish: bool) -> None:
        timer = Timer()
        while True:
            try:
                process.wait(timeout=0.5)
                return
            except subprocess.TimeoutExpired:
                pass
            if self.cancelled.is_set() and not finish:
                self._end(process)
                raise Cancelled
            if timer.remaining(timeout) <= 0:
                cause = f"`{' '.join(argv[:4])}` did not end within {timer.elapsed():.0f} s"
                self._end(process)
                raise StepError(cause, "see this node's log for its last output")

    @staticmethod
    def _end(process: subprocess.Popen[str]) -> None:
        for number in (signal.SIGTERM, signal.SIGKILL):
            try:
                os.killpg(process.pid, number)
                process.wait(timeout=5)
                return
            except ProcessLookupError:
                return
            except subprocess.TimeoutExpired:
                continue
