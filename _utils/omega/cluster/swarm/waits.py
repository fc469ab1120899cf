"""Polling and retry helpers for the swarm states."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.api import Engine, LocalNode, SwarmError, describe
from omega.system.errors import ClassifiedFailure, Failure
from omega.system.polling import NotYet, TimedOut, until, until_clear
from omega.system.timer import Timer

log = logging.getLogger(__name__)

T = TypeVar("T")

POLL_INTERVAL = 0.5  # seconds
RETRY_TIMEOUT = 30.0  # seconds to retry while the engine restarts or the swarm elects a leader
LONGEST_CALL = 5  # seconds that a request to an unresponsive daemon takes, rounded up
LOCK_ATTEMPT_TIMEOUT = 5.0  # seconds per attempt to acquire the election lock; the record is read again in between


class StepFailed(Failure):
    """A step of a state failed or timed out, and retrying in this run would not help."""


class Retries:
    """The retries of a state's control loop on `node`. The engine and Consul each have their own timeout."""

    def __init__(self, engine: Engine, node: str) -> None:
        self.engine = engine
        self.node = node
        # {"engine" or "consul": (a timer started at the first failure, the seconds that this attempt took)}
        self.failing_since: dict[str, tuple[Timer, float]] = {}

    def pause(self, error: SwarmError | ConsulError, began: float, timeout: float) -> None:
        """
        Sleep before the next attempt, or raise `error` if it is permanent.

        :param began: monotonic time at which the failed attempt started
        :param timeout: seconds for which the engine or Consul may keep failing
        :raises StepFailed: another attempt of the same duration would exceed the timeout
        """
        # After a lost lock or a concurrent write, the decision is made again from fresh facts.
        if not error.transient and error.kind not in ("lost", "conflict"):
            raise error
        took = min(time.monotonic() - began, LONGEST_CALL)  # in a longer attempt, only the last request has failed
        service = "engine" if isinstance(error, SwarmError) else "consul"
        timer, first_took = self.failing_since.setdefault(service, (Timer(), took))
        if timer.remaining(timeout - first_took - took) < 0:
            raise StepFailed(f"{self.node}: {error} (tried for {first_took + timer.elapsed():.0f} s)")
        log.info("%s: %s; trying again", self.node, error)
        self.engine.close()
        time.sleep(2 * POLL_INTERVAL)

    def reset(self) -> None:
        """Restart the timeouts after a successful attempt."""
        self.failing_since.clear()


def missing_service(error: ClassifiedFailure) -> str:
    """Return "Docker" or "Consul" if the error means that this service is not running here, otherwise ""."""
    return {"no_daemon": "Docker", "unreachable": "Consul"}.get(error.kind, "")


def retried(action: Callable[[], T], engine: Engine, test: bool = False) -> T:
    """
    Return `action()`, retrying while the engine restarts or the swarm elects a leader.

    :param engine: the engine that `action` uses; it reconnects after an error
    :param test: do not wait for a missing engine, which an earlier state may not have installed yet
    :raises SwarmError: a permanent error, or a transient error that lasts for RETRY_TIMEOUT seconds
    """

    def is_transient(error: BaseException) -> bool:
        if not isinstance(error, SwarmError) or test and missing_service(error):
            return False
        return error.transient and error.kind != "conflict"  # omega.cluster.swarm.api has already retried conflicts

    # The result is wrapped in a tuple because `until` treats a false value as "not finished".
    probe = reconnecting(lambda: (action(),), engine)
    return until(probe, RETRY_TIMEOUT, retry_on=is_transient, failure=lambda timed_out: timed_out.error)[0]


def wait(probe: Callable[[], str | None], timeout: float, engine: Engine) -> str:
    """
    Poll until `probe` reports no problem; return "", or the last problem after `timeout` seconds.

    :param engine: the engine that `probe` uses; its transient errors are retried
    """
    return until_clear(reconnecting(probe, engine), timeout) or ""


def wait_for_leader(engine: Engine, timeout: float, what: str, error: Callable[[str], Exception]) -> LocalNode:
    """
    Wait until this manager has a leader and knows its ClusterID; return its state.

    :param what: the preceding operation, for the error message
    :param error: creates the exception to raise after `timeout` seconds, from its message
    """

    def probe() -> LocalNode:
        local = engine.local()
        if not local.control or not local.cluster_id or local.leaderless:
            raise NotYet(describe(local))
        return local

    def failure(late: TimedOut) -> Exception:
        return error(f"after {what}: {late.seen} (timed out after {late.timeout:g} s)")

    return until(probe, timeout, retry_on=(), failure=failure)


def reconnecting(probe: Callable[[], T], engine: Engine) -> Callable[[], T]:
    """Wrap `probe` so that `engine` reconnects after a SwarmError."""

    def wrapper() -> T:
        try:
            return probe()
        except SwarmError:
            engine.close()
            raise

    return wrapper


@contextlib.contextmanager
def best_effort(what: str) -> Iterator[None]:
    """Log an error in the block as a warning instead of raising it."""
    try:
        yield
    except (SwarmError, ConsulError, OSError) as error:
        log.warning("%s: %s", what, error)
