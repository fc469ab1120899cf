"""Apply Salt states with each node's own `salt-call`, and summarize the results."""

from __future__ import annotations

import json
import textwrap
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any

from omega.system import mask
from omega.system.pillar import OURS_ONLY
from omega.system.schema import Keys
from rpiomega.errors import ChecksFailed, NodeError, about_node, on_interrupt
from rpiomega.output import report
from rpiomega.remote import boundary, titles
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import salt_folders

TIMEOUT = 4 * 3600.0  # seconds; a last resort, because each state has its own timeouts
# A number makes Salt wait for up to that many other state runs. With True, Salt 3008 queues the job and returns.
QUEUE = 10
# Syncs outdated modules. The highstate begins with this SLS; a run of named states has to include it.
SYNC_MODULES = "rpiomega.modules"
# The states that decide which nodes may connect, which are scraped and shown, and which learn that they were removed.
ADMISSION = "firewall,wireguard,monitoring,dashboard,backup.server"
# The comment of a state that did not run (salt/state.py, call_chunk).
REQUISITE_FAILED = "One or more requisite failed"
# Salt quotes the rendered lines around an error, which may contain secrets (salt.utils.stringutils.get_context).
QUOTED_LINES = "\n\n---\n"
MAX_FAILURE_LINES = 12
MAX_CHANGE_WIDTH = 100
StateResult = Annotated[dict[str, Any], Keys({}, __run_num__=int, warnings=list[Any])]


@dataclass(frozen=True)
class StateEntry:
    """A change or warning with the state's title, or a failure with its ID. Passwords in the message are masked."""

    state: str
    message: str


@dataclass
class StateRun:
    """The result of `state.apply` on one node. `skipped`: the number of states whose requisite failed."""

    total: int = 0
    skipped: int = 0
    changes: list[StateEntry] = field(default_factory=list)
    warnings: list[StateEntry] = field(default_factory=list)
    failures: list[StateEntry] = field(default_factory=list)


def parse(returned: Any) -> StateRun:
    """Return the StateRun for the return value of `state.apply`. Anything but a mapping of states is a failure."""
    if not (returned and isinstance(returned, dict) and all(isinstance(state, dict) for state in returned.values())):
        # Salt returns a list of messages if the pillar or an SLS file cannot be rendered.
        message = _text(returned) if returned else "Salt returned no states"
        return StateRun(failures=[StateEntry("state.apply", message)])
    boundary.decode(dict[str, StateResult], returned, "state.apply")
    run = StateRun(total=len(returned))
    for key, state in sorted(returned.items(), key=lambda item: item[1].get("__run_num__") or 0):
        name = str(state.get("__id__") or key)
        comment = _text(state.get("comment", ""))
        result = state.get("result", False)  # None: the state would make changes
        title = titles.state(str(state.get("__sls__", "")), name)
        run.warnings += [StateEntry(title, _text(warning)) for warning in state.get("warnings") or ()]
        if result is False and comment.startswith(REQUISITE_FAILED):
            run.skipped += 1
        elif result is False:
            run.failures.append(StateEntry(name, _stderr(state) or comment))
        elif result is None or state.get("changes"):
            beginning = (comment or name)[: report.MAX_LINE]  # textwrap needs quadratic time for some texts
            run.changes.append(StateEntry(title, textwrap.shorten(beginning, MAX_CHANGE_WIDTH, placeholder=" ...")))
    if run.skipped and not run.failures:
        run.failures.append(StateEntry("state.apply", f"{report.count(run.skipped, 'state')} did not run"))
    return run


def _stderr(state: dict[str, Any]) -> str:
    """Return the error output of a `cmd` state, whose comment only repeats the command; "" for other states."""
    changes = state.get("changes")
    return _text(changes.get("stderr") or "") if isinstance(changes, dict) else ""


def _text(value: Any) -> str:
    return "\n".join(mask.masked(str(item)) for item in (value if isinstance(value, list) else [value])).strip()


def _call(node: Node, **arguments: Any) -> StateRun:
    """Call `state.apply`, and write its complete result to the node's log."""
    returned = node.call("state.apply", queue=QUEUE, detach=True, timeout=TIMEOUT, **arguments)
    if isinstance(returned, list):
        returned = [str(error).partition(QUOTED_LINES)[0] for error in returned]
    node.on_event({"event": "log", "text": json.dumps(mask.masked(_without_owners_changes(returned)), indent=2)})
    return parse(returned)


def _without_owners_changes(returned: Any) -> Any:
    """Hide the changes of the owner's states: the diff of a file may show a secret from the pillar."""
    if not isinstance(returned, dict):
        return returned
    ours = salt_folders.formula_states()
    hidden = {}
    for key, state in returned.items():
        if isinstance(state, dict) and state.get("changes") and str(state.get("__sls__")).split(".")[0] not in ours:
            hidden[key] = {**state, "changes": mask.HIDDEN}
    return returned | hidden


def mods(names: Sequence[str]) -> str | None:
    """Return the argument `mods` of `state.apply` for these SLS names; None, which is the highstate, for none."""
    return ",".join([SYNC_MODULES, *names]) if names else None


