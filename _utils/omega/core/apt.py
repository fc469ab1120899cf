"""Calls of apt and dpkg for the states: without questions, and only when no other program has their locks."""

from __future__ import annotations

import os
import subprocess

from omega.core import apt_rules as rules
from omega.core.errors import Failure
from omega.core.polling import until_clear

TIMEOUT = 1800  # seconds: packages of some hundred MB on a slow card
LOCK_TIMEOUT = 120
Done = subprocess.CompletedProcess[str]


class AptError(Failure):
    """apt or dpkg did not end in time, or an interrupted dpkg cannot finish; the text says what to do next."""


def get(*arguments: str) -> Done:
    """Run apt-get when no other package manager runs; before an installation, finish an interrupted dpkg.

    :param arguments: what follows the common options
    :return: the finished process, output as text
    :raises AptError: it did not end in time, or dpkg cannot be repaired
    """
    if "install" in arguments and "--simulate" not in arguments:
        repair()
    # apt-get itself waits only for dpkg's lock, not for the locks of the lists and the downloads.
    done = []

    def locked() -> bool:
        done.append(run(*rules.APT, *arguments))
        return rules.LOCKED in done[-1].stderr

    until_clear(locked, LOCK_TIMEOUT, pause=1)
    return done[-1]


def update() -> str:
    """Fetch the package lists; return apt's output if it refuses or cannot reach a source, else "".

    :raises AptError: it did not end in time
    """
    done = get("update")
    return done.stdout + done.stderr if done.returncode else ""


def repair() -> bool:
    """Finish an interrupted run of dpkg, when no other dpkg runs; return True if there was one.

    :raises AptError: a package cannot be configured, or another dpkg does not end
    :raises OSError: dpkg's folder cannot be read
    """
    done: list[Done] = []

    def in_use() -> bool:
        # While another dpkg runs, its folder looks like after an interruption.
        done[:] = [run(*rules.DPKG, "--configure", "-a")] if rules.interrupted() else []
        return bool(done) and rules.refused_in_use(done[0].stderr)

    if until_clear(in_use, LOCK_TIMEOUT, pause=1):
        raise AptError(f"{problem(done[0])} ({LOCK_TIMEOUT} s have passed)")
    if done and done[0].returncode:
        raise AptError(f"dpkg was interrupted before, and cannot finish: {problem(done[0])}")
    return bool(done)


def problem(done: Done) -> str:
    """Return in one line what a finished process says is wrong, and the next step if it is known."""
    known = rules.explain(done.stdout + done.stderr)
    if known:
        return "; ".join(known)
    lines = rules.errors(done.stderr) or rules.errors(done.stdout)
    return lines[0] if lines else f"exit code {done.returncode}"


def run(*command: str) -> Done:
    """Run a program of apt's or dpkg's without a terminal; return the finished process, output as text.

    :raises AptError: it did not end within TIMEOUT seconds
    """
    try:
        return subprocess.run(
            command,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=TIMEOUT,
            check=False,
            stdin=subprocess.DEVNULL,
            env={**os.environ, **rules.ENVIRONMENT},
        )
    except subprocess.TimeoutExpired:
        cause = f"`{command[0]}` did not end within {TIMEOUT} s"
        raise AptError(cause, "see `pgrep -a apt`, `pgrep -a dpkg`") from None
