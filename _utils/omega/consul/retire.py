"""
Consul servers that the site file no longer wants: each becomes a client, one after the other, on explicit request.

The commands are a pure function of the site file and of the Raft peers, so every node prints the same ones. New
servers come first; a surplus server leaves only while every other peer is a healthy voter.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from omega.consul import lock
from omega.consul import servers as consul_servers
from omega.consul.client import Client, ConsulError, unsettled
from omega.consul.policies import RESTART_LOCK
from omega.consul.restart import TTL
from omega.core.polling import NotYet, TimedOut, until
from omega.site import nodes as site_nodes

if TYPE_CHECKING:
    from omega.consul.servers import Server

FLAG = "consul_retire"
# Seconds: an election, the restart of the master's server, a new server's way to its vote (10 s), and the time in
# which the master, in the same apply, grants a right.
PATIENCE = 60.0

Before = TypeVar("Before")


def is_server(text: str | None) -> bool:
    """Return whether the text of a consul.json is that of a server; False for None and for half a file."""
    with contextlib.suppress(TypeError, ValueError, AttributeError):
        return bool(json.loads(text or "").get("server"))
    return False


# -- decisions: pure ------------------------------------------------------------------------------------------


def command(node: str) -> str:
    """Return the command that retires the server `node`. The same run demotes it if it shall be a worker."""
    return f"sudo salt {node} state.apply pillar='{{{FLAG}: {node}}}'"


def surplus(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the names of the site's nodes that are Raft peers and shall be clients, in the order of leaving."""
    peers, wanted = {server.name for server in servers}, site_nodes.consul_servers(site)
    return [name for name in reversed(list(site_nodes.nodes(site))) if name in peers and name not in wanted]


def missing(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the names of the site's servers that are no Raft peers yet."""
    peers = {server.name for server in servers}
    return [name for name in site_nodes.consul_servers(site) if name not in peers]


def commands(site: dict[str, Any], servers: Sequence[Server]) -> list[str]:
    """Return the commands, in their order, that make Consul's servers those of the site file; [] if they are."""
    steps = [f"sudo salt {name} state.apply" for name in missing(site, servers)]
    steps += [command(name) for name in surplus(site, servers)]
    # The master takes the rights of a server from those that have left.
    return [*steps, "sudo salt '*' state.apply"] if steps else []


def following(site: dict[str, Any], servers: Sequence[Server]) -> str:
    """Return the clause that names the commands still to be run; "" if there are none."""
    steps = [f"`{step}`" for step in commands(site, servers)]
    if not steps:
        return ""
    order = "on the master, one after the other" if len(steps) > 1 else "on the master"
    return f"{order}: {', '.join(steps)}"


def uneven(site: dict[str, Any]) -> str:
    """Return the clause that warns of an even number of managers; "" where the number is odd."""
    count = len(site_nodes.with_role(site, "manager"))
    if count % 2:
        return ""
    return f"the site file has {count} managers: {count} managers survive no more failures than {count - 1}"


def blocked(site: dict[str, Any], servers: Sequence[Server], node: str) -> str | None:
    """Return why the server `node` may not leave now, with what to do, or None. All other peers must be good."""
    others = [server for server in servers if server.name != node]
    bad, again = [server for server in others if not server.good], f"then again `{command(node)}`"
    absent = missing(site, servers)
    if absent:
        first = " and ".join(f"`sudo salt {name} state.apply`" for name in absent)
        return f"{node} stays a Consul server until {', '.join(absent)} joined Consul's servers: first {first}, {again}"
    if bad:
        known = site_nodes.nodes(site)
        hints = [f"bring {peer.name} back" if peer.name in known else f"`rpiomega remove {peer.name}`" for peer in bad]
        why = f"{node} stays a Consul server, without it the quorum would not be safe ({'; '.join(map(str, bad))})"
        return f"{why}: {', '.join(hints)}, {again}"
    return None


# -- asking and acting ----------------------------------------------------------------------------------------


def refusal(client: Client, site: dict[str, Any], node: str, flag: object, patience: float = PATIENCE) -> str | None:
    """
    Why this server does not become a client in this run, with the commands that do it; None if it may.

    :param site: the pillar's `rpiomega`
    :param flag: the pillar's `consul_retire`: the node's name where the operator wants it
    :param patience: seconds to ask again while Consul gives no answer, or (with the flag) while a peer is not good
    """

    def decided() -> tuple[str | None]:
        servers = consul_servers.read(client)
        if consul_servers.find(servers, node) is None:
            return (None,)
        if flag != node:
            return (_proposal(site, servers, node),)
        problem = blocked(site, servers, node)
        if problem:
            raise NotYet(problem)
        return (None,)

    try:
        return until(decided, patience, retry_on=unsettled)[0]
    except TimedOut as late:
        return _unknown(site, node, late.error) if isinstance(late.error, ConsulError) else late.seen


def _proposal(site: dict[str, Any], servers: Sequence[Server], node: str) -> str:
    text = f"{node} is one of {len(servers)} Consul servers, and by the site file it would be a client"
    parts = [f"{text}. Nothing was changed on it. To retire it, {following(site, servers)}"]
    return "; ".join([*parts, *filter(None, [uneven(site)]), "or undo the change of roles in the site file"])


def _unknown(site: dict[str, Any], node: str, error: ConsulError) -> str:
    text = f"{node} is a Consul server and shall become a client, but its peers cannot be asked: {error}"
    if error.kind == "denied":
        master = f"`sudo salt {site_nodes.master(site)} state.apply`"
        return f"{text}; on the master: {master}, then `sudo salt {node} state.apply`"
    first = "if its address has changed as well, apply that first, with its old role"
    return f"{text}; see `rpiomega status`, then apply again; {first}"


def retire(
    client: Client,
    site: dict[str, Any],
    node: str,
    write: Callable[[], Before],
    restore: Callable[[Before], object],
    timeout: float = 120.0,
) -> str:
    """
    Leave the Raft peers in good order and come back as a client; return the clause with the commands still to be run.

    :param write: called without arguments before the agent leaves; writes the client's configuration and returns what
        was there. The agent ends when it has left, and Docker's restart policy starts it again
    :param restore: called with what `write` returned if Consul refuses to let the server go
    :param timeout: seconds to wait for the turn, and again for the return
    :raises omega.consul.client.ConsulError: nothing was written, or the agent did not come back
    """
    with lock.hold(client, RESTART_LOCK, node, ttl=TTL, wait=timeout, checks=[]):
        problem = refusal(client, site, node, node)
        if problem:
            raise ConsulError("conflict", problem)
        before = write()
        try:
            client.clone(timeout=30).request("put", "/v1/agent/leave", what=f"taking {node} out of the servers")
        except ConsulError as error:
            # Without an answer it may be leaving. If refused, it stays: it must not restart as a client with a vote.
            if not error.transient:
                restore(before)
                raise
        return following(site, _gone(client, node, timeout))


def _gone(client: Client, node: str, timeout: float) -> list[Server]:
    """Wait until `node` is no Raft peer; return the Servers that are left."""

    def left() -> list[Server]:
        servers = consul_servers.read(client)
        if consul_servers.find(servers, node):
            raise NotYet("it is still a Raft peer")
        return servers

    hint = f"see `docker logs rpiomega-consul` on it, then `sudo salt {node} state.apply`"
    late = ConsulError("timeout", f"{node} left Consul's servers and is not back after {timeout:g} s", hint)
    return until(left, timeout, failure=late)
