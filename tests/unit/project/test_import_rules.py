"""The rules that list what code may import or call; import-linter (setup.cfg) has the others. `make lint` runs both."""

import ast
import re
import sys
from pathlib import Path

from omega.agent.job import PIPES
from omega.agent.rpc_functions import FUNCTIONS

ROOT = Path(__file__).resolve().parents[3]
# All that the agent and the daemons may import beside the standard library.
EXCEPTIONS = {("netplan_edit.py", "yaml")}  # netplan.io depends on python3-yaml
# All files outside rpiomega.remote that may send shell text to a node, because a step cannot do their work.
RAW_SHELL = {
    # They stream a build, logs or a terminal.
    "apps/deploy/build.py",
    "apps/deploy/upload.py",
    "apps/execute.py",
    "apps/logs.py",
    "commands/services.py",
    # They read secrets, which must not become the result of a job.
    "health/dashboard/workstation.py",
    "apps/records.py",
    "backup/archive/live.py",
    "backup/kit.py",
    # Its shell holds a lock while the steps run.
    "apps/lock.py",
    # Their command ends the connection.
    "repair/shutdown.py",
    "setup/reboot.py",
    "setup/static_address.py",
    # A blank board may have no Python.
    "repair/new_board.py",
    # It describes a board that has no sudo or no Python.
    "health/bug_report/nodes.py",
}
# For each program, the files of a node's code that may start it.
ONLY_IN = {
    "apt-get": {"system/apt.py"},
    "systemd-run": {"system/systemctl.py"},
    "systemctl": {
        "system/systemctl.py",
        "board/formula/finish.py",  # runs without `omega`
        # They list commands for guard.py, which runs without `omega`.
        *(f"board/network/{name}.py" for name in ("dhcpcd", "netplan", "networkd", "networkmanager", "supplicant")),
    },
}
# All files of a node's code that may wait for a program with `subprocess`. Streams and daemons use its Popen.
OWN_SUBPROCESS = {
    "board/network/guard.py",
    "apps/migrate/rsync.py",  # relays a stream
}
ON_MINIONS = {"docker", "omega", "packaging", "salt"}


def imported(file):
    """Yield the dotted names that a file imports, also inside functions."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{'.' * node.level}{node.module or ''}.{alias.name}" for alias in node.names)


def files_of(name):
    """Return the files of `omega` that the import of a dotted name runs."""
    parts = name.split(".")
    paths = [ROOT.joinpath("_utils", *parts[: length + 1]) for length in range(len(parts))]
    return {file for path in paths for file in (path.with_suffix(".py"), path / "__init__.py") if file.exists()}


def programs():
    """Return the files in which a node's own Python starts: listed functions, steps, and the programs of units."""
    names = {"omega.agent.__main__", *FUNCTIONS, *PIPES.values()}
    for file in (*(ROOT / "salt").glob("[!_]*/*.sls"), *(ROOT / "salt").glob("[!_]*/files/*")):
        names.update(re.findall(r"(?:run\.py |, ')(omega\.[\w.]+)", file.read_text()))
    steps = {file for file in (ROOT / "_utils/omega").rglob("*.py") if re.search(r"\(Step\[", file.read_text())}
    return steps.union(*map(files_of, names))


def test_the_agent_and_the_daemons_need_only_the_standard_library():
    pending, seen, external = programs(), set(), set()
    while pending:
        file = pending.pop()
        seen.add(file)
        for name in imported(file):
            package = name.partition(".")[0]
            if package == "omega":
                pending |= files_of(name) - seen
            elif package not in sys.stdlib_module_names:
                external.add((file.name, package))
    assert external == EXCEPTIONS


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
    files = [file for file in package.rglob("*.py") if file.relative_to(package).parts[0] != "remote"]
    found = {str(file.relative_to(package)) for file in files if sends_shell(file)}
    assert found == RAW_SHELL, "use a step, a listed function or a Salt function"


def node_code():
    """Yield the name of each file that runs on nodes, with each node of its syntax tree."""
    for folder in ("_utils/omega", "_modules", "_states", "_pillar"):
        for file in (ROOT / folder).rglob("*.py"):
            name = str(file.relative_to(ROOT)).removeprefix("_utils/omega/")
            yield from ((name, node) for node in ast.walk(ast.parse(file.read_text())))


def test_one_module_each_runs_programs_apt_and_systemctl():
    starts = {program: set() for program in ONLY_IN}
    own_subprocess = set()
    for name, node in node_code():
        is_list = isinstance(node, (ast.List, ast.Tuple))
        words = node.elts if is_list else node.args if isinstance(node, ast.Call) else []
        if len(words) > 1 and isinstance(words[0], ast.Constant) and words[0].value in starts:
            starts[words[0].value].add(name)
        if isinstance(node, ast.Attribute) and re.fullmatch(r"subprocess\.(run|call|check_\w+)", ast.unparse(node)):
            own_subprocess.add(name)
    assert starts == ONLY_IN, "use omega.system.apt or omega.system.systemctl"
    assert own_subprocess == OWN_SUBPROCESS, "use omega.system.process"
