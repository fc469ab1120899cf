"""What the user reads at the end of a run."""

from __future__ import annotations

import re
import sys
import time
from dataclasses import dataclass
from typing import Any

from rich.console import Console
from rich.table import Table

from omega.core import rfc3339
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote.bulk import Bulk, joined


def console() -> Console:
    """Return the console for standard output; without a terminal it is 200 columns wide, so that nothing is cut off."""
    return Console() if sys.stdout.isatty() else Console(width=200, force_terminal=False)


def count(number: int, noun: str) -> str:
    """Return a number with its noun: `1 node`, `3 nodes`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def bootstrap(bulk: Bulk, run: Any, error: NodeError | None, then: bool = True) -> None:
    """Print diffs (dry run), notes, keys, failures, and with `then` what comes next."""
    out = bulk.console
    if run.options.dry_run:
        diffs(bulk)
    notes(bulk)
    keys(out, run.keys)
    failures(bulk, error)
    if error or bulk.failed():
        return
    changed = sum(bool(row.changed) for row in bulk.rows.values())
    longest = max(row.seconds for row in bulk.rows.values())
    would = "would change" if run.options.dry_run else "changed"
    _plain(out, f"{count(len(bulk.rows), 'node')}, {changed} {would}, {longest:.0f} s")
    if any(key.state == "waiting" for key in run.keys):
        _plain(out, "next: `rpiomega accept` here, or `sudo salt-key -A` on the master once the fingerprints match")
    elif then and not run.options.dry_run:
        # What changed may have been brought by a run that was cut short.
        since = "" if changed else ", if that has not been done since your last change"
        _plain(out, f"next: on the master: sudo salt '*' state.apply{since}")


def keys(out: Console, found: list[Any]) -> None:
    """Print each minion's fingerprint beside the one the master sees."""
    if not found:
        return
    if not out.is_terminal:
        for key in found:
            held = " ".join(key.seen.values()) or "none"
            _plain(out, f"{key.name}: key {key.state}: minion {key.own} master {held}")
        return
    table = Table("node", "key", "on the minion / on the master", box=None)
    for key in found:
        table.add_row(key.name, key.state, f"{key.own}\n" + ("\n".join(key.seen.values()) or "none"))
    out.print(table)


def failures(bulk: Bulk, error: NodeError | None) -> None:
    """Print one block per node that failed: step, cause, next step, log; one line for all that were stopped."""
    stopped = [row for row in bulk.failed() if not row.error]
    for row in bulk.failed():
        if row.error:
            _plain(bulk.console, joined(row.name, row.error.step, row.error.cause))
            _plain(bulk.console, f"  next: {row.error.hint}")
            _plain(bulk.console, f"  log:  {row.log_file}")
    if stopped:
        where = [f"{row.name} during {row.step}" for row in stopped if row.step]
        idle = len(stopped) - len(where)
        where += [f"{count(idle, 'node')} not begun"] if idle else []
        _plain(bulk.console, f"stopped: {', '.join(where)}; run the command again")
    if error:
        _plain(bulk.console, f"{error.step or 'master'}: {error.cause}\n  next: {error.hint}")


def refused(name: str, error: NodeError) -> str:
    """Return two lines about a node with which something was not done: the cause, and the next step.

    A manager's error begins with the manager's name and then has the node's: the first name is left out. An error about
    another node, as a master that does not answer, has that one's name as `subject`.
    """
    name = error.subject or name
    named = re.match(rf"(?:[a-z0-9-]+: )?({re.escape(name)}[ :].*)", error.cause, re.DOTALL)
    return f"{named[1] if named else f'{name}: {error.cause}'}\n  next: {error.hint}"


def notes(bulk: Bulk) -> None:
    """Print each note once, with the nodes it is about."""
    found: dict[str, list[str]] = {}
    for row in bulk.rows.values():
        for note in row.notes:
            found.setdefault(note, []).append(row.name)
    for note, names in found.items():
        _plain(bulk.console, f"note: {note} ({', '.join(names)})")


@dataclass
class Rows:
    """The context of one step on the nodes of a `Bulk`, which is closed at the end."""

    bulk: Bulk

    def __enter__(self) -> Rows:
        return self

    def __exit__(self, *_: object) -> None:
        self.bulk.close()

    def ended(self, finished: bool) -> None:
        """Print the notes; raise the error of the first node that failed, Stopped if the step was interrupted."""
        notes(self.bulk)
        if not finished:
            raise Stopped
        for row in self.bulk.failed():
            raise row.error or Stopped()


def diffs(bulk: Bulk) -> None:
    """Print the unified diffs of all nodes."""
    for row in bulk.rows.values():
        for step, lines in row.diffs.items():
            _plain(bulk.console, f"--- {row.name}: {step}")
            for line in lines:
                _plain(bulk.console, line)


def _plain(out: Console, text: str) -> None:
    """Print a text without rich, which would turn a diff's tabs into spaces; invalid UTF-8 is printed as escapes."""
    out.file.write(text.encode("utf-8", "backslashreplace").decode() + "\n")


def age(seconds: float) -> str:
    """Return a time span for people: ``5 min``, ``7 h``, ``3 d``."""
    seconds = max(seconds, 0)
    if seconds < 5400:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.0f} h" if seconds < 48 * 3600 else f"{seconds / 86400:.0f} d"


def local(text: str) -> str:
    """Return a text for people, with its UTC times (``2026-01-02T18:00:00Z``) in this workstation's zone."""

    def one(found: re.Match[str]) -> str:
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(rfc3339.seconds(found[0])))

    return re.sub(r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\dZ", one, text)


def size(number: float) -> str:
    """Return a number of bytes for people, in powers of ten: ``12 B``, ``3.4 MB``, ``120 GB``."""
    units = ["B", "kB", "MB", "GB", "TB"]
    while number >= 1000 and len(units) > 1:
        number, units = number / 1000, units[1:]
    return f"{number:.0f} {units[0]}" if units[0] == "B" or number >= 100 else f"{number:.1f} {units[0]}"


def printable(text: str) -> str:
    """Return a text in one line that any terminal prints: a file's name may have bytes that are no text."""
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape", "surrogatepass").decode() for char in text
    )
