"""Reads nodes, roles and addresses from the site's pillar."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from omega.board.network import wireguard
from omega.system import quorum

# Minions do not get the schema, because Salt syncs only Python files. A test compares these two values with it.
DEFAULT_ROLES = ["worker"]
NAME_PATTERN = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"


def nodes(site: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """
    Return ``{name: entry}`` of the site's pillar (the value of ``rpiomega``).

    A remote node counts only while it is connected to the tunnel: only then does the ext_pillar add its address.
    """
    entries = site.get("nodes") or {}
    return {name: entry for name, entry in entries.items() if _is_member(entry)}


def _is_member(entry: dict[str, Any]) -> bool:
    return not is_remote(entry) or bool(entry.get("address"))


def is_remote(entry: dict[str, Any] | None) -> bool:
    """Return whether the entry of a node describes a cloud instance or another machine outside the home network."""
    return bool(entry and (entry.get("remote") or entry.get("cloud")))


def remote(site: dict[str, Any]) -> list[str]:
    """Return the names of the remote nodes in the site file, including those that are not connected."""
    return [name for name, entry in (site.get("nodes") or {}).items() if is_remote(entry)]


def has_backups(site: dict[str, Any]) -> bool:
    """Return whether the site has a backup target: a disk, a bucket or both."""
    backup = site.get("backup") or {}
    return bool(backup.get("disk") or backup.get("bucket"))


def backup_node(site: dict[str, Any]) -> str:
    """Return the name of the node that has the backup disk, or "" if the site has no such disk."""
    backup = site.get("backup") or {}
    if not backup.get("disk"):
        return ""
    return backup.get("node") or master(site) or ""


def backed_up(site: dict[str, Any]) -> list[str]:
    """Return the names of the nodes that have backups if the site has any: all but the cloud nodes."""
    return [name for name, entry in nodes(site).items() if not entry.get("cloud")]


def tunnel_mtu(site: dict[str, Any]) -> int:
    """Return the MTU of the tunnel to the remote nodes, in bytes."""
    return (site.get("wireguard") or {}).get("mtu", wireguard.DEFAULT_MTU)


def roles(site: dict[str, Any], name: str) -> list[str]:
    """Return the roles of node ``name``, or [] for an unknown node."""
    entry = (site.get("nodes") or {}).get(name)
    if entry is None or not _is_member(entry):
        return []
    return list(entry.get("roles", DEFAULT_ROLES))


def with_role(site: dict[str, Any], role: str) -> list[str]:
    """Return the names of the nodes with ``role``, in file order."""
    return [name for name in nodes(site) if role in roles(site, name)]


def master(site: dict[str, Any]) -> str | None:
    """Return the name of the node with role master, or None."""
    return next(iter(with_role(site, "master")), None)


def monitoring_node(site: dict[str, Any]) -> str:
    """Return the name of the node that runs Prometheus, or "" if the site file has no section `monitoring`."""
    if "monitoring" not in site:
        return ""
    return site["monitoring"].get("node") or master(site) or ""


def alerting_node(site: dict[str, Any]) -> str:
    """Return the `monitoring_node`, or "" if its alerts have no receiver."""
    has_receiver = any(((site.get("monitoring") or {}).get("alerts") or {}).values())
    return monitoring_node(site) if has_receiver else ""


def deputy(monitor: str, managers: Iterable[str]) -> str:
    """Return the manager that sends an alert when the monitoring node fails, or ""."""
    return min((name for name in managers if name != monitor), default="") if monitor else ""


def monitoring_deputy(site: dict[str, Any]) -> str:
    """Return the name of the manager that sends an alert when the monitoring node fails, or ""."""
    return deputy(alerting_node(site), with_role(site, "manager"))


def consul_servers(site: dict[str, Any]) -> list[str]:
    """Return the names of the Consul servers."""
    return quorum.consul_servers(master(site), with_role(site, "manager"))


def address(site: dict[str, Any], name: str) -> str:
    """Return the address of node ``name`` as a string."""
    return str(site["nodes"][name]["address"])
