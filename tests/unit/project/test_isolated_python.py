"""Each Python that the product starts on a node is isolated (`-I`).

Otherwise root imports modules from the current folder or beside the script, where an app may have a mount.
"""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PRODUCT = ("bootstrap/rpiomega", "_modules", "_pillar", "_states", "_utils", "masterless", "salt")
# Their commands run on the workstation.
WORKSTATION = {
    "bootstrap/rpiomega/__main__.py",
    "bootstrap/rpiomega/backup/kit.py",
    "bootstrap/rpiomega/health/verify/checks.py",
}
WORKSTATION_COMMAND = "python -m rpiomega.site.reference"

# A name, a path, or a variable of Python, Jinja or the shell.
INTERPRETER = r"(?:(?:python|PYTHON)(?:[\d.]*|S\[\w+\]|executable)|sys\.executable)"
# What follows it in a command: an option, a script, a variable or a here-document.
COMMAND = re.compile(rf"""(?:^#!.*{INTERPRETER}|{INTERPRETER}[)}}'"]*(?= +(?:[-/$"'%]|\{{\{{|<<|\S+\.pyz?\b)))(.*)""")
ISOLATED = re.compile(r"""(?: +-[XW] \w+| +-[BSu]+)* +-[BSu]*I""")
PIP_SCRIPT = re.compile(r"bin/pip[\d.]*\b")  # its first line has no -I


def words(node):
    """Return a list or a string of Python source as a command line, in which `$` marks an expression."""
    if isinstance(node, ast.Constant):
        return str(node.value)
    if isinstance(node, ast.List):
        return " ".join(map(words, node.elts))
    if isinstance(node, ast.JoinedStr):
        return "".join(map(words, node.values))
    if isinstance(node, ast.FormattedValue):
        return words(node.value)
    return f"${ast.unparse(node)}"


def python_lines(source):
    """Yield the lists and strings of Python source, without the docstrings."""
    tree = ast.parse(source)
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, (ast.Constant, ast.JoinedStr, ast.List)) and node not in docstrings:
            yield from words(node).splitlines()


def text_lines(text):
    """Yield the lines of a template, a unit or a script, with the lists of Jinja and YAML as command lines."""
    for line in text.replace("\\\n", " ").splitlines():
        yield re.sub(r"""['"]?, *['"]?""", " ", line)


def unisolated(name, text):
    """Return the lines of a file that start Python without -I."""
    if not re.search(INTERPRETER, text) and not PIP_SCRIPT.search(text):
        return []
    found = []
    for line in python_lines(text) if name.endswith(".py") else text_lines(text):
        command = COMMAND.search(line.replace(WORKSTATION_COMMAND, ""))
        if PIP_SCRIPT.search(line) or (command and not ISOLATED.match(command[1])):
            found.append(line.strip())
    return found


def test_each_python_on_a_node_is_isolated():
    found = []
    for folder in PRODUCT:
        for file in (ROOT / folder).rglob("*"):
            name = str(file.relative_to(ROOT))
            if not file.is_file() or "__pycache__" in name or name in WORKSTATION:
                continue
            text = file.read_text(errors="replace")
            found += [f"{name}: {line}" for line in unisolated(name, text)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.py", 'host.run("python3@-c %s", script)'),
        ("a.py", 'text = f"ExecStart={PYTHON}@{FOLDER}/guard.py boot"'),
        ("a.py", 'run([board.path(PYTHONS[kind]), "@-W", "ignore", "-c", query])'),
        ("a.py", 'run([f"{home}/bin/python", "@-m", "pip"])'),
        ("a.py", 'run([sys.executable, "@/tmp/script"])'),
        ("a.py", 'SCRIPT = """\\\n#!/usr/bin/python3@\nimport os"""'),
        ("a.service", "ExecStart=/usr/bin/python3@-Es -m omega.ingress.daemon"),
        ("a.service", "ExecStart=/usr/bin/python3@{{ programs }}/omega/run.py"),
        ("a.sh", 'sudo python3 -X utf8@"$folder/node.pyz"'),
        ("a.sh", "python3@- <<EOF"),
        ("a.sh", "python3@script.py -I"),
        ("a.sls", "{% do salt['cmd.run']([grains.pythonexecutable, '@-c', 'pass']) %}"),
        ("a.sls", "test: [CMD, python,@-c, pass]"),
    ],
)
def test_a_command_is_found_in_each_notation(name, text):
    assert unisolated(name, text.replace("@", " "))
    assert not unisolated(name, text.replace("@", " -I "))
