"""
Map entries of the swarm's node list to the names of the site's nodes. No I/O.

An entry is identified by its NodeID, which each node publishes under its own Consul key; only that node and the
managers can write the key. A compromised node can publish any NodeID and report any hostname, but cannot change the
hostname of another entry. If several nodes claim an entry, it therefore belongs to the node that its hostname names.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from omega.cluster.swarm.api import SwarmEntry
    from omega.cluster.swarm.record import SwarmMembership


def same_host(name: str, hostname: str) -> bool:
    """Return whether a hostname equals a node's name, ignoring case (RFC 4343)."""
    return name.casefold() == hostname.casefold()


def current(published: Mapping[str, SwarmMembership], node: SwarmEntry, site: Collection[str] = ()) -> str:
    """
    Return the name of the node that has published this entry's NodeID as its current one; "" if none or ambiguous.

    :param published: memberships by node name
    :param site: names of the site's nodes, whose keys take precedence if the hostname does not decide
    """
    name = _claimant(published, node, site)
    return name if name and published[name].node_id == node.id else ""


def former(published: Mapping[str, SwarmMembership], node: SwarmEntry, site: Collection[str] = ()) -> str:
    """
    Return the name of the node that previously had this NodeID; "" if none, ambiguous, or still in use.

    A node inherits the labels of its former entries, so its claim to an entry with another node's hostname is ignored.
    """
    name = _claimant(published, node, site)
    if not name or published[name].node_id == node.id or impersonated(published, node, [*site, *published]):
        return ""
    return name


def impersonated(published: Mapping[str, SwarmMembership], node: SwarmEntry, site: Collection[str]) -> str:
    """Return the node of `site` that has this entry's hostname as its name but does not claim the entry, or ""."""
    name = next((name for name in site if same_host(name, node.hostname)), "")
    return "" if name in claimants(published, node) else name


def claimants(published: Mapping[str, SwarmMembership], node: SwarmEntry) -> list[str]:
    """Return the names of the nodes that have published this entry's NodeID, as their current or a previous one."""
    return [name for name, entry in published.items() if node.id and node.id in (entry.node_id, *entry.previous)]


def _claimant(published: Mapping[str, SwarmMembership], node: SwarmEntry, site: Collection[str]) -> str:
    names = claimants(published, node)
    named = [name for name in names if same_host(name, node.hostname)]
    names = named or [name for name in names if name in site] or names
    return names[0] if len(names) == 1 else ""


def shown(node: SwarmEntry) -> str:
    """Return an entry's hostname for messages, or a placeholder if it has none."""
    return node.hostname or "an entry without a hostname"
