"""Prints findings."""

from __future__ import annotations

from collections.abc import Iterable

from rich.console import Console
from rich.text import Text

from rpiomega.output.finding import SEVERITIES, Finding, grouped
from rpiomega.output.report import local, printable


def print_findings(out: Console, findings: Iterable[Finding]) -> None:
    """Print each cause with its consequences and its hint. Text from the nodes has its control characters escaped."""
    for finding, consequences in grouped(findings):
        text = Text.assemble(
            (finding.severity, SEVERITIES[finding.severity]),
            " ",
            (printable(finding.node), "bold"),
            f": {printable(local(finding.message))}\n",
            *(f"  - {printable(local(line))}\n" for line in consequences),
            f"  hint: {printable(finding.hint)}",
        )
        out.print(text, soft_wrap=True)
