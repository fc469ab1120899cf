"""
A lock in Consul that is held while a block of code runs, with a fence for what it protects.

    with omega.consul.lock.hold(client, "rpiomega/swarm/lock", "pi1") as lock:
        index = lock.write("rpiomega/swarm/record", {...}, 0)    # refused by Consul once the lock is lost
        lock.check()                                             # before a step that Consul cannot refuse

What the protocol gives, and what it does not (Consul documentation "Sessions and distributed locks"; measured
on 1.8.7):

- Consul's locks are advisory: others' plain PUT and DELETE of the key succeed. So each guarded write carries
  `check-session` and `check-index` of the lock key in its transaction.
- The fence is the ModifyIndex of the acquiring transaction: it only grows. LockIndex does not: a plain PUT
  resets it to 0.
- A session lives between TTL and twice the TTL after its last renewal. The holder must give up earlier than
  Consul may: `Lock.fence_after` is the TTL minus one HTTP time-out, counted from the START of the last renewal that
  succeeded.
- It also ends as soon as a health check of its node fails, which may be before its TTL. So the lock-delay is no
  shorter than `Lock.fence_after`.
- A session that ends without a release leaves the key closed for its lock-delay; a release does not.
- Renewal: 404 means lost; 5xx or silence mean nothing yet, so try again until the deadline.
"""

from __future__ import annotations

import contextlib
import logging
import random
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any, cast

from omega.consul.client import SLOW_WRITE, Client, ConsulError, Entry, encode
from omega.core.polling import PAUSE, NotYet, until

log = logging.getLogger(__name__)

LOCK_DELAY = 15  # seconds, Consul's own default
MOST_DELAY = 60  # seconds, the longest that Consul accepts
RETRY_PAUSE = 0.5
WAIT = 60.0  # seconds to contend: the lock of a holder that died is free after 45 s, on slow cards later


