"""Runs commands for a reset, and reads the system's packages and units."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable

from omega.core.errors import Failure

TIMEOUT = 180
ABSENT = 127  # a shell's exit code for a program that does not exist
# States of units that were set by somebody; others, such as `static`, come with the unit file.
CHOSEN = ("enabled", "disabled", "masked", "enabled-runtime", "masked-runtime")


class UndoError(Failure):
    """Something cannot be undone; the text says what, why, and what to do next."""


def run(*command: str, timeout: float = TIMEOUT) -> subprocess.CompletedProcess[str]:
    """Run a command without a terminal; return the finished process, both streams as one text.

    :raises UndoError: it did not end within `timeout` seconds
    """
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=timeout,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise UndoError(f"`{' '.join(command)}` did not end within {timeout:g} s", "then run the same again") from None
    except FileNotFoundError:
        return subprocess.CompletedProcess(command, ABSENT, f"there is no {command[0]}")


def packages(states: Iterable[str] = ("installed",)) -> set[str]:
    """Return the names of all packages in these states of dpkg's."""
    shown = run("dpkg-query", "-W", "-f", "${Package} ${db:Status-Status}\n")
    pairs = (line.split() for line in shown.stdout.splitlines())
    return {pair[0] for pair in pairs if len(pair) == 2 and pair[1] in states}


def units() -> dict[str, str]:
    """Return ``{unit: state}`` of all units whose state somebody has chosen (systemctl(1), is-enabled)."""
    shown = run("systemctl", "list-unit-files", "--no-legend", "--no-pager")
    pairs = (line.split() for line in shown.stdout.splitlines())
    return {pair[0]: pair[1] for pair in pairs if len(pair) > 1 and pair[1] in CHOSEN}


def running() -> set[str]:
    """Return the names of all units that run, or are about to."""
    shown = run(
        "systemctl", "list-units", "--no-legend", "--no-pager", "--plain", "--state=active,activating,reloading"
    )
    return {line.split()[0] for line in shown.stdout.splitlines() if line.strip()}
