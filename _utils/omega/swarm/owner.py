"""
Map entries of the swarm's node list to the names of the site's nodes. No I/O.

An entry is identified by its NodeID, which each node publishes under its own Consul key; only that node and the
managers can write the key. Any machine can choose any hostname, so the hostname only breaks ties between keys with the
same NodeID, such as a key that a removed node left behind.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from omega.swarm.api import Node
    from omega.swarm.record import Membership


def same_host(name: str, hostname: str) -> bool:
    """Return whether a hostname equals a node's name, ignoring case (RFC 4343)."""
    return name.casefold() == hostname.casefold()


def current(published: Mapping[str, Membership], node: Node, site: Collection[str] = ()) -> str:
    """
    Return the name of the node that has published this entry's NodeID as its current one; "" if none or ambiguous.

    :param published: memberships by node name
    :param site: names of the site's nodes, whose keys take precedence over other keys
    """
    return _unique(
        [name for name, entry in published.items() if entry.node_id and entry.node_id == node.id], node, site
    )


def former(published: Mapping[str, Membership], node: Node, site: Collection[str] = ()) -> str:
    """Return the name of the node that previously had this NodeID; "" if none, ambiguous, or still in use."""
    if any(entry.node_id == node.id for entry in published.values()):
        return ""
    return _unique([name for name, entry in published.items() if node.id in entry.previous], node, site)


def _unique(names: list[str], node: Node, site: Collection[str]) -> str:
    names = [name for name in names if name in site] or names
    if len(names) != 1:
        names = [name for name in names if same_host(name, node.hostname)]
    return names[0] if len(names) == 1 else ""


def shown(node: Node) -> str:
    """Return an entry's hostname for messages, or a placeholder if it has none."""
    return node.hostname or "an entry without a hostname"
