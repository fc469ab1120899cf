"""The base classes of the product's errors, and the format of their text."""

from __future__ import annotations

from collections.abc import Iterable

MOST = 3  # next steps that one line names


def line(cause: str, hint: str = "", subject: str = "") -> str:
    """
    Return ``subject: cause; hint``.

    :param cause: what is wrong, and why
    :param hint: what to do or to type next; "" if the cause says it
    :param subject: the node, key or file; "" if the cause names it
    """
    return f"{subject}: " * bool(subject) + cause + f"; {hint}" * bool(hint)


def steps(hints: Iterable[str], rest: str) -> str:
    """
    Return the next steps of several failures in one line: each once, MOST of them at most, then how many more.

    :param hints: in the order of the failures; "" for one that has none
    :param rest: the command that shows all of them
    """
    different = list(dict.fromkeys(hint for hint in hints if hint))
    more = len(different) - MOST
    return "; ".join(different[:MOST] + [f"{more} more in `{rest}`"] * (more > 0))


class Failure(Exception):
    """An error that a user can do something about. str() returns the `line` of its `cause`, `hint` and `subject`."""

    transient: bool = False  # True if the same call may succeed later without anybody changing anything

    def __init__(self, cause: str, hint: str = "", subject: str = "") -> None:
        # BaseException.__new__ keeps the arguments: copies and pickles of a subclass are made with the subclass's own.
        self.cause, self.hint, self.subject = cause, hint, subject

    def __str__(self) -> str:
        return line(self.cause, self.hint, self.subject)


class KindOfFailure(Failure):
    """A failure that callers tell apart by its `kind`, a short text; `TRANSIENT` has the kinds that are transient."""

    TRANSIENT: frozenset[str] | tuple[str, ...] = frozenset()

    def __init__(self, kind: str, cause: str, hint: str = "", subject: str = "") -> None:
        super().__init__(cause, hint, subject=subject)
        self.kind = kind

    @property
    def transient(self) -> bool:  # type: ignore[override]  # nobody sets it
        """True if the same call may succeed later without anybody changing anything."""
        return self.kind in self.TRANSIENT
