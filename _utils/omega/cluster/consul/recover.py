"""
Outage recovery: after two of three servers are permanently lost, the third continues alone with its data.

A server that finds DATA/raft/peers.json at startup replaces its Raft configuration with that file and deletes it
(Consul documentation, "Outage recovery", "Manual recovery using peers.json"). The file must be written on one server
only, or the same data becomes two clusters. Log entries that only the lost servers had are lost.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from typing import Any

from omega.cluster.consul import agent
from omega.cluster.consul.client import Client, ConsulError
from omega.system import files
from omega.system.polling import until

PORT = 8300
# The Raft log in the data directory. Consul uses raft.db if it exists, and otherwise raft/wal, the default for new
# servers (hashicorp/consul, agent/consul/server.go: setupRaft), which contains wal-meta.db (hashicorp/raft-wal).
RAFT_LOGS = ("raft/raft.db", "raft/wal/wal-meta.db")
LEADER_POLLS = 3
POLL_INTERVAL = 5.0


def require_no_leader(client: Client, node: str, pause: Callable[[], object]) -> None:
    """
    Check that Consul has no leader. It polls several times, because there is also no leader during an election.

    :param pause: called between two polls
    :raises ConsulError: "conflict" if there is a leader; other kinds if the agent is unavailable
    """
    for attempt in range(LEADER_POLLS):
        if attempt:
            pause()
        leader = client.leader()
        if leader:
            message = f"{node}: Consul has a leader ({leader}), so there is nothing to recover; nothing was changed"
            raise ConsulError("conflict", message)


def data_dir_and_address(container: Mapping[str, Any]) -> tuple[str, str]:
    """
    Return the agent's data directory on the host and its bind address.

    :param container: the result of `docker inspect` for the agent's container
    :raises ConsulError: the container is not an agent that rpiomega manages
    """
    mounts = {mount.get("Destination"): mount.get("Source") for mount in container.get("Mounts") or []}
    data_dir = mounts.get(agent.DATA_DIR)
    config_dir = mounts.get(agent.CONFIG_DIR)
    config = config_dir and files.read(os.path.join(config_dir, "consul.json"))
    if not data_dir or not config:
        raise ConsulError("bad_request", f"container {container.get('Name')} is not an agent that rpiomega manages")
    return data_dir, json.loads(config)["bind_addr"]


def peers(data_dir: str, address: str) -> list[dict[str, Any]]:
    """
    Return the content of a peers.json that lists only this server.

    :raises ConsulError: `data_dir` does not contain a server's data
    """
    node_id = (files.read(os.path.join(data_dir, "node-id")) or "").strip()
    if not node_id or not any(os.path.exists(os.path.join(data_dir, log)) for log in RAFT_LOGS):
        cause = f"{data_dir} has no Consul server data: expected node-id and {' or '.join(RAFT_LOGS)}"
        raise ConsulError("bad_request", cause, "run this on a node that was a server")
    return [{"id": node_id, "address": f"{address}:{PORT}", "non_voter": False}]


def write_peers(data_dir: str, address: str) -> str:
    """Write peers.json and return its path. The server must be stopped."""
    path = os.path.join(data_dir, "raft", "peers.json")
    files.write(path, json.dumps(peers(data_dir, address)) + "\n", 0o600)
    return path


def wait_leader(client: Client, node: str, timeout: float) -> None:
    """Wait until Consul has a leader; raise ConsulError("timeout") after `timeout` seconds."""
    failure = ConsulError("timeout", f"{node} has no leader {timeout:g} s after its recovery")
    until(client.leader, timeout, retry_on=ConsulError, pause=1, failure=failure)
