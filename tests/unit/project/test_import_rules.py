"""The rules that list what code may import or call; import-linter (setup.cfg) has the others. `make lint` runs both."""

import ast
import io
import sys
import zipfile
from pathlib import Path

from rpiomega.remote import agent

ROOT = Path(__file__).resolve().parents[3]
# All that the board's code and the core may import beside the standard library.
EXCEPTIONS = {
    ("netplan_edit.py", "yaml"),  # netplan.io depends on python3-yaml
    ("limited_yaml.py", "yaml"),  # only for the workstation and for Salt
    ("execution.py", "salt"),  # setup.cfg forbids the board this module
    ("rpiomega_call.py", "salt"),  # loaded by salt-call, never by the board's own Python
}
# All files outside rpiomega.remote that may send shell text to a node, because a step cannot do their work.
RAW_SHELL = {
    # They stream a build, logs or a terminal.
    "actions/build.py",
    "actions/deploy/upload.py",
    "actions/services.py",
    "commands/services.py",
    # They read secrets, which must not become the result of a job.
    "actions/dashboard_password.py",
    "actions/deploy/records.py",
    "backup/archive/live.py",
    "backup/kit.py",
    # Its shell holds a lock while the steps run.
    "actions/deploy/lock.py",
    # Their command ends the connection.
    "actions/shutdown.py",
    "provision/reboot.py",
    "provision/static_address.py",
    # A blank board may have no Python.
    "actions/replace/board.py",
    # It describes a board that has no sudo or no Python.
    "actions/bug_report/nodes.py",
}
ON_SYSTEM_PYTHON = (
    "bootstrap/rpiomega/node",
    "_utils/omega/apps",
    "_utils/omega/core",
    "_utils/omega/master",
    "_utils/omega/monitoring",
    "_utils/omega/names",
    "_utils/omega/network",
    "_utils/omega/plans",
    "_utils/omega/replication",
    "_utils/omega/repository",
)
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
        for folder in ON_SYSTEM_PYTHON
        for file in (ROOT / folder).rglob("*.py")
        for name in imported(file)
        if name.partition(".")[0] not in {"omega", "rpiomega", *sys.stdlib_module_names}
    }
    assert found == EXCEPTIONS


def test_the_agent_has_all_that_it_imports_and_runs_on_python_3_9():
    archive = zipfile.Path(io.BytesIO(agent.zipapp()))
    names = set(archive.root.namelist())
    external = set()
    for file in (archive / name for name in names if name.endswith(".py")):
        ast.parse(file.read_text(), feature_version=(3, 9))
        for name in imported(file):
            parts = name.split(".")
            if parts[0] == "omega":
                paths = ["/".join(parts[: length + 1]) for length in range(len(parts))]
                candidates = {path + suffix for path in paths for suffix in (".py", "/__init__.py")}
                assert {path for path in candidates if (ROOT / "_utils" / path).exists()} <= names, file.at
            elif parts[0] not in {"rpiomega", *sys.stdlib_module_names}:
                external.add((file.name, parts[0]))
    assert external == EXCEPTIONS - {("execution.py", "salt"), ("limited_yaml.py", "yaml")}


def test_states_and_modules_import_neither_each_other_nor_the_workstation():
    wrong = [
        f"{folder}/{file.name}: {name}"
        for folder in ("_modules", "_states", "_pillar")
        for file in (ROOT / folder).glob("*.py")
        for name in imported(file)
        if name.partition(".")[0] not in ON_MINIONS | sys.stdlib_module_names or name.startswith("salt.loaded")
    ]
    assert not wrong, "call it by __salt__, or move what both need to omega"


def sends_shell(file):
    """Return whether a file passes shell text to a `Remote`, other than `true` to probe a login."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            method, receiver = node.func.attr, ast.unparse(node.func.value)
            on_remote = method in ("run", "start", "ask", "argv") and "remote" in receiver
            is_probe = [ast.unparse(argument) for argument in node.args[:1]] == ["'true'"]
            if (on_remote or method in ("as_root", "attach")) and node.args and not is_probe:
                return True
    return "rpiomega.remote.ssh.shell" in imported(file)


def test_only_the_package_remote_sends_shell_text_to_nodes():
    package = ROOT / "bootstrap/rpiomega"
    files = [file for file in package.rglob("*.py") if file.relative_to(package).parts[0] not in ("remote", "node")]
    found = {str(file.relative_to(package)) for file in files if sends_shell(file)}
    assert found == RAW_SHELL, "use a step, a listed function or a Salt function"
