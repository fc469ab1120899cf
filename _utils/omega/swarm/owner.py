"""
Find out which of the cluster's nodes an entry of the swarm's node list belongs to. Pure.

An entry is known by its NodeID alone, which each node writes under its own key in Consul; nobody but that node and the
managers may write there. A machine can choose any hostname, so that decides only between several keys with the same
NodeID, for example one that a removed node has left behind.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from omega.swarm.api import Node
    from omega.swarm.record import Published


def same_host(name: str, hostname: str) -> bool:
    """Return whether a hostname is a node's name; letters' case does not count (RFC 4343)."""
    return name.casefold() == hostname.casefold()


def current(published: Mapping[str, Published], node: Node, site: Collection[str] = ()) -> str:
    """
    Return the name of the node that has published this entry's NodeID as its present one, "" if none or several have.

    :param published: by name
    :param site: names of the site's nodes: a key of one of these goes before the key of another
    """
    return _one([name for name, entry in published.items() if entry.node_id and entry.node_id == node.id], node, site)


def former(published: Mapping[str, Published], node: Node, site: Collection[str] = ()) -> str:
    """Return the name of the node that had this entry's NodeID before; "" if none or several had, or one has it now."""
    if any(entry.node_id == node.id for entry in published.values()):
        return ""
    return _one([name for name, entry in published.items() if node.id in entry.previous], node, site)


def _one(names: list[str], node: Node, site: Collection[str]) -> str:
    names = [name for name in names if name in site] or names
    if len(names) != 1:
        names = [name for name in names if same_host(name, node.hostname)]
    return names[0] if len(names) == 1 else ""


def shown(node: Node) -> str:
    """Return an entry's hostname for the reader, or that it has none."""
    return node.hostname or "an entry without a hostname"
