"""A problem that `rpiomega status`, `rpiomega doctor` or `rpiomega backup status` reports."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING

from rpiomega.output.report import node_list

if TYPE_CHECKING:
    from rpiomega.health.site_outline import AnySite

# Severity -> its style, the most severe first.
SEVERITIES = {"error": "bold red", "warning": "yellow", "note": "dim"}
# The checks whose errors have a hint that is an alternative to that of their cause.
OWN_HINT = ("replica-down", "swarm-quorum")
_NODE_LIST = re.compile(r"\b(apply|bootstrap|doctor|drill|now|on|status) NODE")  # where a hint can name several nodes


@dataclass(frozen=True)
class Finding:
    """One problem on one node.

    :param check: stable ID of the check, for scripts and tests
    :param severity: a key of SEVERITIES; only errors make a command fail
    :param message: what is wrong, in one line
    :param hint: what to type or do
    :param cause: the offline node of which this problem is a consequence, or ""
    """

    node: str
    check: str
    severity: str
    message: str
    hint: str
    cause: str = ""

    def as_dict(self) -> dict[str, str]:
        """Return the finding as JSON data."""
        return asdict(self)


def ordered(findings: Iterable[Finding]) -> list[Finding]:
    """Return findings sorted by severity (errors first), node and check."""
    severities = list(SEVERITIES)
    return sorted(findings, key=lambda finding: (severities.index(finding.severity), finding.node, finding.check))


def grouped(findings: Iterable[Finding]) -> list[tuple[Finding, list[str]]]:
    """Return one finding for each cause, with a line for each of its consequences.

    Findings that differ only in their node become one, whose `node` lists all of them.
    """
    findings = list(findings)
    consequences = dict[str, list[str]]()
    for finding in findings:
        if finding.cause:
            consequences.setdefault(finding.cause, []).append(_as_consequence(finding))
    groups = dict[Finding, list[Finding]]()
    for finding in [finding for finding in findings if not finding.cause]:
        hint = re.sub(rf"(?<![\w-]){re.escape(finding.node)}(?![\w-])", "NODE", finding.hint)
        is_cause = finding.node in consequences
        groups.setdefault(finding if is_cause else replace(finding, node="", hint=hint), []).append(finding)
    result = []
    for template, (first, *others) in groups.items():
        lines = consequences.pop(first.node, [])
        names = [first.node, *(finding.node for finding in others if finding.node != first.node)]
        if len(names) > 1:
            hint = _NODE_LIST.sub(r"\1 NODES", template.hint).replace("NODES", " ".join(names))
            first = replace(first, node=node_list(names), hint=hint)
        result.append((first, list(dict.fromkeys(lines))))
    return result


def _as_consequence(finding: Finding) -> str:
    if finding.check in OWN_HINT and finding.severity == "error":
        return f"{finding.message} ({finding.hint})"
    return finding.message


def apply_hint(*nodes: str) -> str:
    """Return the command that applies the states to `nodes`, or to all nodes if none is given."""
    return " ".join(["rpiomega apply", *nodes])


def up_hint(site: AnySite, nodes: list[str]) -> str:
    """Return the command that sets up new nodes: the boards among `nodes`, or else the cloud nodes."""
    boards = [name for name in nodes if not site.all_nodes[name].cloud]
    return f"rpiomega up {' '.join(boards)}" if boards else f"rpiomega cloud up {' '.join(nodes)}"
