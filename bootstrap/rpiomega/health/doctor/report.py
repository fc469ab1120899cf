"""Prints the doctor's findings, as text or as JSON."""

from __future__ import annotations

import json
import re
from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING

from rich.console import Console

from rpiomega.health.finding import SEVERITIES, Finding, print_findings
from rpiomega.remote.report import count

if TYPE_CHECKING:
    from rpiomega.health.doctor.run import Doctor


def text(out: Console, findings: list[Finding], nodes: int, seconds: float, finished: bool = True) -> None:
    """Print the findings and a summary line. A finding that several nodes share is printed once.

    :param nodes: number of nodes that were examined
    :param finished: False if the user interrupted the command
    """
    groups: dict[Finding, list[str]] = {}
    for finding in findings:
        template = replace(finding, node="", hint=finding.hint.replace(finding.node, "NODE"), fix="")
        groups.setdefault(template, []).append(finding.node)
    print_findings(out, (_for_nodes(template, names) for template, names in groups.items()))
    totals = Counter(finding.severity for finding in findings)
    problems = ", ".join(count(totals[severity], severity) for severity in SEVERITIES if totals[severity])
    summary = f"{count(nodes, 'node')} examined in {seconds:.1f} s: {problems or 'no problems'}"
    out.print(summary if finished else f"interrupted, {count(nodes, 'node')} examined", highlight=False)


def _for_nodes(template: Finding, names: list[str]) -> Finding:
    """Return a finding with `names` in place of NODE. For `salt`, several names become a list target (-L)."""
    hint = template.hint
    if len(names) > 1:
        hint = re.sub(r"\bsalt ('?)NODE\1(?= )", f"salt -L '{','.join(names)}'", hint)
    message = f"{template.check}: {template.message}"
    return replace(template, node=", ".join(names), message=message, hint=hint.replace("NODE", " ".join(names)))


def as_json(findings: list[Finding], doctor: Doctor, fixed: dict[str, list[str]], seconds: float) -> str:
    """Return one JSON document with ``findings``, ``seconds``, and by node ``facts``, ``ports`` and ``fixed``.

    Each probe in ``ports`` has ``blocked``: a key of `ports.CAUSES`, or "" if the port is reachable.
    """
    probes = {
        node: [{**probe, "blocked": doctor.ports.blocked(node, probe)} for probe in node_probes]
        for node, node_probes in doctor.ports.probes.items()
    }
    return json.dumps(
        {
            "findings": [finding.as_dict() for finding in findings],
            "facts": doctor.facts,
            "ports": probes,
            "fixed": fixed,
            "seconds": round(seconds, 1),
        },
        indent=2,
    )
