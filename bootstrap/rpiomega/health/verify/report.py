"""Prints the results of `rpiomega verify`, as text or as JSON."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import asdict

from rich.console import Console

from rpiomega.health.verify.checks import Check, NodeResult
from rpiomega.output.report import MAX_LISTED_NODES, node_list


def text(out: Console, results: dict[str, NodeResult], verbose: bool = False) -> None:
    """Print a line per node, followed by each failed check with its cause and hint. Many healthy nodes share a line."""

    def line(content: str, style: str | None = None) -> None:
        out.print(content, style=style, highlight=False, soft_wrap=True)

    healthy = [name for name, node in results.items() if node.ok]
    if len(healthy) > MAX_LISTED_NODES and not verbose:
        line(f"{node_list(healthy, among=results)}: ok", "green")
        results = {name: node for name, node in results.items() if not node.ok}
    for name, node in results.items():
        out.print(f"{name}: ", style="bold", end="", highlight=False)
        if node.error:
            line(f"FAILED: {node.error.message}", "red")
            line(f"  hint: {node.error.hint}")
            continue
        counts = Counter(check.result for check in node.checks)
        numbers = f"{counts['ok']} checks passed, {counts['failed']} failed, {counts['skipped']} not applicable"
        line(f"{'ok' if node.ok else 'FAILED'}: {numbers}", "green" if node.ok else "red")
        for check in node.failed:
            line(f"  failed: {check.state}: {check.description}")
            line(f"    cause: {check.message}")
            line(f"    hint:  {check.hint}")
        if not verbose:
            continue
        for check in node.checks:
            if check.result != "failed":
                reason = f" ({check.message})" if check.message else ""
                line(f"  {check.result}: {check.state}: {check.description}{reason}")


def as_json(results: dict[str, NodeResult]) -> str:
    """Return everything as one JSON document: ``ok``, and per node ``ok``, ``error`` and ``checks``."""
    nodes = {
        name: {
            "ok": node.ok,
            "error": {"message": node.error.message, "hint": node.error.hint} if node.error else None,
            "checks": [asdict(check) for check in node.checks],
        }
        for name, node in results.items()
    }
    return json.dumps({"ok": all(node.ok for node in results.values()), "nodes": nodes}, indent=2)


def table(checks: list[Check]) -> str:
    """Return all checks as a table in Markdown: state, what is checked, the test, what to do if it fails."""
    rows = ["| state | what is checked | test | when it fails |", "|---|---|---|---|"]
    for check in checks:
        hint = check.hint.replace("{node}", "NODE")
        rows.append(f"| `{check.state}` | {check.description} | `test_{check.state}.py` `{check.check}` | {hint} |")
    return "\n".join(rows)
