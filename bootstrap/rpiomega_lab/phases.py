"""The demo's output: one line for each phase, the latest line of a running phase, and everything else in a log file."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from rich.live import Live
from rich.text import Text

from rpiomega.output import report, terminal
from rpiomega_lab.builds import DETAIL

TAIL_LINES = 30
LIVE_LINES = 3  # of the log, below a running phase
TITLE_WIDTH = 62
HEARTBEAT_INTERVAL = 20.0  # seconds between the lines of a running phase, without a terminal
_TIMESTAMP = re.compile(r"(?<=^  \| )\d\d:\d\d:\d\d ")


class Phases:
    """Prints each phase with its duration. Creates the file `log`, or empties it.

    :param next_steps: the lines that follow the error of a phase
    """

    def __init__(self, log: Path, next_steps: list[str]) -> None:
        self.log = log
        self._next_steps = next_steps
        self._started = time.monotonic()
        self._console = terminal.console()
        log.parent.mkdir(parents=True, exist_ok=True)
        log.write_text("")

    def write(self, line: str) -> None:
        """Append a line with a timestamp to the log."""
        with self.log.open("a", encoding="utf-8") as file:
            file.write(f"{time.strftime('%H:%M:%S')} {line}\n")

    @contextmanager
    def phase(self, title: str) -> Iterator[None]:
        """Time the block, and show that it is running. If it fails, print the end of the output that it has logged."""
        self.write(f"== {title}")
        phase = _RunningPhase(title, self.log)
        live = Live(get_renderable=phase.render, console=self._console, refresh_per_second=2, transient=True)
        try:
            with live if self._console.is_terminal else report.repeating(phase.print_progress, HEARTBEAT_INTERVAL):
                yield
        except BaseException as error:
            outcome = "interrupted" if isinstance(error, KeyboardInterrupt) else "FAILED"
            click.echo(f"{phase.heading()}  {click.style(outcome, fg='red')}")
            for line in phase.tail(TAIL_LINES):
                click.echo(line)
            error.add_note(f"Full log:       {self.log}")
            for line in self._next_steps:
                error.add_note(line)
            raise
        click.echo(f"{phase.heading()}  {click.style('ok', fg='green')}")

    def print_total(self) -> None:
        """Print the time since the start, aligned with the phases."""
        click.echo(_heading("Total", self._started))


class _RunningPhase:
    """A phase that starts now, at the current end of the log."""

    def __init__(self, title: str, log: Path) -> None:
        self._title = title
        self._log = log
        self._offset = log.stat().st_size
        self._started = time.monotonic()

    def heading(self) -> str:
        return _heading(self._title, self._started)

    def tail(self, count: int) -> list[str]:
        lines = self._log.read_bytes()[self._offset :].decode(errors="replace").splitlines()
        return [f"  | {report.printable(line)}" for line in lines[-count:]]

    def progress(self, count: int) -> list[str]:
        """Return the `tail` without what is only for the log, and without repetitions."""
        lines = [_TIMESTAMP.sub("", line.partition(DETAIL)[0]) for line in self.tail(count)]
        return list(dict.fromkeys(lines))

    def print_progress(self) -> None:
        click.echo("".join([self.heading(), *self.progress(1)]))

    def render(self) -> Text:
        return Text("\n".join([self.heading(), *self.progress(LIVE_LINES)]), no_wrap=True, overflow="ellipsis")


def _heading(title: str, started: float) -> str:
    return f"{title:<{TITLE_WIDTH}}{time.monotonic() - started:4.0f} s"
