"""Errors a user sees."""

from __future__ import annotations

from omega.core.errors import Failure, KindOfFailure


class NodeError(Failure):
    """Something went wrong with a node: `cause` and `hint` (the next step), one line each; `step` if it is known."""

    def __init__(self, cause: str, hint: str, step: str = "", subject: str = ""):
        super().__init__(cause, hint, subject)
        self.step = step


class BadInput(NodeError):
    """What the user typed is wrong: the command ends with exit code 2."""


class CallError(KindOfFailure, NodeError):
    """A Salt function that `Node.call` started did not return. Has `kind`, `message` and `hint`.

    `kind` is that of the Failure which the function raised (``failed`` if it has none), or ``unknown_function``,
    ``invalid_arguments``, ``crashed`` (any other exception), ``timeout``, ``killed``, ``rebooted``, ``no_salt``, or
    ``no_result`` (salt-call exited, as it does when the master is unreachable).
    """

    @property
    def message(self) -> str:
        """Return what failed, without the hint."""
        return self.cause


class Stopped(Exception):
    """The user pressed Ctrl-C."""


def last_line(said: str | bytes) -> str:
    """Return the last line that a program has written to standard error: as a rule it has the cause."""
    text = said.decode(errors="replace") if isinstance(said, bytes) else said
    return (text.strip().splitlines() or ["no reason given"])[-1]
