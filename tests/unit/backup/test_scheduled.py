"""Salt's schedule: the minion itself loads what is in it, and keeps that over updates of the formula."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
SCHEDULED = re.compile(r"schedule\.present:\n(?:\s+- .*\n)*?\s+- function: (\w+)\.\w+\n")


def test_scheduled_functions_import_nothing_of_the_formula():
    modules = {name for path in (ROOT / "salt").rglob("*.sls") for name in SCHEDULED.findall(path.read_text())}
    assert modules == {"state", "rpiomega_job"}, "state is Salt's own"
    tree = ast.parse((ROOT / "_modules/rpiomega_job.py").read_text())
    names = [name.name for node in ast.walk(tree) if isinstance(node, ast.Import) for name in node.names]
    assert sorted(names) == ["os", "sys"]
    assert not [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
