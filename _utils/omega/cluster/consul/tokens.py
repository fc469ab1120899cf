"""The cluster's ACLs: a policy and a token for each node, and a policy for anonymous requests."""

from __future__ import annotations

import uuid
from collections.abc import Container, Mapping
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import acl, policies, servers
from omega.cluster.consul.client import Client, ConsulError, denied, transient_or_denied
from omega.system.polling import TimedOut, until

# Consul's built-in token for requests without a token (agent/structs/acl.go). It cannot be deleted.
ANONYMOUS_ACCESSOR = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_SECRET = "anonymous"
_NAMESPACE = uuid.UUID("6e0b4f0a-5d0f-5a6b-9a5c-3c8a5b1f7d21")


def accessor(site: dict[str, Any], node: str) -> str:
    """Return the AccessorID of a node's token. It is constant, so that a new secret replaces and revokes the old."""
    return str(uuid.uuid5(_NAMESPACE, f"{site.get('cluster', 'omega')}/{node}"))


def ensure_all(
    client: Client, site: dict[str, Any], secrets: Mapping[str, str], test: bool = False
) -> dict[str, list[str]]:
    """
    Create or update the policies and tokens of all nodes and of anonymous requests.

    A node that was removed from the site file keeps its token, with fewer permissions (`policies.rules`).

    :param client: with the management token
    :param secrets: ``{node: SecretID}``
    :param test: only report what would change
    :return: ``{node or "anonymous": ["policy", "token"]}``, with only the parts that changed
    """
    peers = servers.peers(client)
    changes = {node: _ensure_node(client, site, node, secrets[node], peers, test) for node in site_nodes.nodes(site)}
    for node in policies.departed(site, [policy["Name"] for policy in acl.list_policies(client)]):
        changes[node] = _policy(client, policies.policy_name(node), policies.rules(site, node, node in peers), test)
    changes["anonymous"] = [
        *_policy(client, policies.ANONYMOUS, policies.ANONYMOUS_RULES, test),
        *_token(client, ANONYMOUS_SECRET, ANONYMOUS_ACCESSOR, "anonymous requests", policies.ANONYMOUS, test),
    ]
    return {node: changed for node, changed in changes.items() if changed}


def ensure_node(client: Client, site: dict[str, Any], node: str, secret: str) -> list[str]:
    """Create or update one node's policy and token. Return which of "policy" and "token" changed."""
    return _ensure_node(client, site, node, secret, servers.peers(client), test=False)


def wait_for_policy(client: Client, site: dict[str, Any], node: str, timeout: float) -> None:
    """
    Wait until a node's token has the permissions that its role in the site file needs. Changes nothing.

    The master updates the policies while the other nodes apply their states. Until then, a new manager's token is valid
    but has a worker's permissions. A node may not read its policy, so the permissions are probed.

    :param client: with the node's token
    :param timeout: seconds
    :raises ConsulError: the last error, after `timeout`
    """

    def probe() -> bool:
        if "manager" in site_nodes.roles(site, node):
            client.delete(policies.SWARM + "permission-probe")  # no such key exists
        else:
            client.get(policies.WORKER_TOKEN)  # denied if the node was missing from the previous site file
        return True

    def failure(timed_out: TimedOut) -> BaseException | None:
        if not (timed_out.error and denied(timed_out.error)):
            return timed_out.error
        cause = f"after {timeout:g} s, the Consul token of {node} still lacks the permissions of its role"
        return ConsulError(
            "denied", cause, f"apply the states on the master too: rpiomega apply {site_nodes.master(site)} {node}"
        )

    until(probe, timeout, retry_on=transient_or_denied, failure=failure)


def _ensure_node(
    client: Client, site: dict[str, Any], node: str, secret: str, peers: Container[str], test: bool
) -> list[str]:
    policy = policies.policy_name(node)
    return [
        *_policy(client, policy, policies.rules(site, node, node in peers), test),
        *_token(client, secret, accessor(site, node), f"rpiomega node {node}", policy, test),
    ]


def _policy(client: Client, name: str, rules: str, test: bool) -> list[str]:
    return ["policy"] if acl.ensure_policy(client, name, rules, test) else []


def _token(client: Client, secret: str, accessor_id: str, description: str, policy: str, test: bool) -> list[str]:
    return ["token"] if acl.ensure_token(client, secret, accessor_id, description, [policy], test) else []
