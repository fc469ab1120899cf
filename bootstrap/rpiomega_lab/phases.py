"""The demo's output: one line for each phase on the terminal, and everything else in a log file."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

TAIL_LINES = 30
TITLE_WIDTH = 52


class Phases:
    """Prints each phase with its duration. Creates the file `log`, or empties it."""

    def __init__(self, log: Path) -> None:
        self.log = log
        self._started = time.monotonic()
        log.parent.mkdir(parents=True, exist_ok=True)
        log.write_text("")

    def write(self, line: str) -> None:
        """Append a line with a timestamp to the log."""
        with self.log.open("a", encoding="utf-8") as file:
            file.write(f"{time.strftime('%H:%M:%S')} {line}\n")

    @contextmanager
    def phase(self, title: str) -> Iterator[None]:
        """Time the block. If it fails, print the end of the output that it has logged."""
        self.write(f"== {title}")
        offset, started = self.log.stat().st_size, time.monotonic()
        click.echo(f"{title:<{TITLE_WIDTH}}", nl=False)
        try:
            yield
        except BaseException:
            click.echo(f"{time.monotonic() - started:4.0f} s  {click.style('FAILED', fg='red')}")
            for line in self.log.read_bytes()[offset:].decode(errors="replace").splitlines()[-TAIL_LINES:]:
                click.echo(f"  | {line}")
            click.echo(f"Full log: {self.log}")
            raise
        click.echo(f"{time.monotonic() - started:4.0f} s  {click.style('ok', fg='green')}")

    def print_total(self) -> None:
        """Print the time since the start, aligned with the phases."""
        click.echo(f"{'Total':<{TITLE_WIDTH}}{time.monotonic() - self._started:4.0f} s")
