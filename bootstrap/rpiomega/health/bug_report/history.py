"""Reads the times and the errors of earlier commands from the workstation's logs.

`Session.command_log`, `rpiomega.remote.phases` and `rpiomega.remote.bulk` write these logs. They also have diffs,
the output of programs and the logs of apps, and any entry may look like another kind. So no text is returned as it is.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path

from rpiomega.health.bug_report import phrases
from rpiomega.output.report import count
from rpiomega.remote import titles
from rpiomega.site import salt_folders

MAX_UP_RUNS = 3  # the last ones, besides the first
MAX_SLOWEST = 6
MIN_SLOW_SECONDS = 2
MAX_ERRORS = 10  # of the commands, and of each node
MAX_MESSAGE_LINES = 12
MAX_TRACEBACK_LINES = 40
# The steps whose output is that of apt, pip and the like.
STEPS_WITH_OUTPUT = ("salt", "sources", "locale", "swap", "rootfs", "clock", "timezone", "cmdline", "master", "minion")
_ENTRY = re.compile(r"(?m)^(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) (.*(?:\n  .*)*)")
_STATE = re.compile(r"state (.*?): (.*)")
_FAILURE = re.compile(r"(?s)FAILED (.*?): (.*)")
_STATE_COUNT = re.compile(r"\d+ states? failed")
_PHASE_END = re.compile(r"\[\d+/\d+\] .*: ((?:done|failed) \(\d+ s\))")
_PHASE = re.compile(r"(\[\d+/\d+\] )?(.*)")
# What may be shown of the entries that describe a board.
_FACTS = {
    "board": re.compile(
        r"Raspberry Pi (?:Zero|Compute Module|\d{1,3})(?: [2-5]\b| W\b| Model [AB]| Plus| Rev \d\.\d)*"
        r"|(?:Debian|Raspbian|Ubuntu|Armbian)(?: GNU/Linux)?(?: [\d.]{2,7})?|aarch64|armv[67]l|x86_64"
    ),
    "network stack": re.compile(r"(?:dhcpcd|netplan|networkd|networkmanager)(?: on (?:eth|end|wlan)\d)?"),
}
_TRACEBACK = "Traceback (most recent call last):"
_OWNERS_STATE = "a state of your own"


@dataclass(frozen=True)
class Entry:
    """An entry of a log, at the workstation's local time. `text` may have several lines."""

    at: datetime
    text: str

    @property
    def first_line(self) -> str:
        """The text up to the first line break."""
        return self.text.partition("\n")[0]


@dataclass(frozen=True)
class CommandRun:
    """One run of a command that has phases or has failed. `entries`: its phases and its error."""

    command: str
    started: datetime
    entries: list[Entry]

    @property
    def error(self) -> Entry | None:
        """The entry of the error that has ended the command."""
        return next((entry for entry in self.entries if entry.text.startswith(("failed: ", "crashed:"))), None)

    @property
    def ended(self) -> datetime | None:
        """When the command has ended; None if it was killed, or is still running."""
        if not self.entries:
            return None
        last = self.entries[-1]
        is_in_phase = last.text.startswith("[") and not _PHASE_END.match(last.text)
        return None if is_in_phase else last.at


def read(log: Path) -> list[Entry]:
    """Return the entries of a log and of its rotated predecessor; [] if there is no log."""
    entries = []
    for file in (Path(f"{log}.1"), log):
        with contextlib.suppress(OSError):
            for at, text in _ENTRY.findall(file.read_text(encoding="utf-8", errors="replace")):
                entries.append(Entry(datetime.fromisoformat(at), text.replace("\n  ", "\n")))
    return entries


def command_runs(entries: Sequence[Entry]) -> list[CommandRun]:
    """Return the runs in the commands' log, the oldest first."""
    runs: list[CommandRun] = []
    for entry in entries:
        if entry.text.startswith("=== "):
            runs.append(CommandRun(entry.text.removeprefix("=== "), entry.at, []))
        # Not simply the last run: a `status` in another terminal may have failed during an `up`.
        elif run := next((run for run in reversed(runs) if not run.error), None):
            run.entries.append(entry)
    return runs


def describe_set_up(runs: Sequence[CommandRun], node_logs: dict[str, list[Entry]]) -> Iterator[str]:
    """Yield the phases and each node's slowest steps and states, for the first and last `up` and the last apply."""
    ups = [run for run in runs if run.command == "up"]
    applies = [run for run in runs if run.command == "apply"]
    shown = [*ups[:1], *ups[1:][-MAX_UP_RUNS:], *applies[-1:]]
    for run in sorted(shown, key=lambda run: run.started):
        yield f"{run.started} rpiomega {run.command}: {_outcome(run)}"
        for entry in run.entries:
            if end := _PHASE_END.match(entry.text):
                yield f"  {_phase(end[0][: end.start(1)])}: {end[1]}"
        if run.entries and not run.ended:
            yield f"  {_phase(run.entries[-1].first_line)}: not finished"
        ended = run.ended or datetime.max
        for name, entries in node_logs.items():
            if slowest := _slowest([entry for entry in entries if run.started <= entry.at <= ended]):
                yield f"  slowest on {name}: {', '.join(slowest)}"


def _phase(heading: str) -> str:
    number, title = _PHASE.findall(heading)[0]
    return f"{number}{phrases.known(title)}"


def _outcome(run: CommandRun) -> str:
    if not run.ended:
        return "still running, or killed"
    seconds = (run.ended - run.started).total_seconds()
    if run.error:
        return f"failed after {seconds:.0f} s"
    if run.entries[-1].text == "interrupted":
        return f"interrupted after {seconds:.0f} s"
    return f"done in {seconds:.0f} s"


