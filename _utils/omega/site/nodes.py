"""Reads nodes, roles and addresses from the site's pillar."""

from __future__ import annotations

from typing import Any

from omega.core import quorum

# Minions do not get the schema, because Salt syncs only Python files. A test compares these two values with it.
DEFAULT_ROLES = ["worker"]
NAME_PATTERN = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"


def nodes(site: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return ``{name: entry}`` of the site's pillar (the value of ``rpiomega``)."""
    return site.get("nodes") or {}


def roles(site: dict[str, Any], name: str) -> list[str]:
    """Return the roles of node ``name``, or [] for an unknown node."""
    entry = nodes(site).get(name)
    return [] if entry is None else list(entry.get("roles", DEFAULT_ROLES))


def with_role(site: dict[str, Any], role: str) -> list[str]:
    """Return the names of the nodes with ``role``, in file order."""
    return [name for name in nodes(site) if role in roles(site, name)]


def master(site: dict[str, Any]) -> str | None:
    """Return the name of the node with role master, or None."""
    return next(iter(with_role(site, "master")), None)


def consul_servers(site: dict[str, Any]) -> list[str]:
    """Return the names of the Consul servers."""
    return quorum.consul_servers(master(site), with_role(site, "manager"))


def address(site: dict[str, Any], name: str) -> str:
    """Return the address of node ``name`` as a string."""
    return str(nodes(site)[name]["address"])
