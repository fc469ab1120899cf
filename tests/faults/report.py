"""Print the results of `make faults` as a Markdown table: `python -m tests.faults.report [results.json ...]`.

The default is .lab/faults-results/results.json.
"""

from __future__ import annotations

import collections
import json
import sys
import textwrap
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import results  # beside this file

# The checks of invariants.check_group.
GROUP = "no secret found by its value, nothing changed by a second apply, nothing written by test=True"
HEALED = "healthy after healing, s"
APPS = "; the replicated apps took {writes} writes, with {failovers} failovers, and were down for {outage} s at worst"
HEAD = f"| row | what was injected | result | seconds (timeout) | {HEALED} | lost |\n|---|---|---|---|---|---|"


def lines(known: dict[str, dict]) -> list[str]:
    """Return one table line per test, in row order; rows without a result are marked as not run.

    A result from a commit other than the main one is labelled with its commit.
    """
    found, marks = [], of_others(known)
    for key, row in results.table().items():
        entries = [entry for entry in known.values() if entry.get("row") == key]
        if not entries:
            fault = row["fault"].replace("|", "/")
            found.append(f"| {key} | {fault} | not run | | | |")
        for entry in entries:
            found.append(f"| {key} | {_middle(entry, row, marks)} |")
    return found


def main_commit(known: dict[str, dict]) -> str:
    """Return the commit with the most results; of several, the latest measured."""
    counts = collections.Counter(entry["commit"] for entry in known.values())
    return max((counts[entry["commit"]], entry["at"], entry["commit"]) for entry in known.values())[2] if known else ""


def of_others(known: dict[str, dict]) -> dict[str, str]:
    """Return the label for each commit other than the main one."""
    others = {entry["commit"] for entry in known.values()} - {main_commit(known)}
    return {of: f" at {of}" for of in others}


def _middle(entry: dict, row: dict, marks: dict[str, str]) -> str:
    commit = marks.get(entry["commit"], "")
    if entry["outcome"] == results.SKIPPED:
        reason = entry["reason"].removeprefix("Skipped: ").replace("|", "/")
        return f"{reason} | skipped | ({row['timeout_s']}) | | "
    measured = dict(entry["measured"])
    healed = measured.pop(HEALED, "")
    more = "; ".join(f"{name}: {value}" for name, value in measured.items() if not name.startswith("_"))
    what = entry["injected"].replace("|", "/") + (f" ({more})" if more else "")
    seconds = "" if entry["seconds"] is None else f"{entry['seconds']:g} "
    return f"{what} | {entry['outcome']}{commit} | {seconds}({entry['timeout']}) | {healed} | {entry['lost']}"


def others(known: dict[str, dict]) -> list[str]:
    """One line per check after a run of rows, and per nemesis."""
    found, marks = [], of_others(known)
    for key, entry in known.items():
        outcome = f"{entry['outcome']}{marks.get(entry['commit'], '')}"
        problems = f": {'; '.join(entry['problems'])[:400]}" if entry.get("problems") else ""
        if key.startswith("after "):
            found.append(f"- {key}: {GROUP}: {outcome}, in {entry['took']} s{problems}")
        elif key.startswith("nemesis"):
            whole, lock = entry["healthy again, s"], entry["lock"]
            app = APPS.format(**entry["app"]) if "app" in entry else ""
            struck = ", ".join(f"{count} {kind}" for kind, count in entry["struck"].items())
            found.append(
                f"- {key}, {entry['minutes']:g} minutes: {outcome}; {entry['episodes']} episodes ({struck}), "
                f"healthy again after {whole['worst']:g} s at worst; the lock held {lock['held']} times, "
                f"{lock['writes']} writes under it{app}{problems}"
            )
    return found


def summary(known: dict[str, dict]) -> str:
    """How many rows passed, of which commits, when."""
    rows = results.table()
    by_row = {key: [e["outcome"] for e in known.values() if e.get("row") == key] for key in rows}
    passed = sum(bool(found) and set(found) == {results.PASSED} for found in by_row.values())
    days = sorted({entry["at"][:10] for entry in known.values()})
    return (
        f"{passed} of {len(rows)} rows passed with all their tests, on {', '.join(days) or 'no day'} "
        f"(commit {main_commit(known) or 'none'}, unless a result names another). "
        "Each time is one measurement on a noisy shared machine."
    )


def main(paths: list[str]) -> None:
    """Print the table."""
    known = {} if paths else results.load()
    for path in paths:
        known |= json.loads(Path(path).read_text())
    if not known:
        sys.exit(f"{results.path()} has no results: run `make faults` first")
    more = [textwrap.fill(line, 120, subsequent_indent="  ", break_on_hyphens=False) for line in others(known)]
    table = "\n".join([textwrap.fill(summary(known), 120), "", HEAD, *lines(known), *([""] if more else []), *more])
    print(table)


if __name__ == "__main__":
    main(sys.argv[1:])
