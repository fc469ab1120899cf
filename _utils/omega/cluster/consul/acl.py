"""
Manage Consul's ACL policies and tokens (the ACL system of Consul 1.4 and later).

A SecretID appears only in request bodies and headers, never in a return value or an error.

Consul answers 403 "ACL not found" (measured on 1.8.7) or 404 (later releases) for a missing token or policy. SecretID
and AccessorID can be chosen when a token is created and are immutable (Consul's HTTP API, "Create a Token").
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import quote

from omega.cluster.consul.client import Client, ConsulError

CONSISTENT = (("consistent", "1"),)
NOT_FOUND_CODES = (403, 404)


def read_policy(client: Client, name: str) -> dict[str, Any] | None:
    """Return the policy `name` (ID, Name, Description, Rules, ...), or None if it does not exist."""
    return _read(client, f"/v1/acl/policy/name/{quote(name, safe='')}", f"reading policy {name}")


def list_policies(client: Client) -> list[dict[str, Any]]:
    """Return all policies, without their rules."""
    return client.request("get", "/v1/acl/policies", CONSISTENT, action="listing the policies")[1] or []


def ensure_policy(client: Client, name: str, rules: str, test: bool = False) -> bool:
    """
    Create or update the policy `name`. Return whether it changed.

    :param rules: HCL or JSON
    :param test: only report whether it would change
    """
    policy = read_policy(client, name)
    if policy and policy.get("Rules", "").strip() == rules.strip():
        return False
    if not test:
        path = f"/v1/acl/policy/{policy['ID']}" if policy else "/v1/acl/policy"
        client.request("put", path, data={"Name": name, "Rules": rules.strip() + "\n"}, action=f"writing policy {name}")
    return True


def delete_policy(client: Client, name: str) -> bool:
    """Delete the policy `name` and return whether it existed. Tokens lose its permissions immediately."""
    policy = read_policy(client, name)
    if policy is None:
        return False
    client.request("delete", f"/v1/acl/policy/{policy['ID']}", action=f"deleting policy {name}")
    return True


def list_tokens(client: Client) -> list[dict[str, Any]]:
    """Return the `describe` of all tokens."""
    tokens = client.request("get", "/v1/acl/tokens", CONSISTENT, action="listing the tokens")[1]
    return [describe(token) for token in tokens or []]


def describe(token: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a token that are not secret: accessor, description, policies (sorted names), local."""
    return {
        "accessor": token["AccessorID"],
        "description": token.get("Description", ""),
        "policies": sorted(policy["Name"] for policy in token.get("Policies") or []),
        "local": token.get("Local", False),
    }


def ensure_token(
    client: Client, secret_id: str, accessor: str, description: str, policies: Collection[str], test: bool = False
) -> bool:
    """
    Create or update the token with this SecretID and AccessorID. Return whether it changed.

    :param secret_id: a UUID
    :param accessor: a UUID. An existing token with this AccessorID and another secret is revoked first
    :param policies: names of existing policies
    :param test: only report whether it would change
    """
    token = _by_accessor(client, accessor)
    same_secret = token is not None and token["SecretID"] == secret_id
    if token and same_secret:
        current = describe(token)
        if (current["description"], current["policies"]) == (description, sorted(policies)):
            return False
    if test:
        return True
    if token and not same_secret:
        delete_token(client, accessor)
    body = {
        "AccessorID": accessor,
        "SecretID": secret_id,
        "Description": description,
        "Policies": [{"Name": name} for name in sorted(policies)],
        "Local": False,
    }
    path = _token_path(accessor) if same_secret else "/v1/acl/token"
    try:
        client.request("put", path, data=body, action=f"writing the token of {description}")
    except ConsulError as error:
        raise ConsulError(error.kind, str(error).replace(secret_id, "[secret]")) from None
    return True


def delete_token(client: Client, accessor: str) -> bool:
    """Revoke the token with this AccessorID and return whether it existed."""
    if _by_accessor(client, accessor) is None:
        return False
    client.request("delete", _token_path(accessor), action=f"deleting token {accessor}")
    return True


def _token_path(accessor: str) -> str:
    return f"/v1/acl/token/{accessor}"


def _by_accessor(client: Client, accessor: str) -> dict[str, Any] | None:
    """Return a token with its secret, or None if it does not exist."""
    return _read(client, _token_path(accessor), f"reading token {accessor}")


def _read(client: Client, path: str, action: str) -> dict[str, Any] | None:
    """Return a token or policy, or None if it does not exist. A missing permission is an error."""
    accept = (200, *NOT_FOUND_CODES)
    code, response = client.request("get", path, CONSISTENT, action=action, accept=accept)
    if code == 200:
        return response
    if code == 404:
        return None
    if "ACL not found" in str(response):
        # Consul responds the same way if the caller's own token is unknown.
        own_code, _ = client.request("get", "/v1/acl/token/self", CONSISTENT, action=action, accept=accept)
        if own_code == 200:
            return None
    raise client.failure(action, code, str(response))
