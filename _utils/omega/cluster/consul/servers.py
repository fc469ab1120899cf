"""
The status of Consul's servers according to Raft and autopilot.

Gossip and autopilot alone are not sufficient: a restarted server is alive, and may be healthy, long before it votes
(15 s without min_quorum, measured on 1.8.7). `Server.voter` therefore comes from the Raft configuration.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from omega.cluster.consul.client import MEMBER_ALIVE, Client
from omega.system import quorum


class Server(NamedTuple):
    """A Raft peer."""

    name: str
    address: str
    voter: bool
    leader: bool
    healthy: bool  # according to autopilot
    last_index: int  # its newest log entry; autopilot refreshes this every 2 s

    @property
    def healthy_voter(self) -> bool:
        """Whether the server counts towards the quorum."""
        return self.voter and self.healthy

    def __str__(self) -> str:
        health = "a healthy" if self.healthy else "an unhealthy"
        return f"{self.name} is {health} {'voter' if self.voter else 'non-voter'}"


def read(client: Client) -> list[Server]:
    """
    Return the servers in the order of the Raft configuration. Requires `operator` read permission.

    :raises omega.cluster.consul.client.ConsulError: "no_leader" without a quorum
    """
    raft_peers = _raft_peers(client)
    # Autopilot answers 429, with the same body, if a server is unhealthy.
    path = "/v1/operator/autopilot/health"
    action = "reading the health of the servers"
    _, report = client.request("get", path, action=action, accept=(200, 429))
    health_by_id = {server["ID"]: server for server in report.get("Servers") or []}
    servers = []
    for peer in raft_peers:
        health = health_by_id.get(peer["ID"], {})
        name = health.get("Name") or peer["Node"]
        healthy = bool(health.get("Healthy"))
        index = health.get("LastIndex", 0)
        servers.append(Server(name, peer["Address"], peer["Voter"], peer["Leader"], healthy, index))
    return servers


def peers(client: Client) -> set[str]:
    """
    Return the names of the Raft peers. Requires `operator` read permission.

    A peer that gossip has forgotten has no name (agent/consul/operator_raft_endpoint.go).
    """
    return {peer["Node"] for peer in _raft_peers(client)}


def stale_voters(client: Client, remove: bool = False) -> list[str]:
    """
    Return the Raft peers whose agents now run as clients, as after a power cut during a retirement.

    Such a peer counts towards the quorum but never votes, and `consul force-leave` does not remove it.

    :param remove: remove them from Raft; requires `operator` write permission
    """
    members = client.request("get", "/v1/agent/members", action="listing the members")[1] or []
    clients = {
        member["Tags"]["id"]: member["Name"]
        for member in members
        if member["Status"] == MEMBER_ALIVE and member["Tags"].get("role") == "node" and member["Tags"].get("id")
    }
    stale = [peer["ID"] for peer in _raft_peers(client) if peer["ID"] in clients]
    if remove:
        for peer_id in stale:
            action = f"removing {clients[peer_id]} from the Raft peers"
            client.request("delete", "/v1/operator/raft/peer", [("id", peer_id)], action=action)
    return sorted(clients[peer_id] for peer_id in stale)


def _raft_peers(client: Client) -> list[dict[str, Any]]:
    return client.request("get", "/v1/operator/raft/configuration", action="reading the Raft peers")[1]["Servers"]


def find(servers: Iterable[Server], name: str) -> Server | None:
    """Return the server called `name`, or None."""
    return next((server for server in servers if server.name == name), None)


def failure_tolerance(servers: Iterable[Server]) -> int:
    """Return how many more voters can fail before the quorum is lost; negative if it is lost already."""
    voters = [server for server in servers if server.voter]
    return quorum.failure_tolerance(sum(server.healthy for server in voters), len(voters))


def is_server(client: Client) -> bool:
    """Return whether the agent runs as a server. Requires `agent` read permission."""
    return bool(_agent_self(client)["Config"].get("Server"))


def applied_index(client: Client) -> int:
    """Return the newest Raft log entry that the agent has applied; 0 for a client agent."""
    stats = _agent_self(client).get("Stats") or {}
    return int((stats.get("raft") or {}).get("applied_index", 0))


def _agent_self(client: Client) -> dict[str, Any]:
    return client.request("get", "/v1/agent/self", action="reading the agent's status")[1]