def apply_states(node: Node, names: Sequence[str] = (), **arguments: Any) -> StateRun:
    """Apply the named states on one node, by default all of rpiomega. Raise NodeError if a state fails."""
    run = _call(node, mods=mods(names), pillar=OURS_ONLY, **arguments)
    if failures := run.failures:
        first = failures[0]
        more = f" (and {len(failures) - 1} more)" if len(failures) > 1 else ""
        hint = f"on the node: sudo salt-call state.apply {','.join(names)}".strip()
        raise NodeError(f"{first.state}: {' '.join(first.message.split())}{more}", hint)
    return run


def apply_on_node(session: Session, name: str, sls: Sequence[str]) -> None:
    """Connect to a node and run `apply_states` with live progress. Raise its NodeError, which names the node."""
    bulk = session.run([name], lambda row: apply_states(session.node(name, row), sls), quiet=True)
    if bulk.errors:
        with about_node(name):
            raise bulk.errors[name]
    bulk.check()


def apply_highstate(
    session: Session, names: Iterable[str], connect: Callable[[Row], Node] | None = None, **arguments: Any
) -> dict[str, StateRun]:
    """Apply the highstate on nodes at the same time, with live progress; return node -> result.

    An error on one node, such as a failed SSH connection, is a failure in that node's result.

    :param connect: returns the connection for a row, in place of `Session.node`
    :param arguments: for `state.apply`, such as ``test=True``, or `mods` for only these states
    :raises Stopped: the user interrupted the run
    """
    runs: dict[str, StateRun] = {}
    # `state.apply` ignores this argument. It keeps the call from reattaching to a run for an older site file.
    run_id = uuid.uuid4().hex

    def apply(row: Row) -> None:
        node = connect(row) if connect else session.node(row.name, row)
        runs[row.name] = run = _call(node, run_id=run_id, **arguments)
        row.advance(run.total, run.total)
        row.show(f"{len(run.changes)} {'would change' if session.dry_run else 'changed'}, {len(run.failures)} failed")
        if run.failures:
            raise NodeError(f"{report.count(len(run.failures), 'state')} failed")

    with on_interrupt("The states that have started continue on the nodes."):
        bulk = session.run(names, apply, quiet=True, all_at_once=True)
    for name, error in bulk.errors.items():
        message = f"{error.message}\nnext: {error.hint}" if error.hint else error.message
        runs.setdefault(name, StateRun(failures=[StateEntry(titles.step(error.step), message)]))
    return {name: runs[name] for name in bulk.rows}


def failed_nodes(runs: dict[str, StateRun]) -> list[str]:
    """Return the nodes that have a failure."""
    return [name for name, run in runs.items() if run.failures]


def group(runs: dict[str, StateRun], entries: Callable[[StateRun], list[StateEntry]]) -> dict[StateEntry, list[str]]:
    """Return each distinct entry with the nodes that have it. `entries` selects the list of a run.

    Many states begin their message with the node's name. That prefix is removed, so that equal messages match.
    """
    nodes: dict[StateEntry, list[str]] = {}
    for name, run in runs.items():
        distinct = {StateEntry(entry.state, entry.message.removeprefix(f"{name}: ")): None for entry in entries(run)}
        for entry in distinct:
            nodes.setdefault(entry, []).append(name)
    return nodes


def lines(runs: dict[str, StateRun], dry_run: bool = False, changes: bool = True) -> list[str]:
    """Return the lines that list the `changes`, warnings and failures, each once."""

    def heading(label: str, entry: StateEntry, names: list[str]) -> str:
        return f"{label} {entry.state} ({report.node_list(names, among=runs)})"

    output = []
    for entry, names in group(runs, lambda run: run.changes if changes else []).items():
        output.append(f"{heading('would change' if dry_run else 'changed', entry, names)}: {entry.message}")
    for entry, names in group(runs, lambda run: run.warnings).items():
        output.append(f"{heading('warning', entry, names)}: {' '.join(entry.message.split())}")
    for entry, names in group(runs, lambda run: run.failures).items():
        message = entry.message.splitlines()
        if len(message) > MAX_FAILURE_LINES:
            message[MAX_FAILURE_LINES // 2 : -MAX_FAILURE_LINES // 2] = ["... (see the log)"]
        output += [f"{heading('FAILED', entry, names)}:", *(f"  {line}" for line in message)]
    return output


def summary(runs: dict[str, StateRun], dry_run: bool = False) -> str:
    """Return the totals of all nodes: ``3 nodes, 160 states: 2 changed, 0 failed``.

    A failure that several nodes share counts once, as in `lines`: for example, every manager reports a stack's error.
    """
    results = runs.values()
    counts = [
        f"{sum(len(run.changes) for run in results)} {'would change' if dry_run else 'changed'}",
        f"{len(group(runs, lambda run: run.failures))} failed",
    ]
    if skipped := sum(run.skipped for run in results):
        counts.append(f"{skipped} skipped")
    total = report.count(sum(run.total for run in results), "state")
    return f"{report.count(len(runs), 'node')}, {total}: {', '.join(counts)}"


def print_result(session: Session, runs: dict[str, StateRun], started: float, changes: bool = True) -> None:
    """Print the `lines` and the `summary` of a run that began at the monotonic time `started`.

    :param changes: list them, and do not only count them
    :raises ChecksFailed: a node has a failure
    """
    totals = f"{summary(runs, session.dry_run)} in {time.monotonic() - started:.0f} s"
    session.say(*lines(runs, session.dry_run, changes), f"{totals}; logs: {session.log_folder}")
    if failed_nodes(runs):
        raise ChecksFailed
