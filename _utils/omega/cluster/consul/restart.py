"""
Rolling restart of Consul's servers: one at a time, and only while the others keep the quorum.

A new image or setting makes all servers restart in the same apply. Each server acquires a lock in Consul, checks that
the quorum survives without it, restarts, and releases the lock only when it is a voter again and has caught up. The
lock's session has no health check, because it must outlive the agent that created it. Its TTL frees the lock if the
server never returns.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from omega.cluster.consul import lock
from omega.cluster.consul import servers as consul_servers
from omega.cluster.consul.client import Client, ConsulError, denied, transient_or_denied
from omega.cluster.consul.policies import RESTART_LOCK
from omega.system import consul_agent, quorum
from omega.system.polling import NotYet, TimedOut, until

if TYPE_CHECKING:
    from omega.cluster.consul.servers import Server

TTL = 120
LEADER_TIMEOUT = 45.0  # the election after a leader's restart takes up to 18 s (measured with raft_multiplier 5)
AGENT_TIMEOUT = 10.0


def with_lock(
    client: Client,
    node: str,
    restart: Callable[[], str | None],
    timeout: float = 300.0,
    last_error: Callable[[], str] | None = None,
) -> tuple[str | None, str]:
    """
    Call `restart` under the restart lock, and wait until the server is a healthy voter again.

    Client agents, non-voters and a single server restart immediately.

    :param client: for the local agent, with `operator` read permission
    :param node: name of this node
    :param restart: restarts the agent; returns an error message or None
    :param timeout: seconds to wait for the lock, for the quorum, and for the server to return
    :param last_error: returns the agent's last error, or "", for the message if the server does not return
    :return: (error message or None, note for the state's comment or "")
    """
    try:
        servers, note = _probe_servers(client, timeout)
    except ConsulError as error:
        return f"{node} was not restarted: {error}", ""
    local = consul_servers.find(servers, node)
    if not local or not local.voter or sum(server.voter for server in servers) == 1:
        return restart(), note
    try:
        with _restart_lock(client, node, timeout):
            servers = _wait_safe_to_stop(client, node, timeout)
            problem = restart()
            if problem is None:
                _wait_rejoined(client, node, max(server.last_index for server in servers), timeout, last_error)
            voters = sum(server.voter for server in servers)
            if not quorum.has_quorum(voters - 1, voters):
                return problem, f"Consul was unavailable during the restart: {voters} servers tolerate no failure"
            return problem, f"restarted while {len(servers) - 1} other servers kept the quorum"
    except ConsulError as error:
        return str(error), ""


@contextlib.contextmanager
def _restart_lock(client: Client, node: str, timeout: float) -> Iterator[None]:
    """Hold the restart lock. "denied" is retried, because the master may grant the permission in the same apply."""
    with contextlib.ExitStack() as stack:

        def acquire() -> lock.Lock:
            return stack.enter_context(lock.hold(client, RESTART_LOCK, node, ttl=TTL, wait=timeout, checks=[]))

        until(acquire, timeout, retry_on=denied, failure=lambda timed_out: timed_out.error)
        yield


def _probe_servers(client: Client, timeout: float) -> tuple[list[Server], str]:
    """Return (servers, note). The list is empty if this node is a client, or if there is no quorum to protect."""
    start = time.monotonic()
    limits = {"no_leader": LEADER_TIMEOUT, "unreachable": AGENT_TIMEOUT, "timeout": timeout, "denied": timeout}

    def retry_on(error: BaseException) -> bool:
        return isinstance(error, ConsulError) and time.monotonic() - start < min(limits.get(error.kind, 0), timeout)

    def probe() -> tuple[list[Server], str]:
        return (consul_servers.read(client), "") if consul_servers.is_server(client) else ([], "")

    try:
        return until(probe, timeout, retry_on=retry_on, failure=lambda timed_out: timed_out.error)
    except ConsulError as error:
        # "denied" for this long is a configuration error. "timeout" does not prove that the quorum is lost: all agents
        # may be slow at the same time.
        if error.kind not in ("no_leader", "unreachable"):
            raise
        return [], f"restarted without the restart lock, because Consul has no quorum to protect ({error})"


def _wait_safe_to_stop(client: Client, node: str, timeout: float) -> list[Server]:
    """Wait until the cluster keeps its quorum without this server, and return the servers."""

    def probe() -> list[Server]:
        servers = consul_servers.read(client)
        others = [server for server in servers if server.voter and server.name != node]
        unhealthy = [server for server in others if not server.healthy]
        # Two voters have no quorum without each other. While both are healthy, a restart is only a short outage.
        if unhealthy and not quorum.has_quorum(len(others) - len(unhealthy), len(others) + 1):
            raise NotYet("; ".join(map(str, unhealthy)))
        return servers

    cause = f"{node} was not restarted: Consul would lose its quorum"
    hint = "bring that server back and apply again"
    return until(probe, timeout, failure=ConsulError("conflict", cause, hint))


def _wait_rejoined(client: Client, node: str, index: int, timeout: float, last_error: Callable[[], str] | None) -> None:
    """Wait until this server is a healthy voter and has applied the Raft log up to `index`."""

    def probe() -> bool:
        local = consul_servers.find(consul_servers.read(client), node)
        applied = consul_servers.applied_index(client)
        if not local or not local.healthy_voter or applied < index:
            raise NotYet(f"{local or 'not a Raft peer'}, applied entry {applied} of {index}")
        return True

    def failure(timed_out: TimedOut) -> ConsulError:
        status = "; ".join(filter(None, [timed_out.seen, last_error() if last_error else ""]))
        cause = f"{node} was restarted and is not back as a healthy voter after {timeout:g} s ({status})"
        hint = f"no other server restarts until then: see `docker logs {consul_agent.CONTAINER}` on {node}"
        return ConsulError("timeout", cause, hint)

    # A server that has just started rejects all tokens until it has replayed its log (measured on 1.8.7).
    until(probe, timeout, retry_on=transient_or_denied, failure=failure)
