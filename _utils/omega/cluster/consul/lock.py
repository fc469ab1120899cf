"""
Leader election and mutual exclusion in Consul: a lock on a key, with a fence for the writes that it protects.

    with omega.cluster.consul.lock.hold(client, "rpiomega/swarm/lock", "pi1") as lock:
        index = lock.write("rpiomega/swarm/record", {...}, 0)    # Consul rejects this once the lock is lost
        lock.check()                                             # before a step that Consul cannot reject

An election is a lock whose holder is the leader. The swarm's bootstrap (`omega.cluster.swarm.record.SwarmStore.hold`)
keeps the lock for a block of code. `consul.elect` and `consul.lock` acquire it the same way, then `detach` it so that
it outlives the Salt job.

Protocol facts (Consul documentation, "Sessions and distributed locks"; measured on 1.8.7):

- Locks are advisory: a plain PUT or DELETE of the key by another client succeeds. Each guarded write therefore has
  `check-session` and `check-index` of the lock key in its transaction.
- The fence is the ModifyIndex of the acquiring transaction, which only increases. LockIndex is not usable: a plain PUT
  resets it to 0.
- A session expires between one and two TTLs after its last renewal. The holder must stop before Consul can expire
  it: `Lock.fence_after` is the TTL minus one request timeout, counted from the START of the last successful renewal.
- A failing health check of the node invalidates the session too, possibly before its TTL. The default lock-delay is
  therefore at least `Lock.fence_after`.
- The lock-delay applies when a session ends without releasing the key, not after a release.
- A renewal that returns 404 means that the lock is lost. A 5xx or a timeout proves nothing: retry until the deadline.
"""

from __future__ import annotations

import contextlib
import logging
import random
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, cast

from omega.cluster.consul.client import MIN_TTL, SLOW_WRITE_TIMEOUT, Client, ConsulError, KeyValueEntry, encode
from omega.system.polling import PAUSE, NotYet, until

log = logging.getLogger(__name__)

LOCK_DELAY = 15  # seconds; Consul's default
MAX_LOCK_DELAY = 60  # seconds; Consul's limit
RETRY_INTERVAL = 0.5
WAIT = 60.0  # seconds to wait for a lock; that of a crashed holder is free after 45 s, later with slow SD cards
DELAYED = "the previous holder did not release the lock, and its lock-delay (up to 60 s) has not expired"


class Lease(NamedTuple):
    """A lock that no process renews automatically."""

    session: str
    fence: int


class LockTimeout(ConsulError):
    """The lock was not acquired in time. Its kind is "timeout"."""

    last_error: ConsulError | None = None  # set if the last attempt failed because Consul was unavailable


