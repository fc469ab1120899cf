"""Parallel work on nodes: a concurrency limit, a live table or plain lines, and a log file for each node.

`rpiomega.health.bug_report.history` reads the times and the failures from these logs.
"""

from __future__ import annotations

import contextlib
import re
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from omega.agent.job import BUG_HINT
from omega.system.files import private
from rpiomega.errors import NodeError, NodesFailed, Stopped
from rpiomega.output.report import MAX_LISTED_NODES, count, escaped, node_list
from rpiomega.remote import titles

MAX_LOG_SIZE = 5_000_000  # bytes; a larger log is rotated to NAME.log.1
HEARTBEAT_INTERVAL = 30  # seconds between progress lines when there is no live table
PROGRESS_INTERVAL = 10  # the same for the first line, and while a node advances
STYLES = {"failed": "red", "done": "green", "stopped": "yellow"}


class Log:
    """A log file that only its owner can read. `error`: why a line could not be written; empty if all were."""

    def __init__(self, path: Path):
        self.path = path
        self.error = ""

    def write(self, text: str) -> None:
        """Append a text with a timestamp, escaped; its further lines are indented.

        Never raises: a full disk must not leave a node half configured.
        """
        with contextlib.suppress(OSError):  # there is no log yet, or another command has just rotated it
            if self.path.stat().st_size > MAX_LOG_SIZE:
                self.path.replace(f"{self.path}.1")
        entry = "\n  ".join(map(escaped, text[:MAX_LOG_SIZE].split("\n")))
        try:
            with open(self.path, "a", encoding="utf-8", opener=private) as file:
                file.write(f"{time.strftime('%Y-%m-%d %H:%M:%S')} {entry}\n")
        except OSError as error:
            self.error = error.strerror or str(error)