def _slowest(entries: Sequence[Entry]) -> list[str]:
    """Return the slowest steps and states with their seconds. Each lasts until the next one, or the end of its run."""
    seconds: dict[str, float] = {}
    activity = ""
    for entry, following in pairwise(entries):
        activity = _activity(entry) or activity
        if following.text.startswith("=== "):
            activity = ""
        elif activity:
            seconds[activity] = seconds.get(activity, 0) + (following.at - entry.at).total_seconds()
    ranked = sorted(seconds, key=seconds.__getitem__, reverse=True)[:MAX_SLOWEST]
    return [f"{name} {seconds[name]:.0f} s" for name in ranked if seconds[name] >= MIN_SLOW_SECONDS]


def _activity(entry: Entry) -> str:
    """Return the name of the step or state that an entry begins; "" for any other entry."""
    if state := _STATE.fullmatch(entry.text):
        return _state_name(state[1], state[2])
    return _step_name(entry.first_line.removeprefix("== ")) if entry.text.startswith("== ") else ""


def _state_name(sls: str, state_id: str) -> str:
    folder = sls.partition(".")[0]
    if folder not in _formula_states():
        return _OWNERS_STATE
    return state_id if state_id in phrases.state_ids() else f"a state of {folder}"


def _step_name(step: str) -> str:
    return step if step in titles.STEPS else phrases.known(step)


@functools.cache
def _formula_states() -> set[str]:
    return salt_folders.formula_states()


def describe_errors(runs: Sequence[CommandRun]) -> Iterator[str]:
    """Yield the last error of each of the commands that have failed last."""
    last: dict[str, Entry] = {}
    for run in runs:
        if run.error:
            last.pop(run.command, None)
            last[run.command] = run.error
    for command, error in list(last.items())[-MAX_ERRORS:]:
        if error.text.startswith("crashed:"):
            yield f"{error.at} rpiomega {command} crashed:"
            yield from _indented(traceback_lines(error.text))
        else:
            message = phrases.known(error.first_line.removeprefix("failed: "))
            yield f"{error.at} rpiomega {command} failed: {message}"


def traceback_lines(text: str) -> list[str]:
    """Return the end of `phrases.traceback_lines`."""
    return phrases.traceback_lines(text)[-MAX_TRACEBACK_LINES:]


def known_facts(entries: Sequence[Entry]) -> dict[str, str]:
    """Return what a node's log says about a board that no longer answers: label -> text."""
    facts = {}
    for entry in entries:
        label, _, text = entry.first_line.partition(": ")
        if label in _FACTS and (parts := _FACTS[label].findall(text)):
            facts[label] = f"{', '.join(parts)} (logged at {entry.at})"
    return facts


def describe_failures(entries: Sequence[Entry]) -> Iterator[str]:
    """Yield the last distinct failures of steps and states in a node's log."""
    failures: dict[str, list[str]] = {}
    state_names: dict[str, str] = {}
    activity = ""
    output: list[str] = []
    for entry in entries:
        if state := _STATE.fullmatch(entry.text):
            state_names[state[2].partition(": ")[0]] = _activity(entry)  # as much of the ID as _FAILURE finds
        if begun := _activity(entry):
            activity = begun
            output = []
        elif lines := _failure(entry, activity, output, state_names):
            failures.pop(lines[0], None)
            failures[lines[0]] = [f"{entry.at} {lines[0]}", *_indented(lines[1:])]
        elif activity in STEPS_WITH_OUTPUT and not entry.text.startswith(("  ", "failed ")):  # neither diff nor error
            output.append(entry.first_line)
    for lines in list(failures.values())[-MAX_ERRORS:]:
        yield from lines


def _failure(entry: Entry, activity: str, output: list[str], state_names: dict[str, str]) -> list[str]:
    """Return the lines for an entry that records a failure; [] for any other entry.

    :param activity: the step or state that was running; `output`: what its programs have printed
    :param state_names: the ID of each state so far -> its name in the report
    """
    if entry.text.startswith(_TRACEBACK):
        return [f"{activity} crashed:", *traceback_lines(entry.text)]
    if entry.text.startswith("[\n"):  # Salt's result if the pillar or an SLS file cannot be rendered
        with contextlib.suppress(ValueError, RecursionError):
            errors = [str(error).partition("\n")[0] for error in json.loads(entry.text)]
            return ["no state has run:", *_last(errors)]
    failure = _FAILURE.fullmatch(entry.text)
    if not failure or _STATE_COUNT.fullmatch(failure[2]):
        return []
    name, message = failure.groups()
    first, *others = message.split("\n")
    cause = phrases.known(first)
    if name in state_names:
        return [f"{state_names[name]} failed: {cause}", *_last(others)]
    if name == "state.apply" and activity != name:  # the node was lost
        return [f"{name} failed during {activity}: {cause}"]
    return [f"{_step_name(name)} failed: {cause}", *_last(output)]


def _last(lines: Sequence[str]) -> list[str]:
    """Return the known phrases of the last lines, in which apt prints the cause, and a count of the other lines."""
    last = [phrases.known(line) for line in lines[-MAX_MESSAGE_LINES:]]
    shown = [line for line in last if line not in ("", phrases.GAP)]
    if len(shown) < len(lines):
        shown.append(f"({count(len(lines) - len(shown), 'other line')})")
    return shown


def _indented(lines: Sequence[str]) -> list[str]:
    return [f"  {line}" for line in lines]
