"""Runs the checks of `suite`: over SSH with one pytest process per node, or through Salt on the master."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from omega.core import layout
from rpiomega.errors import NodeError
from rpiomega.remote.ssh import Remote
from rpiomega.remote.ssh_config import known_as, path_value, plain, value
from rpiomega.site import Node, Site

FOLDER = Path(__file__).parent / "suite"
TIMEOUT = 900.0
# On the master. Salt's Python runs the checks; pytest has its own folder, so that it survives an upgrade of Salt.
TOOLS = "/opt/rpiomega/verify"
PYTHONS = (f"{layout.SALT_VENV}/bin/python", "/opt/saltstack/salt/bin/python3")
THROUGH_SALT = """
for python in {pythons}; do [ -x "$python" ] && break; done
export PYTHONPATH={tools}:{formula}/bootstrap:{formula}/_utils SALT_MASTER_CONFIG=/etc/salt/master
if ! "$python" -c 'import pytest, testinfra' 2>/dev/null; then
  [ {install} = yes ] || exit 94
  "$python" -m pip install --quiet --disable-pip-version-check --target {tools} pytest pytest-testinfra >&2 || exit 94
fi
report=$(mktemp) && trap 'rm -f "$report"' EXIT
cd {formula}
"$python" -m pytest tests/verify --rootdir=tests/verify --hosts={hosts} --site={site} --report="$report" {options} >&2
code=$?
cat "$report"
exit $code
"""
NO_TOOLS = 94
OPTIONS = ["-q", "-p", "no:cacheprovider", "--tb=line"]
# pytest's exit codes after a complete run: all passed, some failed, none selected.
COMPLETED = (0, 1, 5)


@dataclass
class Check:
    """One check on one node: `result` is ok, failed or skipped; `message` is empty if the check passed."""

    state: str
    check: str
    description: str
    hint: str
    node: str = ""
    result: str = ""
    message: str = ""


@dataclass
class NodeResult:
    """The checks of one node; `error` is set if they could not run."""

    checks: list[Check] = field(default_factory=list)
    error: NodeError | None = None

    @property
    def failed(self) -> list[Check]:
        """Return the checks that failed."""
        return [check for check in self.checks if check.result == "failed"]

    @property
    def passed(self) -> list[Check]:
        """Return the checks that passed."""
        return [check for check in self.checks if check.result == "ok"]

    @property
    def ok(self) -> bool:
        """Return whether at least one check passed and none failed."""
        return bool(self.passed) and not self.failed and not self.error


def listed(only: str = "") -> list[Check]:
    """Return the checks that match `only` (pytest's -k), without running them. Raise NodeError if there are none."""
    process, rows = _pytest(["--collect-only", *(["-k", only] if only else [])])
    if only and process.returncode:
        cause = (
            f"no check is named {only}"
            if process.returncode in COMPLETED
            else _last_line(process).removeprefix("ERROR: ")
        )
        raise NodeError(cause, "rpiomega verify --list")
    if process.returncode:
        raise NodeError(f"cannot collect the checks: {_last_line(process)}", f"pytest --collect-only {FOLDER}")
    return rows


def over_ssh(site_file: Path, node: Node, remote: Remote, only: str = "") -> list[Check]:
    """Run the checks on one node over the open connection of `remote`, and return their results.

    :param only: an expression for pytest's -k; empty: all checks
    :raises NodeError: if the checks could not run
    """
    config = Path(remote.pool.folder, f"verify-{node.name}")
    config.write_text(ssh_config(remote, node.name))
    arguments = [f"--hosts=ssh://{node.name}", f"--ssh-config={config}", f"--site={site_file.resolve()}"]
    arguments += [] if remote.pool.settings.user == "root" else ["--sudo"]
    process, rows = _pytest(arguments + (["-k", only] if only else []))
    if process.returncode not in COMPLETED:
        raise NodeError(
            f"the checks did not run: {_last_line(process)}", "run them by hand: docs/reference/verify.md", "verify"
        )
    return rows


def ssh_config(remote: Remote, name: str) -> str:
    """Return an ssh_config with which testinfra uses the open connection of `remote`."""
    settings, effective = remote.pool.settings, remote.effective()
    lines = [f"Host {name}", f"    HostName {remote.at}", f"    User {settings.user}"]
    lines += [f"    Port {value(effective, 'port', '22')}", f"    HostKeyAlias {known_as(effective)}"]
    lines += [f'    ControlPath "{remote.control_path(remote.at)}"', "    BatchMode yes", "    LogLevel ERROR"]
    lines += [f"    {key} {setting}" for key, setting in plain().items()]
    for key in ("ProxyJump", "ProxyCommand"):
        lines += [f"    {key} {value(effective, key.lower())}"] if value(effective, key.lower()) else []
    if settings.identity:
        lines += [f'    IdentityFile "{settings.identity}"', "    IdentitiesOnly yes"]
    lines += [f"    UserKnownHostsFile {' '.join(path_value(Path(path)) for path in remote.files(effective))}"]
    include = settings.config or Path.home() / ".ssh" / "config"
    lines += [f'Include "{include}"'] if include.exists() else []
    return "\n".join(lines) + "\n"


def through_salt(site: Site, remote: Remote, names: list[str], only: str = "", install: bool = False) -> list[Check]:
    """Run the checks on the nodes `names` through Salt on the master, and return their results.

    :param remote: the connection to the master
    :param install: install pytest and testinfra on the master if they are missing
    :raises NodeError: if the checks could not run
    """
    options = [*OPTIONS, *(["-k", shlex.quote(only)] if only else [])]
    all_nodes = set(names) == set(site.nodes)
    script = THROUGH_SALT.format(
        pythons=" ".join(PYTHONS),
        tools=TOOLS,
        install="yes" if install else "no",
        formula=layout.FORMULA,
        hosts="'salt://*'" if all_nodes else ",".join(f"salt://{name}" for name in names),
        site=layout.SITE_FILE,
        options=" ".join(options),
    )
    process = remote.run(remote.as_root(script), timeout=TIMEOUT)
    if process.returncode == NO_TOOLS:
        hint = "rpiomega verify --salt --install" if not install else "see the output above"
        raise NodeError(f"pytest and testinfra are not installed in {TOOLS} on the master", hint, "verify")
    text = process.stdout.decode(errors="replace")
    if process.returncode not in COMPLETED:
        last = (process.stderr.decode(errors="replace").strip().splitlines() or ["no output"])[-1]
        raise NodeError(
            f"the checks did not run on the master: {last}", "docs/reference/verify.md has the command", "verify"
        )
    return _parse_report(text)


def _pytest(arguments: list[str]) -> tuple[subprocess.CompletedProcess[str], list[Check]]:
    with tempfile.NamedTemporaryFile(prefix="rpiomega-verify-", suffix=".jsonl") as report:
        command = [sys.executable, "-m", "pytest", str(FOLDER), f"--rootdir={FOLDER}", f"--report={report.name}"]
        env = {**os.environ, "PYTEST_ADDOPTS": ""}  # a `-k` there would deselect checks
        try:
            process = subprocess.run(
                [*command, *OPTIONS, *arguments], env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False
            )
        except subprocess.TimeoutExpired:
            raise NodeError(f"the checks took more than {TIMEOUT:.0f} s", "rpiomega doctor", "verify") from None
        return process, _parse_report(Path(report.name).read_text(encoding="utf-8"))


def _parse_report(text: str) -> list[Check]:
    return [Check(**json.loads(line)) for line in text.splitlines() if line.startswith("{")]


def _last_line(process: subprocess.CompletedProcess[str]) -> str:
    return ((process.stdout + process.stderr).strip().splitlines() or ["no output"])[-1]
