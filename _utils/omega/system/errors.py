"""The base classes of rpiomega's errors, and the format of their messages."""

from __future__ import annotations

from collections.abc import Iterable

MAX_HINTS = 3


def line(message: str, hint: str = "", subject: str = "") -> str:
    """
    Format an error as ``subject: message; hint``.

    :param message: what is wrong, and why
    :param hint: what to do next; may be empty
    :param subject: the node, key or file; "" if the message names it
    """
    text = f"{subject}: {message}" if subject else message
    return f"{text}; {hint}" if hint else text


def steps(hints: Iterable[str], rest: str) -> str:
    """
    Join the hints of several failures into one line, without duplicates and limited to MAX_HINTS.

    :param hints: empty hints are skipped
    :param rest: the command that shows all hints
    """
    unique = list(dict.fromkeys(hint for hint in hints if hint))
    more = len(unique) - MAX_HINTS
    shown = "; ".join(unique[:MAX_HINTS])
    return f"{shown}; {more} more in `{rest}`" if more > 0 else shown


class Failure(Exception):
    """An error that a user can do something about. str() returns the `line` of its `message`, `hint` and `subject`."""

    kind = "failed"  # a short identifier for callers and for JSON output
    TRANSIENT: frozenset[str] = frozenset()  # the kinds that are `transient`

    def __init__(self, message: str, hint: str = "", subject: str = "") -> None:
        # BaseException.__new__ keeps the arguments: copies and pickles of a subclass are made with the subclass's own.
        self.message = message
        self.hint = hint
        self.subject = subject

    def __str__(self) -> str:
        return line(self.message, self.hint, self.subject)

    def add_note(self, note: str, /) -> None:
        """Add a line to print after the error (PEP 678). Python has this method only since 3.11."""
        self.__notes__ = [*getattr(self, "__notes__", []), note]

    @property
    def transient(self) -> bool:
        """Return whether the same call may succeed later without intervention."""
        return self.kind in self.TRANSIENT


class ClassifiedFailure(Failure):
    """A Failure whose `kind` is required, as the first argument."""

    def __init__(self, kind: str, message: str, hint: str = "", subject: str = "") -> None:
        super().__init__(message, hint, subject=subject)
        self.kind = kind


class NodeError(Failure):
    """An operation on a node failed: `message` and `hint` (the next step), one line each; `step` if it is known."""

    def __init__(self, message: str, hint: str = "", step: str = "", subject: str = ""):
        super().__init__(message, hint, subject)
        self.step = step


class BadInput(NodeError):
    """An argument or option is invalid. Exit code 2."""


class Refused(ClassifiedFailure, NodeError):
    """A preflight check failed; `kind` names the check."""


class Cancelled(Exception):
    """On a node: the caller has disconnected, or the user pressed Ctrl-C."""
