"""
One Consul server at a time: what a server does around its own restart, so that the cluster keeps its quorum.

All servers may want to restart at the same moment (a new image or setting, applied everywhere at once). Each takes a
lock in Consul, looks whether the others can do without it, restarts, and gives the lock back only when Raft calls
it a voter again and it has caught up. The lock's session has no health check: it must outlive the agent it was
made through, which a session tied to serfHealth does not; its TTL frees the lock of a node that never comes back.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from omega.consul import lock
from omega.consul import servers as consul_servers
from omega.consul.client import Client, ConsulError, denied, unsettled
from omega.consul.policies import RESTART_LOCK
from omega.core import quorum
from omega.core.polling import NotYet, TimedOut, until

if TYPE_CHECKING:
    from omega.consul.servers import Server

TTL = 120
LEADER_TIMEOUT = 45.0  # an election after a leader's restart takes up to 18 s (measured, raft_multiplier 5)
AGENT_TIMEOUT = 10.0


def in_turn(
    client: Client,
    node: str,
    restart: Callable[[], str | None],
    timeout: float = 300.0,
    ails: Callable[[], str] | None = None,
) -> tuple[str | None, str]:
    """
    Call `restart` when the cluster can do without this server for a moment, and wait until it is back.

    :param client: of this node's agent, with `operator` read
    :param node: this node's name
    :param restart: called without arguments; returns what went wrong in words, or None
    :param timeout: seconds to wait for the turn, and again for the return
    :param ails: called without arguments; returns the error that the restarted program reports, or ""
    :return: (what went wrong or None, a remark worth showing or "")
    """
    try:
        servers, remark = _look(client, timeout)
    except ConsulError as error:
        return f"{node} was not restarted: {error}", ""
    me = consul_servers.find(servers, node)
    if not me or not me.voter or sum(server.voter for server in servers) == 1:
        return restart(), remark
    try:
        with _turn(client, node, timeout):
            seen = _spared(client, node, timeout)
            problem = restart()
            if problem is None:
                _returned(client, node, max(server.last_index for server in seen), timeout, ails)
            return problem, f"restarted while {len(seen) - 1} other servers kept the quorum"
    except ConsulError as error:
        return str(error), ""


@contextlib.contextmanager
def _turn(client: Client, node: str, timeout: float) -> Iterator[None]:
    """Hold the lock. The token may lack the right to it until the master, in the same apply, has granted it."""
    with contextlib.ExitStack() as stack:

        def held() -> lock.Lock:
            return stack.enter_context(lock.hold(client, RESTART_LOCK, node, ttl=TTL, wait=timeout, checks=[]))

        until(held, timeout, retry_on=denied, failure=lambda late: late.error)
        yield


def _look(client: Client, timeout: float) -> tuple[list[Server], str]:
    """Return (servers, remark); the list is empty if this node is no server, or without a quorum: see the remark."""
    began = time.monotonic()
    limits = {"no_leader": LEADER_TIMEOUT, "unreachable": AGENT_TIMEOUT, "timeout": timeout, "denied": timeout}

    def passing(error: BaseException) -> bool:
        return isinstance(error, ConsulError) and time.monotonic() - began < min(limits.get(error.kind, 0), timeout)

    def looked() -> tuple[list[Server], str]:
        return (consul_servers.read(client), "") if consul_servers.is_server(client) else ([], "")

    try:
        return until(looked, timeout, retry_on=passing, failure=lambda late: late.error)
    except ConsulError as error:
        # "denied": a token that the master has still not registered is a mistake.
        # "timeout": a slow agent does not prove that there is no quorum, and all may be slow at the same moment.
        if error.kind not in ("no_leader", "unreachable"):
            raise
        return [], f"restarted without waiting for its turn, because Consul has no quorum to protect ({error})"


def _spared(client: Client, node: str, timeout: float) -> list[Server]:
    """Wait until the cluster keeps its quorum without this server; return the servers."""

    def spared() -> list[Server]:
        servers = consul_servers.read(client)
        others = [server for server in servers if server.voter and server.name != node]
        bad = [server for server in others if not server.healthy]
        # Two voters have no quorum without each other. While both are healthy, a restart is only a short outage.
        if bad and not quorum.has_quorum(len(others) - len(bad), len(others) + 1):
            raise NotYet("; ".join(map(str, bad)))
        return servers

    cause, hint = f"{node} was not restarted: Consul would lose its quorum", "bring that server back, apply again"
    return until(spared, timeout, failure=ConsulError("conflict", cause, hint))


def _returned(client: Client, node: str, index: int, timeout: float, ails: Callable[[], str] | None) -> None:
    """Wait until this server votes, is healthy and has applied what the cluster had when it left."""

    def returned() -> bool:
        me = consul_servers.find(consul_servers.read(client), node)
        applied = consul_servers.applied_index(client)
        if not me or not me.good or applied < index:
            raise NotYet(f"{me or 'it is no Raft peer'}, applied entry {applied} of {index}")
        return True

    def failure(late: TimedOut) -> ConsulError:
        seen = "; ".join(filter(None, [late.seen, ails() if ails else ""]))
        cause = f"{node} was restarted and is not back as a healthy voter after {timeout:g} s ({seen})"
        hint = "no other server restarts until it is: see `docker logs rpiomega-consul` on it"
        return ConsulError("timeout", cause, hint)

    # A server that has just started has no token until it has read its log (measured on 1.8.7).
    until(returned, timeout, retry_on=unsettled, failure=failure)
