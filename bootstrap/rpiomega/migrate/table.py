"""What `rpiomega import` shows before it asks, in detail or as a summary, and the findings that it repeats."""

from __future__ import annotations

import itertools
import re
from collections.abc import Collection, Iterator, Sequence

from omega.apps.data.storage import UNKNOWN_SIZE
from omega.apps.model.permissions import is_root
from omega.plans import permission_summary
from omega.plans.cluster import SiteFacts
from omega.system import units
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import COPIED, LEFT, DataPath
from rpiomega.migrate.note import Note
from rpiomega.output.report import aligned

HEADER = ("PROJECT", "NODE", "NAMES", "MOUNT", "SIZE", "DATA")
MAX_DETAILS = 30  # lines; more are summarized
MAX_SUBJECTS = 2  # of one project in a line of the summary
# A finding begins with a verdict in capitals, such as NOT COPIED or WILL FAIL; a subject may precede it.
_FINDING = re.compile(r"(^|: )[A-Z]{3,} [A-Z]{3,}\b")


def lines(host: OldHost, candidates: Sequence[Candidate], site: SiteFacts, details: bool = False) -> Iterator[str]:
    """Yield the table of the projects that can be imported, then what will differ, and why the others stay.

    :param details: print each mount and note, however many there are
    """
    if possible := [candidate for candidate in candidates if not candidate.problems]:
        text = list(_details(possible, site))
        if details or len(text) <= MAX_DETAILS:
            yield from text
        else:
            yield from _summary(sorted(possible, key=lambda candidate: candidate.name), site)
    yield from _refusals(host, candidates)
    if host.survey.loose:
        names = ", ".join(container.name for container in host.survey.loose)
        yield ""
        yield f"These containers have no Compose project, and stay as they are unless you name them: {names}"


def open_findings(imported: Sequence[Candidate], cron_lines: Sequence[str]) -> list[str]:
    """Return the lines that repeat the plan's findings after an import, which has resolved none of them."""
    texts = []
    for candidate in imported:
        texts += [f"{candidate.name}: {label}: {LEFT}" for label in candidate.left]
        texts += [f"{candidate.name}: {note}" for note in dict.fromkeys(candidate.notes)]
    texts += [line.strip() for line in cron_lines]
    findings = [f"  {text}" for text in texts if _FINDING.search(text)]
    return ["these findings still need your attention:", *findings] if findings else []


def _details(candidates: Sequence[Candidate], site: SiteFacts) -> Iterator[str]:
    yield from _table(candidates, is_short=False)
    for candidate in candidates:
        if candidate.notes or candidate.permissions:
            yield ""
            yield f"{candidate.name}:"
            yield from (f"  {note}" for note in dict.fromkeys(candidate.notes))
        if candidate.permissions:
            yield "  it keeps these permissions:"
            yield from (f"  {line}" for line in permission_summary.lines(candidate.permissions, site, candidate.node))


def _summary(candidates: Sequence[Candidate], site: SiteFacts) -> Iterator[str]:
    yield from _table(candidates, is_short=True)
    yield ""
    yield "In short; --details shows each mount, name and note:"
    yield from (f"  {line}" for line in _merged_notes(candidates))
    if permissions := _merged_permissions(candidates, site):
        yield ""
        yield "They keep these permissions:"
        yield from permissions


def _refusals(host: OldHost, candidates: Sequence[Candidate]) -> Iterator[str]:
    by_problems: dict[tuple[str, ...], list[str]] = {}
    for candidate in candidates:
        if candidate.problems:
            by_problems.setdefault(tuple(dict.fromkeys(candidate.problems)), []).append(candidate.name)
    for problems, names in by_problems.items():
        verb = "keeps" if len(names) == 1 else "keep"
        yield ""
        yield f"{', '.join(names)} cannot be imported, and {verb} running on {host.name}:"
        yield from (f"  {problem}" for problem in problems)


def _table(candidates: Sequence[Candidate], is_short: bool) -> list[str]:
    return aligned([HEADER, *(row for candidate in candidates for row in _rows(candidate, is_short))])


def _rows(candidate: Candidate, is_short: bool) -> Iterator[tuple[str, ...]]:
    """`is_short`: the names share a row, and so do the mounts that are copied."""
    names = candidate.names or ["-"]
    if is_short:
        names = [_abridged(names, 1)]
    data = [(item.label, _size([item]), item.outcome) for item in candidate.data]
    copied = [item for item in candidate.data if item.outcome == COPIED]
    if is_short and len(copied) > 1:
        data = [(f"{len(copied)} mounts", _size(copied), COPIED), *(row for row in data if row[2] != COPIED)]
    data += [(label, "", LEFT) for label in candidate.left]
    if candidate.is_resumed:
        data = [("", "", "copied by the interrupted import")]
    own = [(candidate.name, candidate.node)]
    for project, name, mount in itertools.zip_longest(own, names, data or [("-", "", "")]):
        yield (*(project or ("", "")), name or "", *(mount or ("", "", "")))


def _size(items: Collection[DataPath]) -> str:
    sizes = [item.facts.size for item in items if item.origin]
    if not sizes:
        return ""
    return "large" if UNKNOWN_SIZE in sizes else units.size(sum(sizes))


def _merged_notes(candidates: Sequence[Candidate]) -> Iterator[str]:
    """Yield a line for each topic, and then for each note that has no short form."""
    topics: dict[str, dict[str, list[str]]] = {}
    others: dict[str, list[str]] = {}
    for candidate in candidates:
        for note in dict.fromkeys(candidate.notes):
            if isinstance(note, Note):
                topics.setdefault(note.topic, {}).setdefault(candidate.name, []).extend(note.subjects)
            else:
                others.setdefault(note, []).append(candidate.name)
    for topic, projects in topics.items():
        by_subjects: dict[str, list[str]] = {}
        for name, subjects in projects.items():
            by_subjects.setdefault(_abridged(subjects, MAX_SUBJECTS), []).append(name)
        parts = [_qualified(", ".join(names), subjects) for subjects, names in by_subjects.items()]
        yield f"{topic}: {'; '.join(parts)}"
    for note, names in others.items():
        yield f"{', '.join(names)}: {note}"


def _merged_permissions(candidates: Sequence[Candidate], site: SiteFacts) -> list[str]:
    """Return a line for each effect, with all its permissions and their projects. Root access comes last."""
    effects: dict[tuple[str, str], dict[str, list[str]]] = {}
    for candidate in candidates:
        for name, effect in candidate.permissions.items():
            node = candidate.node if is_root(effect) else ""  # what root controls depends on its node
            effects.setdefault((node, effect), {}).setdefault(name, []).append(candidate.name)
    found = []
    for (node, effect), users in sorted(effects.items()):
        names = "; ".join(_qualified(name, ", ".join(projects)) for name, projects in users.items())
        found += permission_summary.lines({f"{names}:": effect}, site, node)
    return found


def _abridged(items: Sequence[str], limit: int) -> str:
    distinct = list(dict.fromkeys(items))
    more = f" +{len(distinct) - limit}" if len(distinct) > limit else ""
    return ", ".join(distinct[:limit]) + more


def _qualified(text: str, remark: str) -> str:
    return f"{text} ({remark})" if remark else text
