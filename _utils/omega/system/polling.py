"""
Poll for a condition with a timeout. The timeout error reports the last status that was seen.

Standard library only: the steps that run on a blank board use this module too.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from omega.system import job
from omega.system.errors import Failure, line
from omega.system.timer import MAX_EXTENSION, Timer

PAUSE = 0.5
REPORT_INTERVAL = 10  # seconds before a wait is shown to the user, and between updates of its status


class NotYet(Exception):
    """Raised by a probe whose condition is not met yet. The message is the current status."""


class InProgress(NotYet):
    """Raised by a probe that sees another node at work on the condition, which restarts the timeout."""


class TimedOut(Failure):
    """
    A condition was not met within its timeout.

    :param description: the condition, such as ``a leader``
    :param timeout: seconds
    :param seen: the status that the last probe reported
    :param error: the exception that the last probe raised, if any
    """

    def __init__(
        self, description: str, timeout: float, seen: str = "", error: BaseException | None = None, hint: str = ""
    ) -> None:
        seconds = max(round(timeout, 1), 0)
        super().__init__(f"waited {seconds:g} s for {description}; last seen: {seen or 'nothing'}", hint)
        self.description = description
        self.timeout = timeout
        self.seen = seen
        self.error = error


def transient(error: BaseException) -> bool:
    """Return whether an error is marked as transient (see `omega.system.errors.Failure`)."""
    return getattr(error, "transient", False)


def until(
    probe: Callable[[], Any],
    timeout: float,
    description: str = "completion",
    retry_on: Any = transient,
    pause: float = PAUSE,
    failure: Failure | Callable[[TimedOut], BaseException | None] | None = None,
    clock: Callable[[], float] | None = None,
    sleep: Callable[[float], object] | None = None,
    extend: bool = True,
    report: Callable[[str], object] = job.waiting,
) -> Any:
    """
    Call `probe` until it returns a true value, and return that value.

    The probe runs at least once, and a last time when the timeout expires. The wait is extended while this node is
    busy (`omega.system.timer`) or the probe raises InProgress, up to MAX_EXTENSION times the timeout.

    :param probe: returns a true value when done; otherwise returns a false value or raises NotYet with the status
    :param timeout: seconds
    :param description: the condition, for the error message: ``a leader``
    :param retry_on: the errors of `probe` to retry: a class, a tuple of classes, or a predicate. Others propagate
    :param pause: seconds between two probes
    :param failure: raised instead of TimedOut: a Failure, to whose cause the last status is appended, or a function
        that converts the TimedOut
    :param clock: replaces time.monotonic
    :param sleep: replaces time.sleep; may raise to cancel the wait
    :param extend: False to ignore this machine's load
    :param report: shows the status of a long wait to the user
    :raises TimedOut: the condition was not met within `timeout`
    """
    sleep = sleep or time.sleep
    total = since_progress = Timer(extend, clock)
    limit = timeout
    reported = ""
    reported_at = 0.0
    while True:
        seen: str = ""
        error: Exception | None = None
        try:
            result = probe()
            if result:
                return result
        except NotYet as not_yet:
            seen = str(not_yet)
            if isinstance(not_yet, InProgress):
                since_progress = Timer(extend, clock)
        except Exception as raised:
            if not (isinstance(raised, retry_on) if isinstance(retry_on, (type, tuple)) else retry_on(raised)):
                raise
            message = line(raised.message, subject=raised.subject) if isinstance(raised, Failure) else str(raised)
            seen = message or type(raised).__name__
            error = raised
        remaining = min(since_progress.remaining(timeout), MAX_EXTENSION * timeout - total.elapsed())
        if remaining <= 0:
            timed_out = TimedOut(description, limit, seen, error)
            if isinstance(failure, Failure):
                if seen:
                    failure.message += f": {seen}"
                raise failure
            raise (failure(timed_out) if failure else None) or timed_out
        if total.elapsed() > timeout:
            limit = total.elapsed() + remaining
        status = f"waiting for {description}: {seen}" if seen else f"waiting for {description}"
        if status != reported and total.elapsed() - reported_at >= REPORT_INTERVAL:
            report(status)
            reported = status
            reported_at = total.elapsed()
        sleep(min(pause, remaining))


def with_status(check: Callable[[], tuple[Any, Any]]) -> Callable[[], Any]:
    """Adapt a function that returns ``(result, status)`` to a probe for `until`. A false result means "not yet"."""

    def probe() -> Any:
        result, status = check()
        if not result:
            raise NotYet(status)
        return result

    return probe


def until_clear(
    probe: Callable[[], Any], timeout: float, retry_on: Any = transient, pause: float = PAUSE, **options: Any
) -> Any:
    """
    Call `probe` until it reports no problem. Unlike `until`, return the remaining problem when the timeout expires.

    :param probe: returns the problem (a message or a collection), or a false value if there is none
    :param options: passed to `until`, like the other arguments
    :return: the last result of `probe`, or the full message of the error that it raised last
    """
    problem = None

    def cleared() -> bool:
        nonlocal problem
        problem = probe()
        return not problem

    try:
        until(cleared, timeout, retry_on=retry_on, pause=pause, **options)
    except TimedOut as timed_out:
        return str(timed_out.error) if timed_out.error else problem
    return problem
