"""The import rules that list what is allowed; import-linter (setup.cfg) has the others. `make lint` runs both."""

import ast
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# All that the board's code and the core may import beside the standard library.
EXCEPTIONS = {
    ("netplan_edit.py", "yaml"),  # netplan.io depends on python3-yaml
    ("pki.py", "cryptography"),  # setup.cfg forbids the board these two modules
    ("execution.py", "salt"),
    ("rpiomega_call.py", "salt"),  # loaded by salt-call, never by the board's own Python
}
ON_MINIONS = {"docker", "omega", "packaging", "salt"}


def imported(file):
    """Yield the dotted names that a file imports, also inside functions."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{'.' * node.level}{node.module or ''}.{alias.name}" for alias in node.names)


def test_board_code_uses_only_the_standard_library():
    found = {
        (file.name, name.partition(".")[0])
        for folder in ("bootstrap/rpiomega/node", "_utils/omega/core")
        for file in (ROOT / folder).rglob("*.py")
        for name in imported(file)
        if name.partition(".")[0] not in {"omega", "rpiomega", *sys.stdlib_module_names}
    }
    assert found == EXCEPTIONS


def test_states_and_modules_import_neither_each_other_nor_the_workstation():
    wrong = [
        f"{folder}/{file.name}: {name}"
        for folder in ("_modules", "_states", "_pillar")
        for file in (ROOT / folder).glob("*.py")
        for name in imported(file)
        if name.partition(".")[0] not in ON_MINIONS | sys.stdlib_module_names or name.startswith("salt.loaded")
    ]
    assert not wrong, "call it by __salt__, or move what both need to omega"
