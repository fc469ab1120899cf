"""A problem that `rpiomega status`, `rpiomega doctor` or `rpiomega backup status` reports."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass

from rich.console import Console
from rich.text import Text

from rpiomega.remote.report import local, printable
from rpiomega.site import Site

# Severity -> its style, the most severe first.
SEVERITIES = {"error": "bold red", "warning": "yellow", "note": "dim"}


@dataclass(frozen=True)
class Finding:
    """One problem on one node.

    :param check: stable ID of the check, for scripts and tests
    :param severity: a key of SEVERITIES; only errors make a command fail
    :param message: what is wrong, in one line
    :param hint: what to type or do
    """

    node: str
    check: str
    severity: str
    message: str
    hint: str

    def as_dict(self) -> dict[str, str]:
        """Return the finding as JSON data."""
        return asdict(self)


def ordered(findings: Iterable[Finding]) -> list[Finding]:
    """Return findings sorted by severity (errors first), node and check."""
    severities = list(SEVERITIES)
    return sorted(findings, key=lambda finding: (severities.index(finding.severity), finding.node, finding.check))


def print_findings(out: Console, findings: Iterable[Finding]) -> None:
    """Print two lines for each finding. Control characters are escaped, because the text comes from the nodes."""
    for finding in findings:
        text = Text.assemble(
            (finding.severity, SEVERITIES[finding.severity]),
            " ",
            (printable(finding.node), "bold"),
            f": {printable(local(finding.message))}\n  hint: {printable(finding.hint)}",
        )
        out.print(text, soft_wrap=True)


def apply_hint(*nodes: str) -> str:
    """Return the command that applies the states to `nodes`, or to all nodes if none is given."""
    return " ".join(["rpiomega apply", *nodes])


def up_hint(site: Site, nodes: list[str]) -> str:
    """Return the command that sets up new nodes: the boards among `nodes`, or else the cloud nodes."""
    boards = [name for name in nodes if name not in site.cloud_nodes]
    return f"rpiomega up {' '.join(boards)}" if boards else f"rpiomega cloud up {' '.join(nodes)}"