def _now() -> float:
    """Seconds that also count while the machine sleeps (CLOCK_MONOTONIC stops then)."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Lock:
    """
    The lock that `hold` yields.

    session: its ID; fence: int, higher than every earlier holder's; fence_after: seconds without a renewal
    after which `check` reports the lock as lost.
    """

    session: str | None
    fence: int | None
    _failure: str | None
    _refusal: str | None
    _thread: threading.Thread | None

    def __init__(
        self,
        client: Client,
        key: str,
        node: str,
        ttl: float = 15,
        renew: float = 5,
        lock_delay: float | None = None,
        checks: Sequence[str] | None = None,
    ) -> None:
        self.client, self.key, self.node = client.clone(), key, node
        self.session = self.fence = None
        self._least_ttl, self._renew_every, self._checks = ttl, renew, checks
        self._given_delay = lock_delay
        self._measure()
        self._good = _now()
        self._failure = self._refusal = None
        self._stop = threading.Event()
        self._thread = None

    def _measure(self) -> None:
        """Set TTL, `fence_after` and lock-delay: a renewal that takes the whole time-out is in time for `check`."""
        # With slow servers each write may take SLOW_WRITE; after a renewal `_verify` writes as well.
        late, writes = (max(SLOW_WRITE, self.client.timeout), 4) if self.client.slow else (self.client.timeout, 2)
        self._ttl = max(self._least_ttl, self._renew_every + writes * late + RETRY_PAUSE)
        self.fence_after = self._ttl - late
        delay = min(max(LOCK_DELAY, self.fence_after), MOST_DELAY)
        self._lock_delay = delay if self._given_delay is None else self._given_delay

    # -- for the block that holds it -----------------------------------------------------------------------

    def check(self) -> None:
        """
        Return if the lock is certainly still ours, without asking Consul; ConsulError("lost") if not, or
        ConsulError("denied") if the token was refused at the last renewal.
        """
        if self._failure:
            raise ConsulError("lost", self._failure)
        if self._refusal:
            raise ConsulError("denied", self._refusal)
        age = _now() - self._good
        if age > self.fence_after:
            raise ConsulError(
                "lost",
                f"Consul lock {self.key}: {self.node} gave it up, no renewal for {age:.1f} s (timeout "
                f"{self.fence_after:g} s), so another node may hold it by now; run again",
            )

    def verify(self) -> None:
        """`check`, then ask Consul: our session holds the key and nobody has written it since we did."""
        self.check()
        self._verify(self.client)

    def write(self, key: str, value: object, index: int) -> int:
        """
        Write `key` if the lock is ours and the key's ModifyIndex is `index` (0: no such key).

        While Consul does not answer or has no leader it tries again until the fence deadline. A write whose
        answer was lost is recognised by its value: make values unique (name the node, the fence).

        :return: the new ModifyIndex
        :raises ConsulError: "conflict" (somebody else wrote the key), "lost", "denied", "bad_request"
        """
        last = None
        while True:
            try:
                self.check()
            except ConsulError as error:
                raise ConsulError(error.kind, f"{error} (last: {last})" if last else str(error)) from None
            try:
                return self._write(key, value, index)
            except ConsulError as error:
                if not error.transient:
                    raise
                last = error
            self._stop.wait(RETRY_PAUSE)

    def _write(self, key: str, value: object, index: int) -> int:
        operation = {"verb": "cas", "key": key, "value": value, "index": index}
        try:
            return self.client.txn([*self._guard(), operation])[-1].modify_index
        except ConsulError as error:
            if error.kind != "conflict":
                raise
            self._verify(self.client)
            entry = self.client.get(key)
            if entry and entry.value == encode(value) and entry.modify_index > index:
                return entry.modify_index
            raise

    def _guard(self) -> list[dict[str, Any]]:
        """Return the operations that make a transaction fail if the lock was lost or its key changed by a plain PUT."""
        return [
            {"verb": "check-session", "key": self.key, "session": self.session},
            {"verb": "check-index", "key": self.key, "index": self.fence},
        ]

    def _verify(self, client: Client) -> None:
        try:
            client.txn(self._guard())
        except ConsulError as error:
            if error.kind != "conflict":
                raise
            self._failure = (
                f"Consul lock {self.key}: {self.node} lost it, somebody else wrote, deleted or took the key "
                f"({error}); run again"
            )
            raise ConsulError("lost", self._failure) from None

    # -- taking and giving back ----------------------------------------------------------------------------

    def acquire(self, wait: float) -> None:
        """Contend until the key is ours; ConsulError("timeout") naming the holder after `wait` seconds."""

        def taken() -> bool:
            try:
                self._try()
            except ConsulError as error:
                raise NotYet(self._worth_waiting(error)) from None
            return True

        def pause(seconds: float) -> None:
            self._stop.wait(seconds + random.uniform(0, PAUSE))

        cause = f"Consul lock {self.key}: {self.node} did not get it within {wait:g} s"
        late = ConsulError("timeout", cause, "run again when the holder is done")
        until(taken, wait, failure=late, clock=_now, sleep=pause)

    def _try(self) -> None:
        if self.session is None:
            self._open()
        taking: list[dict[str, Any]] = [
            {"verb": "lock", "key": self.key, "value": {"node": self.node}, "session": self.session},
            {"verb": "get", "key": self.key},
        ]
        # The lock is not held yet, so a write may take longer: with slow cards none would end in time otherwise.
        slow, self.client.slow = self.client.slow, True
        try:
            entries = self.client.txn(taking)
        finally:
            self.client.slow = slow
        self.fence = entries[-1].modify_index
        self._renew_once(self.client, cast(str, self.session))

    def _open(self) -> None:
        """Make a session, and start the thread that renews it; the thread ends with this process."""
        self.client.adapts = True
        self._measure()  # since the last time a write may have set `client.slow`
        start, name = _now(), f"{self.key} {self.node}"
        options: dict[str, Any] = {"ttl": self._ttl, "lock_delay": self._lock_delay, "checks": self._checks}
        session = self.client.session_create(name, **options)
        self.client.adapts = False
        self._good, self._failure, self._refusal, self.session = start, None, None, session
        if self._thread is None:
            client = self.client.clone()
            self._thread = threading.Thread(target=self._keep, args=(client,), name=f"renew {self.key}", daemon=True)
            self._thread.start()

    def _worth_waiting(self, error: ConsulError) -> str:
        """Return why the key is not ours yet; raise the error if waiting does not help."""
        gone = error.kind == "lost" or (error.kind == "conflict" and "invalid session" in str(error))
        if gone:
            self.session = self.fence = None
            return f"its own session ended ({error})"
        if error.transient:
            return str(error)
        if error.kind != "conflict":
            raise error
        try:
            entry = self.client.get(self.key)
        except ConsulError as reading:
            return str(reading)
        if entry is None or not entry.session:
            return "the last holder ended without releasing it; Consul keeps it closed for up to 60 s"
        return f"held by {node_of(self.client, entry)}"

    def release(self) -> None:
        """Give the key back and end the session. A failure is logged: then the TTL frees the key."""
        self._stop.set()
        if self._thread:
            self._thread.join(2 * self.client.timeout)
        if self.session is None:
            return
        try:
            if self.fence is not None:
                self.client.put(self.key, {"node": self.node}, release=self.session)
            self.client.session_destroy(self.session)
        except ConsulError as error:
            log.warning("Consul lock %s: not released, it ends with its session: %s", self.key, error)

    # -- renewal -------------------------------------------------------------------------------------------

    def _renew_once(self, client: Client, session: str) -> None:
        start = _now()
        client.session_renew(session)
        if session == self.session:
            self._good, self._refusal = start, None

    def _keep(self, client: Client) -> None:
        """Renew the session until `release`, and save failures for `check`."""
        pause = self._renew_every
        while not self._stop.wait(pause):
            session, pause, client.slow = self.session, self._renew_every, self.client.slow
            if session is None or self._failure:
                continue
            try:
                self._renew_once(client, session)
                if self.fence is not None and session == self.session:
                    self._verify(client)
            except ConsulError as error:
                pause = RETRY_PAUSE
                if session != self.session:
                    continue
                if error.kind == "lost":
                    self._failure = self._failure or f"Consul lock {self.key}: {self.node} lost it: {error}"
                elif error.kind == "denied":
                    self._refusal = str(error)


@contextlib.contextmanager
def hold(
    client: Client,
    key: str,
    node: str,
    ttl: float = 15,
    renew: float = 5,
    lock_delay: float | None = None,
    wait: float = WAIT,
    checks: Sequence[str] | None = None,
) -> Iterator[Lock]:
    """
    Hold the lock `key` while the block runs; yields its `Lock`.

    :param node: this node's name, shown to those who wait
    :param ttl: seconds of the session, at least 10 (Consul's minimum); more if the client's time-out asks for it, so
        that renew + time-out stays below ttl - time-out
    :param renew: seconds between renewals
    :param lock_delay: seconds the key stays closed when the holder ends without a release; default: until the holder
        has given up, and LOCK_DELAY at least
    :param wait: seconds to contend
    :param checks: health checks whose failure ends the session; default serfHealth, [] for none
    :raises ConsulError: "timeout" naming the holder, "denied"; anything the block raises
    """
    lock = Lock(client, key, node, ttl, renew, lock_delay, checks)
    try:
        lock.acquire(wait)
        yield lock
    finally:
        lock.release()


def holder(client: Client, key: str) -> str | None:
    """Name of the node that holds the lock `key`, None if nobody does."""
    entry = client.get(key)
    return node_of(client, entry) if entry and entry.session else None


def node_of(client: Client, entry: Entry) -> str:
    """Name of the node that holds the lock `entry`: from its value, or its session if the value was overwritten."""
    try:
        return entry.json()["node"]
    except (ConsulError, KeyError, TypeError):
        session = client.session_info(cast(str, entry.session))
        return session["Node"] if session else f"session {entry.session}"
