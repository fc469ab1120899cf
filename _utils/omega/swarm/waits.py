"""Waits, retries and timeouts for the runs of the swarm's states."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator
from typing import TypeVar

from omega.consul.client import ConsulError
from omega.core.errors import Failure, KindOfFailure
from omega.core.polling import NotYet, TimedOut, until, until_clear
from omega.swarm.api import Engine, Local, SwarmError, describe

log = logging.getLogger(__name__)

T = TypeVar("T")

POLL = 0.5
PATIENCE = 30.0  # seconds for an engine that restarts and a swarm that elects its leader
CONTEND = 5.0  # seconds in one attempt for the lock; then the record is looked at again


class Failed(Failure):
    """A timeout has passed; the text says what was waited for and what was seen last."""


def not_there_yet(error: KindOfFailure) -> str:
    """Return "Docker" or "Consul" if the error says that it does not run here, else ""."""
    return {"no_daemon": "Docker", "unreachable": "Consul"}.get(error.kind, "")


def retried(act: Callable[[], T], engine: Engine, test: bool = False) -> T:
    """
    Return `act()`, called again while the engine restarts or the swarm elects its leader. With `test` a missing engine
    is not waited for: a state before this one may have to install Docker first.

    :param engine: the one that `act` asks
    :raises SwarmError: an error that does not pass by waiting, or that is still there after PATIENCE seconds
    """

    def passing(error: BaseException) -> bool:
        if not isinstance(error, SwarmError) or test and not_there_yet(error):
            return False
        return error.transient and error.kind != "conflict"  # on a conflict omega.swarm.api has tried again already

    # In a tuple, which is always true: `until` would take a false result for "not finished".
    return until(closing(lambda: (act(),), engine), PATIENCE, retry_on=passing, failure=lambda late: late.error)[0]


def wait(look: Callable[[], str | None], timeout: float, engine: Engine) -> str:
    """
    Call `look` until it returns nothing; return "", or after `timeout` seconds the problem it returned last. An engine
    that restarts and a swarm that elects its leader are waited for, too.

    :param engine: the one that `look` asks
    """
    return until_clear(closing(look, engine), timeout) or ""


def until_led(engine: Engine, timeout: float, what: str, error: Callable[[str], Exception]) -> Local:
    """
    Return the Local of this manager once its engine has a leader and knows the ClusterID.

    :param what: has been done before, for the error's text
    :param error: takes that text, returns the error to raise after `timeout` seconds
    """

    def led() -> Local:
        local = engine.local()
        if not local.control or not local.cluster_id or local.leaderless:
            raise NotYet(describe(local))
        return local

    def failure(late: TimedOut) -> Exception:
        return error(f"after {what}: {late.seen} ({late.timeout:g} s have passed)")

    return until(led, timeout, retry_on=(), failure=failure)


def closing(look: Callable[[], T], engine: Engine) -> Callable[[], T]:
    """Return `look`, which asks `engine`, so that after an error the next look makes a new connection."""

    def looked() -> T:
        try:
            return look()
        except SwarmError:
            engine.close()
            raise

    return looked


@contextlib.contextmanager
def logged(what: str) -> Iterator[None]:
    """Context manager: log an error of the block instead of raising it, so that the run goes on."""
    try:
        yield
    except (SwarmError, ConsulError, OSError) as error:
        log.warning("%s: %s", what, error)
