"""Prints the doctor's findings, as text or as JSON."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import asdict, fields
from typing import Any

from rich.console import Console

from omega.health.facts.model import DamageFacts, ExaminationFacts, NodeFacts
from rpiomega.health.doctor.run import Diagnosis
from rpiomega.output.finding import SEVERITIES
from rpiomega.output.finding_list import print_findings
from rpiomega.output.report import count


def text(out: Console, diagnosis: Diagnosis, seconds: float) -> None:
    """Print the findings and a summary."""
    print_findings(out, diagnosis.findings)
    totals = Counter(finding.severity for finding in diagnosis.findings)
    problems = ", ".join(count(totals[severity], severity) for severity in SEVERITIES if totals[severity])
    examined = count(len(diagnosis.facts), "node")
    out.print(f"{examined} examined in {seconds:.1f} s: {problems or 'no problems'}", highlight=False)
    out.print("not examined: the apps, the swarm and Consul (`rpiomega status`)", highlight=False)


def as_json(diagnosis: Diagnosis, seconds: float) -> str:
    """Return one JSON document with ``findings``, ``seconds``, and by node ``facts`` and ``ports``."""
    return json.dumps(
        {
            "findings": [finding.as_dict() for finding in diagnosis.findings],
            "facts": {node: _examined(facts) for node, facts in diagnosis.facts.items()},
            "ports": {
                node: [{**asdict(endpoint), "result": result} for endpoint, result in results.items()]
                for node, results in diagnosis.probes.items()
            },
            "seconds": round(seconds, 1),
        },
        indent=2,
    )


def _examined(facts: NodeFacts) -> dict[str, Any]:
    """Return the facts that the doctor evaluates. The defaults of other sections would pass for findings."""
    names = [field.name for section in (ExaminationFacts, DamageFacts) for field in fields(section)]
    values = asdict(facts)
    return {name: values[name] for name in (*names, "usage", "services", "file_systems", "pool")}