class Row:
    """The progress and result of one node. The node's worker calls its methods.

    `state`: waiting, running, done, failed or stopped. `changed`: the steps that changed something; `diffs`: their
    diffs. `notes`: messages to print when the run has ended.

    :param say: prints a line if the run lists each step
    :param emit: receives every event
    """

    def __init__(self, name: str, log_file: Path, say: Callable[[str], None], emit: Callable[[dict[str, Any]], None]):
        self.name = name
        self.position = ""  # such as "3 of 5"
        self.step = ""
        self.title = ""  # of the step, or of its current Salt state
        self.detail = ""  # progress within the step
        self.state = "waiting"
        self.error: NodeError | None = None
        self.changed: list[str] = []
        self.notes: list[str] = []
        self.diffs: dict[str, list[str]] = {}
        self.began = self.ended = 0.0
        self.log_file = log_file
        self._log = Log(log_file)
        self._group = ""
        self._board = ""
        self._say = say
        self._emit = emit

    def log(self, line: str) -> None:
        """Write a line to the node's log file."""
        self._log.write(line)
        if self._log.error:
            self._note(f"{self.log_file} is incomplete: {self._log.error}")

    def start(self, step: str) -> None:
        """Record that a step has started. `step`: a key of `titles.STEPS`, or words to show."""
        if self.step.startswith("state."):
            self.position = ""  # it has counted the states of that step
        self.step = step
        self.show(titles.STEPS.get(step, step))
        self.log(f"== {step}")

    def advance(self, number: int, total: int) -> None:
        """Record that the node has reached part `number` of `total`."""
        self.position = f"{number} of {total}"

    def show(self, title: str) -> None:
        """Replace the title of the current step, and clear its progress."""
        self.title = title
        self.detail = ""

    def event(self, event: dict[str, Any]) -> None:
        """Log an event of a job on the node, and update the row."""
        self._emit({**event, "node": self.name})
        kind = event["event"]
        step = event.get("step", "")
        if kind == "log":
            self.log(event["text"])
        elif kind == "facts":
            self._log_board(event)
        elif kind == "start":
            self.start(step)
            self.show(titles.step(step))
        elif kind == "progress":
            self._progress(event)
        elif kind == "state":
            self.advance(event["number"], event["total"])
            self.show(titles.state(event["sls"], event["id"]))
            self.log(f"state {event['sls']}: {event['id']}")
        elif kind == "state_failed":
            self.log(f"FAILED {event['id']}: {event['message']}")
        elif kind == "waiting":
            self.detail = event["text"]
            self.log(self.detail)
            self._say(f"{self.name}: {self.detail}")
        elif kind == "note":
            self.log(event["text"])
            self.notes.append(event["text"])
        elif kind == "done":
            self._done(step, event)
        elif kind in ("failed", "cancelled"):
            self.log(f"{kind} {step}: {event.get('message', '')}; {event.get('hint', '')}")

    def _log_board(self, facts: dict[str, Any]) -> None:
        """Log what the board is, once: a bug report needs that most when the board no longer answers."""
        board = ", ".join(str(facts[key]) for key in ("model", "system", "machine") if facts.get(key))
        if board != self._board:
            self._board = board
            self.log(f"board: {board}")

    def _note(self, note: str) -> None:
        if note not in self.notes:
            self.notes.append(note)

    def _done(self, step: str, event: dict[str, Any]) -> None:
        self.log(f"{step}: {event['status']} ({event['seconds']} s)")
        for line in event["diff"]:
            self.log(f"  {line}")
        if event["status"] != "ok":
            self.changed.append(step)
            self.diffs.setdefault(step, []).extend(event["diff"])
            self._say(f"{self.name}: {titles.step(step)}: {event['status']} ({event['seconds']} s)")
        for note in event["notes"]:
            self._note(note)

    def _progress(self, event: dict[str, Any]) -> None:
        """Handle the progress of a step: the live table shows each percent, plain lines only new groups."""
        group = f"{titles.progress(event['what'])} {event.get('group', '')}".strip()
        if group != self._group:
            self._group = group
            self.log(f"{event.get('step', '')}: {group}")
            self._say(f"{self.name}: {group}")
        percent = event.get("percent")
        self.detail = joined(f"{group} {percent:.0f} %" if percent else group, titles.amounts(event))

    @property
    def activity(self) -> str:
        """The current step and its progress."""
        return joined(self.position, self.title, self.detail)

    @property
    def seconds(self) -> float:
        """The time spent on the node."""
        return (self.ended or time.monotonic()) - self.began if self.began else 0.0


def joined(*parts: str) -> str:
    """Join the non-empty parts with colons."""
    return ": ".join(filter(None, parts))


def _stop(futures: list[Future[None]], on_interrupt: Callable[[], None]) -> None:
    """Keep the workers from starting another step. `timeout` and some shells send SIGINT twice, milliseconds apart."""
    while True:
        with contextlib.suppress(KeyboardInterrupt):
            on_interrupt()
            for future in futures:
                future.cancel()
            return


