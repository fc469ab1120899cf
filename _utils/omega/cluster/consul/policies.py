"""The least-privilege ACL rules of each node, and the keys that they refer to. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.system import consul_agent

PREFIX = "rpiomega/"
SWARM = PREFIX + "swarm/"
WORKER_TOKEN = SWARM + "worker-token"
RESTART_LOCK = PREFIX + "consul/restart"
REPLICAS = PREFIX + "replicas/"
SHARED = "service/"  # the usual place of elections
NODE = "rpiomega-node-"
# Requests without a token, such as DNS queries, may read only nodes, services, and where the apps belong.
ANONYMOUS = "rpiomega-anonymous"
ANONYMOUS_RULES = f"""\
node_prefix "" {{ policy = "read" }}
service_prefix "" {{ policy = "read" }}
key "{consul_agent.DATA_HOLDERS}" {{ policy = "read" }}
key_prefix "{consul_agent.DEPLOYMENTS}" {{ policy = "read" }}
"""


def policy_name(name: str) -> str:
    """Return the name of the policy of node `name`."""
    return NODE + name


def departed(site: dict[str, Any], names: Iterable[str]) -> list[str]:
    """Return, sorted, the nodes that have one of the policies `names` but are no longer in the site file."""
    nodes = {name[len(NODE) :] for name in names if name.startswith(NODE)}
    return sorted(nodes - set(site_nodes.nodes(site)))


def rules(site: dict[str, Any], name: str, peer: bool = False) -> str:
    """
    Return the ACL rules (HCL) of node `name`.

    Every node may register itself and its checks, hold its own sessions, read the cluster's keys, and write its
    membership entry. Only managers may write the keys of the swarm and of replicated apps, and only Consul's servers
    the restart lock. Only the management token may change ACLs.

    For the owner's elections and locks, every node of the site may write below SHARED, and a manager anywhere outside
    PREFIX, whose longer rule wins. The cluster itself reads none of those keys.

    No node may write any service. That permission would let it overwrite any check of any node, including serfHealth,
    as a check of that service, and so invalidate that node's sessions (agent/consul/catalog_endpoint.go,
    vetRegisterWithACL; reproduced on 1.8.7 and 1.13.9).

    A node that is no longer in the site file may still leave the swarm and Consul, but cannot read the join token.
    `rpiomega remove` revokes its token and deletes its policy.

    :param peer: whether the node is currently a Raft peer. A peer keeps a server's permissions regardless of the site
        file, because it needs them to retire
    """
    lines = [
        f'node "{name}" {{ policy = "write" }}',
        'node_prefix "" { policy = "read" }',
        f'agent "{name}" {{ policy = "write" }}',
        'service_prefix "" { policy = "read" }',
        f'session "{name}" {{ policy = "write" }}',
        'session_prefix "" { policy = "read" }',
        f'key_prefix "{PREFIX}" {{ policy = "read" }}',
        f'key "{SWARM}nodes/{name}" {{ policy = "write" }}',
    ]
    roles = site_nodes.roles(site, name)
    if roles:
        lines.append(f'key_prefix "{SHARED}" {{ policy = "write" }}')
    else:
        lines.append(f'key "{WORKER_TOKEN}" {{ policy = "deny" }}')
    manager = "manager" in roles
    is_candidate = manager or "master" in roles  # spares a search of all nodes for each worker
    server = peer or (is_candidate and name in site_nodes.consul_servers(site))
    if manager:
        lines += [f'key_prefix "{prefix}" {{ policy = "write" }}' for prefix in ("", SWARM, REPLICAS)]
    if server:
        lines.append(f'key "{RESTART_LOCK}" {{ policy = "write" }}')
    if manager or server:
        lines.append('operator = "read"')
    return "\n".join(lines) + "\n"
