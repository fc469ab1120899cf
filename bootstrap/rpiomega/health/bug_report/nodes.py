"""Asks the nodes for their part of a bug report."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from omega.health.facts import journal
from omega.health.facts.model import FactsRequest
from omega.health.facts.node import read_facts
from omega.health.facts.report import shown_address
from omega.system.process import parse_values
from rpiomega.errors import NodeError
from rpiomega.health.bug_report import phrases
from rpiomega.output.report import count
from rpiomega.remote import reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote

MAX_ITEMS = 20  # facts, and problems; a worker could send any number
MAX_ERRORS = 12  # lines for each source of the journal
# What any user can read, without Python. Device tree strings end with a NUL.
DESCRIBE = r"""
echo "board=$(tr -d '\0' 2>/dev/null </proc/device-tree/model)"
. /etc/os-release
echo "system=$PRETTY_NAME, $(uname -srm), $(python3 -I -V 2>/dev/null || echo no Python)"
echo "network=$(hostname -I 2>/dev/null)"
"""


@dataclass
class NodeReport:
    """What a node has told about itself; see `ReportFacts`. `has_agent`: it could run the agent."""

    facts: dict[str, str] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    has_agent: bool = False


def gather(session: Session, names: Sequence[str]) -> dict[str, NodeReport]:
    """Return the report of each node; that of an unreachable node says why. Raise Stopped if interrupted."""
    reports = {name: NodeReport() for name in names}

    def ask(row: Row) -> None:
        report = reports[row.name]
        row.start("ssh")
        remote = reach.board(session.pool, session.site, session.site.nodes[row.name], row.log, any_mark=True)
        report.facts["reached at"] = shown_address(remote.connect(session.wait))
        node = Node(remote, row.event)
        try:
            answer = node.query(read_facts, FactsRequest(["report"]))
        except NodeError:
            report.facts |= _describe_without_agent(remote)
            raise
        report.facts |= dict(list(answer.safe_lines.items())[:MAX_ITEMS])
        for label, problem in list(answer.unreadable.items())[:MAX_ITEMS]:
            report.facts[label] = f"error: {phrases.known(problem)}"
        report.errors = _journal_lines(answer.journal_errors)
        report.has_agent = True

    for name, error in session.run(names, ask, quiet=True, all_at_once=True).errors.items():
        reports[name].facts["not examined"] = phrases.known(error.message)
    return reports


def _describe_without_agent(remote: Remote) -> dict[str, str]:
    with contextlib.suppress(NodeError):
        values = parse_values(remote.run(DESCRIBE).stdout.decode(errors="replace"))
        network = " ".join(map(shown_address, values.get("network", "").split()))
        return {"board": values.get("board", ""), "system": values.get("system", ""), "network": network}
    return {}


def _journal_lines(errors: Sequence[journal.JournalError]) -> list[str]:
    """Return for each source its last errors. Of those with the same known phrases, return the last with a count."""
    lines = []
    for source in journal.SOURCES:
        times: dict[str, list[float]] = {}
        for error in [error for error in errors if error.source == source][-journal.SEARCHED_ENTRIES :]:
            text = phrases.known(error.message)
            times[text] = [*times.pop(text, []), error.at]  # moves the key to the end
        for text, all_times in list(times.items())[-MAX_ERRORS:]:
            lines.append(f"{_local_time(all_times[-1])} {source}: {text} ({count(len(all_times), 'time')})")
    return lines


def _local_time(at: float) -> str:
    with contextlib.suppress(OverflowError, OSError, ValueError):
        return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at))
    return "at an invalid time"