class Bulk:
    """Runs a function for each node and shows the progress. `Session.run` and `Session.bulk` create it."""

    def __init__(self, names: Iterable[str], log_folder: Path, jobs: int, console: Console):
        self.console = console
        self.live = console.is_terminal
        self.on_event: Callable[[dict[str, Any]], None] | None = None
        self.rows = {name: Row(name, log_folder / f"{name}.log", self._line, self._emit) for name in names}
        self._is_summarized = len(self.rows) > MAX_LISTED_NODES
        # One for each step that changed something, and one when a node ends.
        self.print_lines = not self.live and not self._is_summarized
        self.keep_table = True  # on the screen, after the run
        self.log_folder = log_folder
        self.jobs = jobs
        self.interrupted = False
        self._reported: dict[str, tuple[str, float]] = {}  # node -> its last printed activity, and its `seconds` then
        self._lock = threading.Lock()
        self._output_closed: Future[None] = Future()

    def run(self, work: Callable[[Row], object], on_interrupt: Callable[[], None]) -> bool:
        """Call `work(row)` for every node, `jobs` at a time, in the order given; return False if interrupted.

        An error ends only its node. Ctrl-C, or a closed output (``| head``), calls `on_interrupt` and waits until all
        workers have ended.
        """
        with ThreadPoolExecutor(max_workers=self.jobs) as workers:
            futures = []
            try:
                for row in self.rows.values():
                    futures.append(workers.submit(self._run_node, work, row))
                with self._display():
                    self._wait(futures)
            except KeyboardInterrupt:
                _stop(futures, on_interrupt)
                self.interrupted = True
                self._output(self.console.print, "stopping: waiting for steps that cannot be interrupted")
                wait(futures)
        return not self.interrupted

    @property
    def errors(self) -> dict[str, NodeError]:
        """The error of each node that failed."""
        return {name: row.error for name, row in self.rows.items() if row.error}

    def failed(self) -> list[Row]:
        """Return the rows of the nodes that failed, were stopped or never started."""
        return [row for row in self.rows.values() if row.state != "done"]

    def notes(self) -> list[str]:
        """Return one line for each distinct note, with its nodes. Of many that differ only in numbers, the first."""
        nodes_by_note: dict[str, list[str]] = {}
        for row in self.rows.values():
            for note in row.notes:
                nodes_by_note.setdefault(note, []).append(row.name)
        similar: dict[str, list[str]] = {}
        for note, names in nodes_by_note.items():
            similar.setdefault(re.sub(r"\d+", "", note), []).append(f"note: {note} ({node_list(names)})")
        lines = []
        for group in similar.values():
            lines += [f"{group[0]}, and {len(group) - 1} similar"] if len(group) > MAX_LISTED_NODES else group
        return lines

    def diffs(self) -> list[str]:
        """Return the lines of the unified diffs of all nodes."""
        lines = []
        for row in self.rows.values():
            for step, diff in row.diffs.items():
                lines += [f"--- {row.name}: {titles.STEPS.get(step, step)}", *diff]
        return lines

    def check(self) -> None:
        """Raise unless every node succeeded.

        :raises Stopped: the run was interrupted; its `__cause__` is the NodesFailed, if nodes had failed by then
        :raises NodesFailed: a node failed
        """
        failure = NodesFailed(self.errors, self.log_folder) if self.errors else None
        if failure and not self.interrupted:
            raise failure
        if self.interrupted or self.failed():
            stopped = Stopped()
            for row in self.failed():
                if row.step and not row.error:
                    stopped.add_note(f"{row.name}: stopped at: {row.title}")
            raise stopped from failure

    def _wait(self, futures: list[Future[None]]) -> None:
        ended: SimpleQueue[Future[None]] = SimpleQueue()
        for future in (*futures, self._output_closed):
            future.add_done_callback(ended.put)
        pending = set(futures)
        summary_due = time.monotonic() + HEARTBEAT_INTERVAL
        while pending:
            # With a timeout: a signal that arrives just before this thread blocks does not wake it.
            with contextlib.suppress(Empty):
                pending.discard(ended.get(timeout=1))
            if self._output_closed.done():
                raise KeyboardInterrupt
            if self.live:
                continue
            if not self._is_summarized:
                for row in self.rows.values():
                    self._print_activity(row)
            elif time.monotonic() >= summary_due:
                summary_due = time.monotonic() + HEARTBEAT_INTERVAL
                self._print_summary()

    def _print_summary(self) -> None:
        """Print the totals, and what most of the running nodes are doing."""
        titles_in_progress = Counter(row.title for row in self.rows.values() if row.state == "running")
        commonest = [f"{title} ({number})" for title, number in titles_in_progress.most_common(3)]
        self._print(joined(self._totals(), ", ".join(commonest)))

    def _totals(self) -> str:
        """Return a text such as ``20 done, 3 running, 1 failed``."""
        states = Counter(row.state for row in self.rows.values())
        return ", ".join(f"{number} {state}" for state, number in states.most_common())

    def _print_activity(self, row: Row) -> None:
        """Print what a running node is doing, if its next line is due."""
        activity = row.activity
        reported, reported_at = self._reported.get(row.name, ("", 0.0))
        interval = PROGRESS_INTERVAL if activity != reported else HEARTBEAT_INTERVAL
        if row.state == "running" and row.seconds - reported_at >= interval:
            self._reported[row.name] = (activity, row.seconds)
            self._print(f"{row.name}: {activity} [{row.seconds:.0f} s]")

    def _print_failed_state(self, event: dict[str, Any]) -> None:
        """Say at once that the run will fail. The result has the cause, once for all nodes."""
        row = self.rows[event["node"]]
        self._print(f"{row.name}: {event['id']} failed; the cause follows at the end, and is in {row.log_file}")

    def _run_node(self, work: Callable[[Row], object], row: Row) -> None:
        row.began = time.monotonic()
        row.state = "running"
        row.log(f"=== run of {time.strftime('%Y-%m-%d %H:%M:%S %z')}")
        try:
            work(row)
            row.state = "done"
            self._line(f"{row.name}: done ({row.seconds:.1f} s)")
        except NodeError as error:
            error.step = error.step or row.step
            error.message = error.message.removeprefix(f"{row.name}: ")  # the message begins with the name anyway
            row.error = error
            row.state = "failed"
            row.log(f"FAILED {error.step}: {error}")
            self._line(joined(row.name, row.title, "FAILED"))
        except Stopped:
            row.state = "stopped"
            row.log("stopped by the user")
        except Exception as error:  # noqa: BLE001 - an error on one node must not end the others
            row.log(traceback.format_exc())
            row.error = NodeError(f"{type(error).__name__}: {error}", BUG_HINT, row.step)
            row.state = "failed"
        finally:
            row.ended = time.monotonic()
            end = {"node": row.name, "event": "end", "state": row.state, "seconds": round(row.seconds, 1)}
            if row.error:
                end |= {"step": row.error.step, "message": row.error.message, "hint": row.error.hint}
            self._emit(end)

    def _emit(self, event: dict[str, Any]) -> None:
        """Pass an event to `on_event`, and print a failed state. The output of programs goes only to the log."""
        if event["event"] == "state_failed":
            self._print_failed_state(event)
        if self.on_event and event["event"] != "log":
            self._output(self.on_event, {**event, "time": round(time.time(), 3)})

    def _line(self, text: str) -> None:
        if self.print_lines:
            self._print(text)

    def _print(self, text: str) -> None:
        self._output(self.console.print, text, highlight=False, soft_wrap=True)

    def _output(self, write: Callable[..., None], *arguments: Any, **options: Any) -> None:
        with self._lock:
            if self._output_closed.done():
                return
            try:
                write(*arguments, **options)
            except (BrokenPipeError, SystemExit):  # rich turns a BrokenPipeError into SystemExit
                self._output_closed.set_result(None)

    def _display(self) -> contextlib.AbstractContextManager[object]:
        if not self.live:
            return contextlib.nullcontext()
        # Lines that are printed meanwhile appear above the table, unless their stream is a file or a pipe.
        return Live(
            get_renderable=self._table,
            console=self.console,
            refresh_per_second=4,
            transient=not self.keep_table,
            redirect_stdout=sys.stdout.isatty(),
            redirect_stderr=sys.stderr.isatty(),
        )

    def _table(self) -> Table:
        table = Table("node", "state", "time", "step", box=None)  # the column whose width varies comes last
        rows = list(self.rows.values())
        if self._is_summarized:
            table.caption = self._totals()
            rows = [row for state in ("failed", "running") for row in rows if row.state == state][:MAX_LISTED_NODES]
        for row in rows:
            state = Text(row.state, STYLES.get(row.state, ""))
            activity = count(len(row.changed), "change") if row.state == "done" and row.changed else row.activity
            table.add_row(row.name, state, f"{row.seconds:.0f} s", activity)
        return table
