"""Run apt and dpkg non-interactively, waiting for their locks."""

from __future__ import annotations

import os

from omega.system import apt_rules as rules
from omega.system import process
from omega.system.errors import Failure
from omega.system.polling import until_clear
from omega.system.process import Result

TIMEOUT = 1800  # seconds; enough for several hundred MB of packages on a slow SD card
LOCK_TIMEOUT = 120


class AptError(Failure):
    """An apt or dpkg operation failed or timed out."""


def get(*arguments: str) -> Result:
    """
    Run apt-get once its locks are free. Before an installation, finish an interrupted dpkg run.

    :param arguments: appended to the common options
    :return: the finished process, output as text
    :raises AptError: apt-get timed out, or dpkg cannot be repaired
    """
    if "install" in arguments and "--simulate" not in arguments:
        repair()
    # apt-get itself waits only for dpkg's lock, not for the locks of the lists and the downloads.
    attempts = []

    def locked() -> bool:
        attempts.append(run(*rules.APT, *arguments))
        return rules.LOCKED in attempts[-1].stderr

    until_clear(locked, LOCK_TIMEOUT, pause=1)
    return attempts[-1]


def update() -> str:
    """
    Update the package lists. Return apt's output on failure, otherwise "".

    :raises AptError: apt-get timed out
    """
    result = get("update")
    return result.stdout + result.stderr if result.returncode else ""


def repair() -> bool:
    """
    Finish an interrupted dpkg run. Return whether there was one.

    :raises AptError: a package cannot be installed or configured, or another dpkg does not release its lock
    :raises OSError: dpkg's database directory cannot be read
    """
    attempts: list[Result] = []

    def in_use() -> bool:
        # A running dpkg leaves the same traces as an interrupted one.
        attempts[:] = [run(*rules.DPKG, "--configure", "-a")] if rules.interrupted() else []
        return bool(attempts) and rules.refused_in_use(attempts[0].stderr)

    if until_clear(in_use, LOCK_TIMEOUT, pause=1):
        raise AptError(f"{problem(attempts[0])} ({LOCK_TIMEOUT} s have passed)")
    if attempts and (attempts[0].returncode or rules.has_half_unpacked_package()):
        update()  # if this fails, the present lists may still do
        result = run(*rules.APT, *rules.FIX_BROKEN)
        if result.returncode:
            raise AptError(f"dpkg was interrupted and cannot finish: {problem(result)}")
    return bool(attempts)


def problem(result: Result) -> str:
    """Return a one-line error message with a hint for a failed process."""
    return rules.summary(result.stdout + result.stderr)


def run(*command: str) -> Result:
    """
    Run an apt or dpkg command non-interactively, and return the completed process with text output.

    :raises AptError: the command exceeded TIMEOUT, or could not be started
    """
    result = process.run(command, TIMEOUT, env={**os.environ, **rules.ENVIRONMENT})
    if result.returncode == process.TIMED_OUT:
        raise AptError(result.error, "see `pgrep -a apt`, `pgrep -a dpkg`")
    if result.returncode == process.NOT_STARTED:
        raise AptError(result.error)
    return result
