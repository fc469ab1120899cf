"""Formatting of results as text. Standard library only, because the cluster's page uses it too.

Any text may come from a node. `write` and `terminal.Terminal` therefore escape all that they print, including line
breaks, with which a node could print a line that seems to be about another node.
"""

from __future__ import annotations

import contextlib
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TextIO

from omega.system import rfc3339
from omega.system.node_list import MAX_LISTED_NODES as MAX_LISTED_NODES
from omega.system.node_list import node_list as node_list
from omega.system.units import age as age
from omega.system.units import count as count
from omega.system.units import short_age as short_age
from omega.system.units import size as size

MAX_LINE = 4000  # characters


def write(stream: TextIO, lines: Iterable[str]) -> None:
    """Write `printable` lines without rich, which would expand the tabs in a diff."""
    stream.write("".join(f"{printable(line)}\n" for line in lines))
    stream.flush()


@contextlib.contextmanager
def repeating(show: Callable[[], object], interval: float) -> Iterator[None]:
    """Call `show` in a thread, every `interval` seconds until the block ends."""
    ended = threading.Event()

    def repeat() -> None:
        with contextlib.suppress(BrokenPipeError):  # the command notices a closed output at its own next line
            while not ended.wait(interval):
                show()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def local(text: str) -> str:
    """Convert the UTC times in a text (``2026-01-02T18:00:00Z``) to the workstation's time zone."""

    def convert(match: re.Match[str]) -> str:
        try:
            return rfc3339.local(rfc3339.seconds(match[0]))
        except ValueError:  # there is no such date
            return match[0]

    return re.sub(r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\dZ", convert, text)


def printable(text: str) -> str:
    """Return a text `escaped`. Above MAX_LINE characters it loses its middle, because either end may name the node."""
    if len(text) > MAX_LINE:
        text = f"{text[: MAX_LINE // 2]} ... {text[-MAX_LINE // 2 :]}"
    return escaped(text)


def escaped(text: str) -> str:
    """Escape control characters other than the tab, format characters such as bidi overrides, and invalid UTF-8."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() or char == "\t" else ascii(char)[1:-1] for char in text)


def aligned(lines: Sequence[Sequence[str]]) -> list[str]:
    """Return cells as a table. Unlike rich, it never breaks a name or URL to fit a narrow terminal."""
    widths = [max(map(len, column)) for column in zip(*lines)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(line, widths)).rstrip() for line in lines]
