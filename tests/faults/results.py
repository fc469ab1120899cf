"""The fault table and its results: `.lab/<lab>-results/results.json`, one entry per test, written as it ends.

`rpiomega lab down` keeps that directory. `tests.faults.report` prints it as a table.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from pathlib import Path

import yaml

from rpiomega_lab import state

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PASSED, FAILED, SKIPPED = "passed", "failed", "skipped"


def table() -> dict[str, dict]:
    """Row ID -> row of faults.yaml."""
    return {row["id"]: row for row in yaml.safe_load((HERE / "faults.yaml").read_text())["faults"]}


def row_of(name: str) -> str:
    """The row a test is for, such as F21 of `test_f21_leader_killed`; empty if it is for none."""
    found = re.match(r"test_([a-z]\d+)_", name)
    return found[1].upper() if found else ""


def chosen(words: str, rows) -> set[str]:
    """Parse row IDs from a line such as `F21, g01`; raise ValueError for an ID that is not in `rows`."""
    found = {word.upper() for word in re.split(r"[ ,]+", words) if word}
    if wrong := sorted(found - set(rows)):
        raise ValueError(f"no row {', '.join(wrong)} has a test: choose of {', '.join(sorted(rows))}")
    return found


def commit() -> str:
    """The checkout's commit, abbreviated."""
    command = ["git", "-C", str(ROOT), "rev-parse", "--short=7", "HEAD"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() or "unknown"


def folder() -> Path:
    """Where results and histories are kept."""
    return state.Lab(os.environ.get("RPIOMEGA_FAULTS_LAB", "faults")).results


def path() -> Path:
    """The file of the results."""
    return folder() / "results.json"


def load() -> dict[str, dict]:
    """Row ID -> entry; empty if nothing has been run."""
    return json.loads(path().read_text()) if path().exists() else {}


def save(key: str, entry: dict, of: str = "") -> None:
    """Store one entry; `of` is the commit that the cluster runs, if it differs from the checkout's."""
    known = load()
    known[key] = {**entry, "commit": of or commit(), "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}
    _write(known)


def forget() -> None:
    """Delete the results of the rows and their group checks; nemesis results are kept."""
    _write({key: entry for key, entry in load().items() if key.startswith("nemesis")})


def _write(known: dict[str, dict]) -> None:
    # Atomic, so that a killed run leaves a valid file.
    folder().mkdir(parents=True, exist_ok=True)
    new = path().with_suffix(".new")
    new.write_text(json.dumps(dict(sorted(known.items())), indent=1) + "\n")
    new.replace(path())