def _now() -> float:
    """Return seconds on a clock that keeps running during suspend, unlike CLOCK_MONOTONIC."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _session_name(key: str, node: str) -> str:
    return f"{key} {node}"


class Lock:
    """
    A lock whose session is renewed by a background thread. `hold` creates it and describes the arguments.

    :ivar session: the session ID
    :ivar fence: higher than the fence of every earlier holder
    :ivar fence_after: seconds without a renewal after which `check` reports the lock as lost
    """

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
        if ttl < MIN_TTL:
            raise ConsulError("bad_request", f"Consul lock {key}: ttl is {ttl:g} s, must be at least {MIN_TTL}")
        self.client = client.clone()
        self.key = key
        self.node = node
        self.session: str | None = None
        self.fence: int | None = None
        self._min_ttl = ttl
        self._renew_interval = renew
        self._checks = checks
        self._requested_delay = lock_delay
        self._compute_timing()
        self._renewed_at = _now()
        self._lost_message: str | None = None
        self._denied_message: str | None = None
        self._detached = False
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def _compute_timing(self) -> None:
        """Set the TTL, `fence_after` and lock-delay so that a renewal may take a full request timeout."""
        if self.client.slow:
            # Each write may take SLOW_WRITE_TIMEOUT, and `_verify` sends a transaction after each renewal.
            request_timeout = max(SLOW_WRITE_TIMEOUT, self.client.timeout)
            requests = 4
        else:
            request_timeout = self.client.timeout
            requests = 2
        self._ttl = max(self._min_ttl, self._renew_interval + requests * request_timeout + RETRY_INTERVAL)
        self.fence_after = self._ttl - request_timeout
        default_delay = min(max(LOCK_DELAY, self.fence_after), MAX_LOCK_DELAY)
        self._lock_delay = default_delay if self._requested_delay is None else self._requested_delay

    # -- while the lock is held ----------------------------------------------------------------------------

    def check(self) -> None:
        """
        Check that the lock is certainly still held, without contacting Consul.

        :raises ConsulError: "lost"; "denied" if Consul rejected the token at the last renewal
        """
        if self._lost_message:
            raise ConsulError("lost", self._lost_message)
        if self._denied_message:
            raise ConsulError("denied", self._denied_message)
        age = _now() - self._renewed_at
        if age > self.fence_after:
            raise ConsulError(
                "lost",
                f"{self.node} lost Consul lock {self.key}: no renewal for {age:.1f} s (limit {self.fence_after:g} s), "
                "so another node may hold it by now; run again",
            )

    def verify(self) -> None:
        """Run `check`, then confirm with Consul that the session holds the key and that the key is unmodified."""
        self.check()
        self._verify(self.client)

    def write(self, key: str, value: object, index: int) -> int:
        """
        Write `key` if the lock is still held and the key has the ModifyIndex `index` (0: it does not exist).

        Transient errors are retried until the lock counts as lost. A write whose response was lost is recognised by
        its value, so values must be unique: include the node and the fence.

        :return: the new ModifyIndex
        :raises ConsulError: "conflict" if another client wrote the key; "lost", "denied", "bad_request"
        """
        last_error = None
        while True:
            try:
                self.check()
            except ConsulError as error:
                raise ConsulError(error.kind, f"{error} (last: {last_error})" if last_error else str(error)) from None
            try:
                return self._write(key, value, index)
            except ConsulError as error:
                if not error.transient:
                    raise
                last_error = error
            self._stop.wait(RETRY_INTERVAL)

    def detach(self) -> Lease:
        """Keep the lock after `hold` ends. From then on, the caller must renew the session before its TTL expires."""
        self._detached = True
        return Lease(cast(str, self.session), cast(int, self.fence))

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
        """Return the operations that fail a transaction if the lock was lost or its key was overwritten."""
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
            self._lost_message = (
                f"{self.node} lost Consul lock {self.key}: another client modified, deleted or locked the key "
                f"({error}); run again"
            )
            raise ConsulError("lost", self._lost_message) from None

    # -- acquire and release -------------------------------------------------------------------------------

    def acquire(self, wait: float) -> None:
        """Acquire the lock; raise LockTimeout, naming the holder, after `wait` seconds."""
        cause = f"{self.node} did not get Consul lock {self.key} within {wait:g} s"
        timeout = LockTimeout("timeout", cause, "run again when the holder is done")

        def attempt() -> bool:
            try:
                self._try_acquire()
            except ConsulError as error:
                timeout.last_error = error if error.transient else None
                raise NotYet(self._retry_reason(error)) from None
            return True

        def sleep_with_jitter(seconds: float) -> None:
            self._stop.wait(seconds + random.uniform(0, PAUSE))

        until(attempt, wait, failure=timeout, clock=_now, sleep=sleep_with_jitter)

    def _try_acquire(self) -> None:
        if self.session is None:
            self._create_session()
        operations: list[dict[str, Any]] = [
            {"verb": "lock", "key": self.key, "value": {"node": self.node}, "session": self.session},
            {"verb": "get", "key": self.key},
        ]
        # No deadline applies before the lock is held, and with slow SD cards this write needs the long timeout.
        slow = self.client.slow
        self.client.slow = True
        try:
            entries = self.client.txn(operations)
        finally:
            self.client.slow = slow
        self.fence = entries[-1].modify_index
        self._renew_once(self.client, cast(str, self.session))

    def _create_session(self) -> None:
        """Create a session and start the daemon thread that renews it."""
        self.client.adaptive = True
        self._compute_timing()  # an earlier attempt may have set `client.slow`
        start = _now()
        options: dict[str, Any] = {"ttl": self._ttl, "lock_delay": self._lock_delay, "checks": self._checks}
        session = self.client.session_create(_session_name(self.key, self.node), **options)
        self.client.adaptive = False
        self._renewed_at = start
        self._lost_message = None
        self._denied_message = None
        self.session = session
        if self._thread is None:
            client = self.client.clone()
            name = f"renew {self.key}"
            self._thread = threading.Thread(target=self._renew_loop, args=(client,), name=name, daemon=True)
            self._thread.start()

    def _retry_reason(self, error: ConsulError) -> str:
        """Return why an attempt to acquire the lock failed; raise `error` if a retry cannot succeed."""
        if error.kind == "lost" or (error.kind == "conflict" and "invalid session" in str(error)):
            self.session = self.fence = None
            return f"its session ended ({error})"
        if error.transient:
            return str(error)
        if error.kind != "conflict":
            raise error
        try:
            entry = self.client.get(self.key)
        except ConsulError as read_error:
            return str(read_error)
        if entry is None or not entry.session:
            return DELAYED
        return f"held by {holder_name(self.client, entry)}"

    def release(self) -> None:
        """Stop renewing and, unless detached, release the key. Errors are only logged: the TTL frees the key too."""
        self._stop.set()
        if self._thread:
            self._thread.join(2 * self.client.timeout)
        if self.session is None or self._detached:
            return
        try:
            if self.fence is not None:
                self.client.put(self.key, {"node": self.node}, release=self.session)
            self.client.session_destroy(self.session)
        except ConsulError as error:
            log.warning("Consul lock %s was not released and will expire with its session: %s", self.key, error)

    # -- renewal -------------------------------------------------------------------------------------------

    def _renew_once(self, client: Client, session: str) -> None:
        start = _now()
        client.session_renew(session)
        if session == self.session:
            self._renewed_at = start
            self._denied_message = None

    def _renew_loop(self, client: Client) -> None:
        """Renew the session until `release`, and record failures for `check`."""
        interval = self._renew_interval
        while not self._stop.wait(interval):
            session = self.session
            interval = self._renew_interval
            client.slow = self.client.slow
            if session is None or self._lost_message:
                continue
            try:
                self._renew_once(client, session)
                if self.fence is not None and session == self.session:
                    self._verify(client)
            except ConsulError as error:
                interval = RETRY_INTERVAL
                if session != self.session:
                    continue
                if error.kind == "lost":
                    self._lost_message = self._lost_message or f"{self.node} lost Consul lock {self.key}: {error}"
                elif error.kind == "denied":
                    self._denied_message = str(error)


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
    Acquire the lock `key`, yield its `Lock`, and release it when the block ends.

    :param node: name of the holder, shown to other contenders
    :param ttl: session TTL in seconds, at least 10. It is raised if necessary, so that `renew` plus one request timeout
        stays below the TTL minus one request timeout
    :param renew: seconds between renewals
    :param lock_delay: seconds in which the key cannot be locked after the holder ended without a release; default:
        `Lock.fence_after`, and at least LOCK_DELAY
    :param wait: seconds to wait for the lock; 0 for a single attempt
    :param checks: health checks whose failure invalidates the session; default: serfHealth; [] for none
    :raises ConsulError: LockTimeout, naming the holder; "denied"
    """
    lock = Lock(client, key, node, ttl, renew, lock_delay, checks)
    try:
        lock.acquire(wait)
        yield lock
    finally:
        lock.release()


