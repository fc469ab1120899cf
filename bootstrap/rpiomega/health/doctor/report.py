"""Prints the doctor's findings, as text and as JSON."""

from __future__ import annotations

import json
import re
from collections import Counter
from typing import TYPE_CHECKING, Any

from rich.console import Console

from rpiomega.health.doctor.finding import Finding
from rpiomega.health.doctor.ports import explain
from rpiomega.remote.report import count

if TYPE_CHECKING:
    from rpiomega.health.doctor.run import Doctor

STYLES = {"error": "bold red", "warning": "yellow", "note": "dim"}


def text(out: Console, findings: list[Finding], nodes: int, seconds: float, finished: bool = True) -> None:
    """Print the findings, equal ones of several nodes once, and a last line with their numbers.

    :param nodes: how many were examined
    :param finished: False if the user interrupted it
    """
    groups: dict[tuple[str, ...], list[str]] = {}
    for found in findings:
        hint = found.hint.replace(found.node, "NODE")
        groups.setdefault((found.severity, found.check, found.what, found.why, hint), []).append(found.node)
    for (severity, check, what, why, hint), names in groups.items():
        out.print(f"[{STYLES[severity]}]{severity}[/] [bold]{', '.join(names)}[/]: {check}: ", end="", highlight=False)
        out.print(what, markup=False, highlight=False, soft_wrap=True)
        out.print(f"  why:  {why}", markup=False, highlight=False, soft_wrap=True)
        out.print(f"  hint: {_of_all(hint, names)}", markup=False, highlight=False, soft_wrap=True)
    counted = Counter(found.severity for found in findings)
    numbers = ", ".join(count(counted[name], name) for name in STYLES if counted[name])
    end = f"{count(nodes, 'node')} examined in {seconds:.1f} s: {numbers or 'nothing found'}"
    out.print(end if finished else f"interrupted, {count(nodes, 'node')} examined", highlight=False)


def _of_all(hint: str, names: list[str]) -> str:
    """Return a hint with the nodes' names in place of NODE; for `salt` several names become a list (-L)."""
    if len(names) > 1:
        hint = re.sub(r"\bsalt ('?)NODE\1(?= )", f"salt -L '{','.join(names)}'", hint)
    return hint.replace("NODE", " ".join(names))


def as_json(findings: list[Finding], doctor: Doctor, fixed: dict[str, list[str]], seconds: float) -> str:
    """Return everything as one JSON document: findings, facts and port tries per node, what was fixed."""
    return json.dumps(
        {
            "findings": [found.as_dict() for found in findings],
            "facts": doctor.facts,
            "ports": {node: [_judged(node, one, doctor) for one in tries] for node, tries in doctor.tried.items()},
            "fixed": fixed,
            "seconds": round(seconds, 1),
        },
        indent=2,
    )


def _judged(node: str, one: dict[str, Any], doctor: Doctor) -> dict[str, Any]:
    """Return a port try with ``blocked``: why it counts as blocked, empty if it does not."""
    target, sender = doctor.listened[one["to"]], doctor.listened[node]
    return {**one, "blocked": explain(one, node, doctor.held.get(one["to"]), target, sender)}
