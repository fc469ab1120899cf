"""
The quorum rule of Raft, which Swarm managers and Consul servers both follow.

A cluster elects a leader and commits changes only while more than half of its voters are available. A voter that is
down still counts towards the total until it is removed from the cluster (Ongaro and Ousterhout, "In Search of an
Understandable Consensus Algorithm", sections 5.2 and 6).
"""

from __future__ import annotations

# Three Consul servers tolerate one failure; more would slow down Raft on SD cards.
CONSUL_SERVERS = 3


def majority(voters: int) -> int:
    """Return the number of voters that must be available in a cluster of `voters`."""
    return voters // 2 + 1


def has_quorum(available: int, voters: int) -> bool:
    """Return whether `available` out of `voters` are a quorum. A cluster without voters has no quorum."""
    return voters > 0 and available >= majority(voters)


def failure_tolerance(available: int, voters: int) -> int:
    """Return how many more voters can fail before the quorum is lost; negative if it is lost already."""
    return available - majority(voters)


def consul_servers(master: str | None, managers: list[str]) -> list[str]:
    """Return the names of the nodes that are Consul's voters.

    With fewer than three managers, the master is the only server. Otherwise the servers are the master and the first
    two other managers.
    """
    first = [master] if master else []
    if len(managers) < CONSUL_SERVERS:
        return first
    return (first + [name for name in managers if name != master])[:CONSUL_SERVERS]
