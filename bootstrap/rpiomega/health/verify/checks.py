"""Runs the checks of `suite` over SSH, with one pytest process per node."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.errors import NodeError
from rpiomega.remote import boundary
from rpiomega.remote.ssh import Remote
from rpiomega.remote.ssh_config import environment, known_as, overrides, path_value, value
from rpiomega.site import SiteNode

FOLDER = Path(__file__).parent / "suite"
TIMEOUT = 3600.0  # seconds; a last resort, because SSH's keepalives detect a dead node
MAX_OUTPUT_BYTES = 8 << 20  # of pytest
# testinfra keeps all output of a command in memory. The limit is in KiB; macOS does not enforce it.
LIMIT_MEMORY = ["sh", "-c", 'ulimit -d 1048576 2>/dev/null; exec "$@"', "sh"]
# Only our own code runs: -P keeps the current folder off the module path, and pytest reads no ini file and no
# conftest.py from the folders above the suite, and no plugin but testinfra.
PYTEST = [sys.executable, "-P", "-m", "pytest", "-c", os.devnull, f"--confcutdir={FOLDER}", "-p", "testinfra.plugin"]
PYTEST_VARIABLES = {"PYTEST_ADDOPTS": "", "PYTEST_PLUGINS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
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
    arguments = ["--collect-only"]
    if only:
        arguments += ["-k", only]
    process, rows = _pytest(arguments, environment())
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


def over_ssh(site_file: Path, node: SiteNode, remote: Remote, only: str = "") -> list[Check]:
    """Run the checks on one node over the open connection of `remote`, and return their results.

    :param only: an expression for pytest's -k; empty: all checks
    :raises NodeError: if the checks could not run
    """
    config = Path(remote.pool.folder, f"verify-{node.name}")
    config.write_text(ssh_config(remote, node.name))
    arguments = [f"--hosts=ssh://{node.name}", f"--ssh-config={config}", f"--site={site_file.resolve()}"]
    if remote.pool.settings.user != "root":
        arguments.append("--sudo")
    process, rows = _pytest(arguments + (["-k", only] if only else []), remote.pool.environment())
    if process.returncode not in COMPLETED:
        raise NodeError(
            f"the checks did not run: {_last_line(process)}",
            "run them by hand: `rpiomega help commands verify-the-nodes`",
            "verify",
        )
    return rows


def ssh_config(remote: Remote, name: str) -> str:
    """Return an ssh_config with which testinfra uses the open connection of `remote`."""
    settings = remote.pool.settings
    effective = remote.effective()
    lines = [f"Host {name}", f"    HostName {remote.at}", f"    User {settings.user}"]
    lines += [f"    Port {value(effective, 'port', '22')}", f"    HostKeyAlias {known_as(effective)}"]
    lines += [f'    ControlPath "{remote.control_path(remote.at)}"', "    BatchMode yes", "    LogLevel ERROR"]
    lines += [f"    {key} {setting}" for key, setting in overrides(effective).items()]
    for key in ("ProxyJump", "ProxyCommand"):
        if value(effective, key.lower()):
            lines.append(f"    {key} {value(effective, key.lower())}")
    if settings.identity:
        lines += [f'    IdentityFile "{settings.identity}"', "    IdentitiesOnly yes"]
    lines += [f"    UserKnownHostsFile {' '.join(path_value(Path(path)) for path in remote.files(effective))}"]
    include = settings.config or Path.home() / ".ssh" / "config"
    if include.exists():
        lines.append(f'Include "{include}"')
    return "\n".join(lines) + "\n"


def _pytest(arguments: list[str], env: dict[str, str]) -> tuple[subprocess.CompletedProcess[str], list[Check]]:
    with tempfile.NamedTemporaryFile(prefix="rpiomega-verify-", suffix=".jsonl") as report:
        command = [*PYTEST, str(FOLDER), f"--rootdir={FOLDER}", f"--report={report.name}"]
        env = env | PYTEST_VARIABLES
        process = boundary.run(
            [*LIMIT_MEMORY, *command, *OPTIONS, *arguments], env, "the node", TIMEOUT, MAX_OUTPUT_BYTES
        )
        lines = Path(report.name).read_text(encoding="utf-8").splitlines()
        return process, [Check(**json.loads(line)) for line in lines]


def _last_line(process: subprocess.CompletedProcess[str]) -> str:
    return ((process.stdout + process.stderr).strip().splitlines() or ["no output"])[-1]
