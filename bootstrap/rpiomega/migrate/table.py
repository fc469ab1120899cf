"""What `rpiomega import` shows before it asks."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

from omega.apps.data.storage import UNKNOWN_SIZE
from omega.plans import permission_summary
from omega.plans.cluster import SiteFacts
from omega.system import units
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import LEFT, DataPath
from rpiomega.output.report import aligned

HEADER = ("PROJECT", "NODE", "NAMES", "MOUNT", "SIZE", "DATA")


def lines(host: OldHost, candidates: Sequence[Candidate], site: SiteFacts) -> Iterator[str]:
    """Yield the table of the projects that can be imported, then what will differ, and why the others stay."""
    possible = [candidate for candidate in candidates if not candidate.problems]
    if possible:
        yield from aligned([HEADER, *(row for candidate in possible for row in _rows(candidate))])
    for candidate in possible:
        if candidate.notes or candidate.permissions:
            yield ""
            yield f"{candidate.name}:"
            yield from (f"  {note}" for note in dict.fromkeys(candidate.notes))
        if candidate.permissions:
            yield "  it keeps these permissions:"
            yield from (f"  {line}" for line in permission_summary.lines(candidate.permissions, site, candidate.node))
    for candidate in candidates:
        if candidate.problems:
            yield ""
            yield f"{candidate.name} cannot be imported, and keeps running on {host.name}:"
            yield from (f"  {problem}" for problem in dict.fromkeys(candidate.problems))
    if host.survey.loose:
        names = ", ".join(container.name for container in host.survey.loose)
        yield ""
        yield f"These containers have no Compose project, and stay as they are unless you name them: {names}"


def _rows(candidate: Candidate) -> Iterator[tuple[str, ...]]:
    own = [(candidate.name, candidate.node)]
    data = [(item.label, _size(item), item.outcome) for item in candidate.data]
    data += [(label, "", LEFT) for label in candidate.left]
    if candidate.is_resumed:
        data = [("", "", "copied by the interrupted import")]
    for project, name, mount in itertools.zip_longest(own, candidate.names or ["-"], data or [("-", "", "")]):
        yield (*(project or ("", "")), name or "", *(mount or ("", "", "")))


def _size(item: DataPath) -> str:
    if not item.origin:
        return ""
    return "large" if item.facts.size == UNKNOWN_SIZE else units.size(item.facts.size)