def lease_of(client: Client, key: str, node: str) -> Lease | None:
    """Return the lease on the lock `key` if `node` holds it, else None."""
    entry = client.get(key)
    if entry is None or entry.session is None:
        return None
    # The session identifies the holder: any client can overwrite the key's value.
    session = client.session_info(entry.session)
    if session is None or session["Name"] != _session_name(key, node):
        return None
    return Lease(entry.session, entry.modify_index)


def renew(client: Client, key: str, node: str) -> Lease | None:
    """Renew and return the lease of `node` on the lock `key`; return None if `node` does not hold the lock."""
    lease = lease_of(client, key, node)
    if lease is None:
        return None
    try:
        client.session_renew(lease.session)
    except ConsulError as error:
        if error.kind != "lost":
            raise
        return None
    return lease


def holder(client: Client, key: str, stale: bool = False) -> str | None:
    """Return the name of the node that holds the lock `key`, or None. `stale` allows a stale read."""
    entry = client.get(key, stale=stale)
    return holder_name(client, entry) if entry and entry.session else None


def holder_name(client: Client, entry: KeyValueEntry) -> str:
    """Return the holder of a locked key: from its value or, if that was overwritten, from its session."""
    try:
        return entry.json()["node"]
    except (ConsulError, KeyError, TypeError):
        session = client.session_info(cast(str, entry.session))
        return session["Node"] if session else f"session {entry.session}"
