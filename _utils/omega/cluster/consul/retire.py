"""
Retire Consul servers that the site file has turned into clients: one at a time, and only on explicit request.

The commands for the operator are a pure function of the site file and the Raft peers, so every node prints the same
ones. New servers join first. A surplus server leaves only while all other peers are healthy voters.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import lock
from omega.cluster.consul import servers as consul_servers
from omega.cluster.consul.client import Client, ConsulError, transient_or_denied
from omega.cluster.consul.policies import RESTART_LOCK
from omega.cluster.consul.restart import TTL
from omega.system import consul_agent, files
from omega.system.polling import NotYet, TimedOut, until

if TYPE_CHECKING:
    from omega.cluster.consul.servers import Server

PILLAR_KEY = "consul_retire"
# Seconds. Covers an election, a restart of the master's server, the promotion of a new server to voter (10 s), and a
# permission that the master grants in the same apply.
PREFLIGHT_TIMEOUT = 60.0

Backup = TypeVar("Backup")


def is_server_config(text: str | None) -> bool:
    """Return whether the content of a consul.json configures a server; False for None or a truncated file."""
    with contextlib.suppress(TypeError, ValueError, AttributeError):
        return bool(json.loads(text or "").get("server"))
    return False


# -- decisions ---------------------------------------------------------------------------------------------


def command(node: str) -> str:
    """Return the command that retires the server `node`. The same apply demotes it if it is now a worker."""
    return f"sudo salt {node} state.apply pillar='{{{PILLAR_KEY}: {node}}}'"


def surplus(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the Raft peers that the site file defines as clients, in the order in which they leave."""
    peers = {server.name for server in servers}
    desired = site_nodes.consul_servers(site)
    return [name for name in reversed(list(site_nodes.nodes(site))) if name in peers and name not in desired]


