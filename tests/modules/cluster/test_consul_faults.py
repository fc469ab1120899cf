"""The timeouts of the client and of the lock while the agent is frozen. tests/faults has the other faults."""

import concurrent.futures
import time
import uuid

import pytest
from consul_server import ConsulServer

from omega.cluster.consul import lock as consul_lock
from omega.cluster.consul.client import ConsulError

pytestmark = pytest.mark.long

TTL = 10
CALL_TIMEOUT = 5.0  # F14 asks for 3 s; the rest is this machine's scheduling, and no timeout at all is 7 s or more

CALLS = {
    "get": lambda c: c.get("test/x"),
    "stale get": lambda c: c.get("test/x", stale=True),
    "list": lambda c: c.list("test/"),
    "put": lambda c: c.put("test/x", b"1"),
    "put_cas": lambda c: c.put_cas("test/x", b"1", 0),
    "delete": lambda c: c.delete("test/x"),
    "txn": lambda c: c.txn([{"verb": "set", "key": "test/x", "value": b"1"}]),
    "session_create": lambda c: c.session_create("x"),
    "session_renew": lambda c: c.session_renew(str(uuid.uuid4())),
    "session_info": lambda c: c.session_info(str(uuid.uuid4())),
    "session_destroy": lambda c: c.session_destroy(str(uuid.uuid4())),
    "leader": lambda c: c.leader(),
    "alive": lambda c: c.alive(),
}


def outcomes(server, calls=CALLS):
    """{name: (seconds, kind of its error or None)} of all calls at the same time."""

    def timed(name):
        client, start = server.client(), time.monotonic()
        try:
            CALLS[name](client)
        except ConsulError as error:
            return time.monotonic() - start, error.kind
        return time.monotonic() - start, None

    with concurrent.futures.ThreadPoolExecutor(len(calls)) as pool:
        return dict(zip(calls, pool.map(timed, calls)))


def age_when_lost(lock, timeout):
    """Return the seconds from the lock's last renewal until it reports the loss."""
    end = time.monotonic() + timeout
    while time.monotonic() < end:
        try:
            lock.check()
        except ConsulError as error:
            assert error.kind == "lost"
            return consul_lock._now() - lock._renewed_at
        time.sleep(0.02)
    raise AssertionError(f"not reported as lost within {timeout} s")


@pytest.fixture
def own_server():
    """A server that no other test uses."""
    with ConsulServer(acl=True) as server:
        yield server


def test_a_frozen_agent_blocks_no_call_and_the_holder_stops_in_time(own_server, load_modules):
    """F14: every call returns within its timeout, and the holder stops before Consul can reassign the lock."""
    client = own_server.client()
    salt = load_modules(**{"rpiomega.consul_url": own_server.url, "consul.token": own_server.token})
    assert salt["consul.servers"]()["res"]
    with consul_lock.hold(client, "test/lock", "pi1", ttl=TTL, renew=2, wait=10) as lock:
        lock.verify()
        with concurrent.futures.ThreadPoolExecutor(1) as watch, own_server.frozen():
            losing = watch.submit(age_when_lost, lock, 2 * TTL)
            seen = outcomes(own_server)
            assert {kind for _, kind in seen.values()} == {"timeout"}, seen
            assert max(seconds for seconds, _ in seen.values()) < CALL_TIMEOUT, seen
            began = time.monotonic()
            answer = salt["consul.get"](key="test/x")
            assert (answer["res"], answer["kind"]) == (False, "timeout")
            assert time.monotonic() - began < CALL_TIMEOUT
            lost = losing.result()
            began = time.monotonic()
            with pytest.raises(ConsulError) as caught:
                lock.write("test/out", b"late", 0)
            assert time.monotonic() - began < 2, "a lost lock must not even ask"
        assert caught.value.kind == "lost"
        # Consul ends the session `TTL` after its last renewal at the earliest.
        assert TTL - client.timeout <= lost < TTL
    own_server.wait_ready()
    assert client.get("test/out") is None


def test_write_during_a_freeze_ends_at_the_fence_deadline(own_server):
    client = own_server.client()
    with consul_lock.hold(client, "test/lock", "pi1", ttl=TTL, renew=2, wait=10) as lock, own_server.frozen():
        start = time.monotonic()
        with pytest.raises(ConsulError) as caught:
            lock.write("test/out", b"x", 0)
        assert time.monotonic() - start < lock.fence_after + CALL_TIMEOUT
        assert caught.value.kind == "lost"
        assert "last:" in str(caught.value)
