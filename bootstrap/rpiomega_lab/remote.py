"""Runs commands on the lab's nodes over SSH."""

from __future__ import annotations

import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab


def argv(lab: Lab, node: str, command: str) -> list[str]:
    """Return the ssh call that runs a shell command on a node."""
    return ["ssh", "-F", str(lab.ssh_config), "-o", "BatchMode=yes", node, command]


def run(lab: Lab, node: str, command: str, timeout: float = 120, check: bool = True) -> str:
    """Run a shell command on a node as pi, return its standard output.

    :raises LabError: if the command fails and `check` is true, or takes longer than `timeout` seconds, scaled
        by `Lab.timeout`
    """
    timeout = lab.timeout(timeout)
    try:
        process = subprocess.run(
            argv(lab, node, command),
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
            stdin=subprocess.DEVNULL,
        )
    except subprocess.TimeoutExpired:
        raise LabError(f"{node}: `{_short(command)}` took more than {timeout:.0f} s") from None
    if check and process.returncode:
        cause = (process.stderr or process.stdout).strip()[-300:]
        raise LabError(f"{node}: `{_short(command)}` failed with {process.returncode}: {cause}")
    return process.stdout.strip()


def run_everywhere(lab: Lab, command: str, timeout: float = 120) -> dict[str, str]:
    """Run a shell command on all nodes in parallel; return node -> output."""
    names = lab.node_names()
    with ThreadPoolExecutor(len(names)) as pool:
        outputs = list(pool.map(lambda name: run(lab, name, command, timeout), names))
    return dict(zip(names, outputs, strict=True))


def send(lab: Lab, node: str, source: Path, target: str) -> None:
    """Copy a file to a node."""
    process = subprocess.run(
        ["scp", "-q", "-F", str(lab.ssh_config), str(source), f"{node}:{target}"],
        capture_output=True, text=True, timeout=lab.timeout(300), check=False,
    )  # fmt: skip
    if process.returncode:
        raise LabError(f"{node}: cannot copy {source.name}: {process.stderr.strip()[-200:]}")


def quote(*words: str) -> str:
    """Return words as one shell command."""
    return shlex.join(words)


def _short(command: str) -> str:
    line = command.strip().splitlines()[0]
    return line if len(line) < 80 else line[:77] + "..."
