"""The errors of the workstation's commands. `rpiomega.commands.cli` prints them and sets the exit code."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from omega.system.errors import BadInput as BadInput
from omega.system.errors import ClassifiedFailure, Failure
from omega.system.errors import NodeError as NodeError
from omega.system.errors import Refused as Refused


def report_hint(site_option: str = "") -> str:
    """Return the sentence that says how to report a bug. `site_option`: that of the `Session`."""
    command = "rpiomega doctor --report" + site_option
    return f"To report it, attach the file that `{command}` writes."


class NodesFailed(Failure):
    """Work that ran on several nodes failed on some: `errors` by node name, each with a log in `log_folder`."""

    def __init__(self, errors: dict[str, NodeError], log_folder: Path):
        super().__init__("; ".join(f"{name}: {error.message}" for name, error in errors.items()))
        self.errors = errors
        self.log_folder = log_folder


class UnknownNode(BadInput):
    """An argument names no node of the site."""


class ChecksFailed(Failure):
    """The command's output already lists the problems, as that of `status` does. Exit code 1, without a message."""

    def __init__(self) -> None:
        super().__init__("checks failed")


class CallError(ClassifiedFailure, NodeError):
    """A function that `Node.run_job` started did not return. Has `kind`, `message` and `hint`.

    `kind` is that of the Failure which the function raised (``failed`` if it has none), or ``unknown_function``,
    ``invalid_arguments``, ``crashed`` (any other exception), ``timeout``, ``killed``, ``rebooted``, ``no_salt``, or
    ``no_result`` (salt-call exited, as it does when the master is unreachable).
    """


class Stopped(Exception):
    """The user interrupted the command. Exit code 130."""


@contextlib.contextmanager
def on_interrupt(hint: str) -> Iterator[None]:
    """Add a line to the message that the user sees after interrupting the block."""
    try:
        yield
    except (KeyboardInterrupt, Stopped) as error:
        error.add_note(hint)
        raise


@contextlib.contextmanager
def about_node(name: str) -> Iterator[None]:
    """Make a NodeError of the block begin with the node's name, unless the error has another subject."""
    try:
        yield
    except NodeError as error:
        if not error.subject:
            # A manager's error begins with the manager's name, which is left out if the node's name follows.
            named = re.match(rf"(?:[a-z0-9-]+: )?({re.escape(name)}[ :].*)", error.message, re.DOTALL)
            if named:
                error.message = named[1]
            else:
                error.subject = name
        raise


def is_silent(error: NodeError) -> bool:
    """Return whether an error means that its node does not answer at all, unlike one that refuses the login."""
    return isinstance(error, ClassifiedFailure) and error.kind in ("unreachable", "silent")


def is_busy(error: NodeError) -> bool:
    """Return whether an error means that its node is up, but overloaded."""
    return isinstance(error, ClassifiedFailure) and error.kind == "busy"