def missing(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the site's servers that are not Raft peers yet."""
    peers = {server.name for server in servers}
    return [name for name in site_nodes.consul_servers(site) if name not in peers]


def commands(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the commands, in order, that make the Raft peers match the site file; [] if they match."""
    steps = [f"sudo salt {name} state.apply" for name in missing(site, servers)]
    steps += [command(name) for name in surplus(site, servers)]
    # The last apply revokes the server permissions of the retired nodes.
    return [*steps, "sudo salt '*' state.apply"] if steps else []


def next_steps(site: dict[str, Any], servers: Sequence[Server]) -> str:
    """Format `commands` for a message; "" if there are none."""
    steps = [f"`{step}`" for step in commands(site, servers)]
    return f"run on the master, in this order: {', '.join(steps)}" if steps else ""


def blocker(site: dict[str, Any], servers: Sequence[Server], node: str) -> str | None:
    """Return why the server `node` must not leave yet and what to do about it, or None."""
    retry = f"then repeat `{command(node)}`"
    absent = missing(site, servers)
    if absent:
        first = " and ".join(f"`sudo salt {name} state.apply`" for name in absent)
        return f"{node} stays a Consul server until {', '.join(absent)} joined as a server: run {first}, {retry}"
    unhealthy = [server for server in servers if server.name != node and not server.healthy_voter]
    if unhealthy:
        known = site_nodes.nodes(site)
        names = [server.name for server in unhealthy]
        hints = [f"bring {name} back" if name in known else f"`rpiomega remove {name}`" for name in names]
        cause = f"{node} stays a Consul server to protect the quorum ({'; '.join(map(str, unhealthy))})"
        return f"{cause}: {', '.join(hints)}, {retry}"
    return None


# -- actions -----------------------------------------------------------------------------------------------


def preflight(
    client: Client, site: dict[str, Any], node: str, confirmed: bool, timeout: float = PREFLIGHT_TIMEOUT
) -> str | None:
    """
    Return why this server must not become a client in this run, with the commands to run; None if it may.

    :param site: the pillar's `rpiomega`
    :param confirmed: whether the operator named this node in the pillar key `consul_retire`
    :param timeout: seconds to retry while Consul is unavailable or, if confirmed, while there is a `blocker`
    """

    def probe() -> tuple[str | None]:  # a tuple, because `until` retries on None
        servers = consul_servers.read(client)
        if consul_servers.find(servers, node) is None:
            return (None,)
        if not confirmed:
            return (_unconfirmed_message(site, servers, node),)
        problem = blocker(site, servers, node)
        if problem:
            raise NotYet(problem)
        return (None,)

    try:
        return until(probe, timeout, retry_on=transient_or_denied)[0]
    except TimedOut as timed_out:
        if isinstance(timed_out.error, ConsulError):
            return _unavailable_message(site, node, timed_out.error)
        return timed_out.seen


def _unconfirmed_message(site: dict[str, Any], servers: Sequence[Server], node: str) -> str:
    cause = f"{node} is one of {len(servers)} Consul servers, but the site file makes it a client"
    hint = f"To retire it, {next_steps(site, servers)}; or undo the change of roles in the site file"
    return f"{cause}. Nothing was changed. {hint}"


def _unavailable_message(site: dict[str, Any], node: str, error: ConsulError) -> str:
    cause = f"{node} is a Consul server that must become a client, but the Raft peers cannot be read: {error}"
    if error.kind == "denied":
        master = f"`sudo salt {site_nodes.master(site)} state.apply`"
        return f"{cause}; on the master: {master}, then `sudo salt {node} state.apply`"
    moved = "if its address has changed too, apply that change first, with its old role"
    return f"{cause}; see `rpiomega status`, then apply again; {moved}"


def retire(
    client: Client,
    site: dict[str, Any],
    node: str,
    write: Callable[[], Backup],
    restore: Callable[[Backup], object],
    timeout: float = 120.0,
) -> str:
    """
    Leave the Raft peers gracefully. The agent then exits, and Docker's restart policy starts it as a client.

    :param write: writes the client configuration and returns the previous one; called before the agent leaves
    :param restore: called with the result of `write` if Consul rejects the leave
    :param timeout: seconds to wait for the restart lock, and again for the agent to return
    :return: the `next_steps`
    :raises omega.cluster.consul.client.ConsulError: the configuration is unchanged, or the agent did not return
    """
    with lock.hold(client, RESTART_LOCK, node, ttl=TTL, wait=timeout, checks=[]):
        problem = preflight(client, site, node, confirmed=True)
        if problem:
            raise ConsulError("conflict", problem)
        backup = write()
        try:
            client.clone(timeout=30).request("put", "/v1/agent/leave", action=f"retiring the server {node}")
        except ConsulError as error:
            # After a transient error it may be leaving anyway. After a rejection it is still a voter, and must not
            # restart as a client.
            if not error.transient:
                restore(backup)
                raise
        return next_steps(site, _wait_left(client, node, timeout))


def _wait_left(client: Client, node: str, timeout: float) -> list[Server]:
    """Wait until `node` is no longer a Raft peer, and return the remaining servers."""

    def probe() -> list[Server]:
        servers = consul_servers.read(client)
        if consul_servers.find(servers, node):
            raise NotYet("it is still a Raft peer")
        return servers

    cause = f"{node} left Consul's servers and is not back as a client after {timeout:g} s"
    hint = f"see `docker logs {consul_agent.CONTAINER}` on {node}, then `sudo salt {node} state.apply`"
    return until(probe, timeout, failure=ConsulError("timeout", cause, hint))


def leftover_raft_dir(data_dir: str, config_dir: str) -> str:
    """
    Return the Raft directory that a retired server has left behind, or "".

    It contains every token of the cluster, which root on a worker must not be able to read.

    :param data_dir: Consul's data directory on the host
    :param config_dir: the agent's configuration directory
    """
    raft_dir = os.path.join(data_dir, "raft")
    config = files.read(os.path.join(config_dir, "consul.json"))
    return raft_dir if config and not is_server_config(config) and os.path.isdir(raft_dir) else ""


def remove_raft_dir(raft_dir: str, client: Client) -> str:
    """
    Remove a `leftover_raft_dir` if that is safe. Return why it was kept, or "".

    :param client: for the local agent
    :raises omega.cluster.consul.client.ConsulError: the agent is unavailable
    :raises OSError: the directory cannot be removed
    """
    if consul_servers.is_server(client):
        return "the agent still runs as a server"
    if not client.leader():
        return "Consul has no leader, and this may be the last copy of its data"
    files.remove_tree(raft_dir)
    return ""
