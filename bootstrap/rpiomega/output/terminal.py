"""Styled output with rich."""

from __future__ import annotations

import sys
from typing import Any

from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from rpiomega.output.report import printable


class Terminal(Console):
    """A console that prints each string, also in a table, as `printable` text without markup. Use `Text` for styles."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Convert a string to `Text`; rich calls this for every string that it prints or measures."""
        return super().render_str(printable(text), **{**options, "markup": False, "emoji": False})


def console(stderr: bool = False) -> Console:
    """Return a console for standard output or error. Without a terminal it is 200 columns wide, to avoid truncation."""
    if (sys.stderr if stderr else sys.stdout).isatty():
        return Terminal(stderr=stderr)
    return Terminal(stderr=stderr, width=200, force_terminal=False)


def table(*headers: str) -> Table:
    """Return an empty table for a result. A narrow terminal wraps its cells, and cuts nothing off."""
    columns = [Column(header, overflow="fold") for header in headers]
    return Table(*columns, box=None, pad_edge=False, header_style="bold")


def keys(out: Console, minion_keys: list[Any]) -> None:
    """Print each minion's fingerprint beside the fingerprint that the master has."""
    if not minion_keys:
        return
    if not out.is_terminal:
        for key in minion_keys:
            on_master = " ".join(key.on_master.values()) or "none"
            out.out(f"{key.name}: key {key.state}: minion {key.fingerprint} master {on_master}", highlight=False)
        return
    table = Table("node", "key", "on the minion / on the master", box=None)
    for key in minion_keys:
        table.add_row(key.name, key.state, key.fingerprint)
        for fingerprint in key.on_master.values() or ["none"]:
            table.add_row("", "", fingerprint)
    out.print(table)
