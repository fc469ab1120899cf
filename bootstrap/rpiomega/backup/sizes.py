"""The size of each node's repository in the bucket, from the nodes' backup reports."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rpiomega.node.backup import BackupState
from rpiomega.site import Site

CLOCK_TOLERANCE = 3600  # seconds by which a clock may have been set back since a report


@dataclass(frozen=True)
class StoredSize:
    """Size of a repository. `bytes` includes `hidden_bytes`; `problem` says why the size is unknown."""

    bytes: int | None = None
    hidden_bytes: int | None = None
    problem: str = ""
    age: float = field(default=math.inf, compare=False)


def stored_sizes(names: list[str], facts: Mapping[str, BackupState], site: Site) -> dict[str, StoredSize]:
    """Return the repository size of each node in `names`.

    If `names` covers the site, the result includes the repositories of removed nodes, which still occupy the bucket.

    :param facts: the backup state of each node that was reached
    """
    reported = _newest_reports(facts, site.master.name)
    sizes = {name: reported.get(name) or StoredSize(problem=_problem(facts.get(name))) for name in names}
    if set(site.nodes) <= set(names):
        sizes.update({name: size for name, size in reported.items() if name not in site.nodes})
    return sizes


def _newest_reports(facts: Mapping[str, BackupState], master: str) -> dict[str, StoredSize]:
    """Return the newest size of each repository. Only the master may report on another node."""
    sizes: dict[str, StoredSize] = {}
    for reporter, backup in facts.items():
        report = _mapping(backup.state.get("stored"))
        age: float = _number(backup.now) - _number(report.get("at"))
        if age < -CLOCK_TOLERANCE:
            age = math.inf  # dated by a wrong clock; it must not outrank every later report
        for name, entry in _mapping(report.get("nodes")).items():
            if reporter in (name, master) and (name not in sizes or age < sizes[name].age):
                totals = _mapping(entry)
                sizes[name] = StoredSize(_number(totals.get("bytes")), _number(totals.get("hidden_bytes")), age=age)
    return sizes


def _problem(backup: BackupState | None) -> str:
    if not backup:
        return "the node was not reached"
    return str(_mapping(backup.state.get("stored")).get("problem") or "the next backup measures it")


def _number(value: Any) -> int:
    """Return a non-negative number from a node's report, or 0 for any other value."""
    return int(value) if isinstance(value, (int, float)) and 0 <= value < 1 << 62 else 0


def _mapping(value: Any) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}
