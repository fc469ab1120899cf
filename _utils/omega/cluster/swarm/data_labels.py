"""
The node labels that say where data is (see omega.system.service_data): set them, withhold them, and confirm them.

A node's new entry in the swarm may be a blank board, so it inherits its labels as MISSING. Managers then ask the node
through Salt's peer interface, where the master allows them only the function FIND (docs.saltproject.io, "Peer
Communication").
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from omega.board.docker import local_data
from omega.board.docker.engine import connect
from omega.cluster.swarm import maintenance, owner
from omega.cluster.swarm.api import Engine, SwarmEntry
from omega.cluster.swarm.record import SwarmStore
from omega.system import service_data
from omega.system.service_data import ANONYMOUS, HERE, MISSING, Data

FIND = "swarm.find_data"
PEER_TIMEOUT = 90  # seconds; a slow board that is applying states takes long to start another job


@dataclass(frozen=True)
class Peers:
    """
    Asks nodes which data they have.

    :param opts: this minion's `__opts__`
    :param functions: its `__salt__`
    """

    opts: Mapping[str, Any]
    functions: Mapping[str, Callable[..., Any]]

    def can_ask(self, name: str) -> bool:
        """Return whether a node can be asked. Without a master, a manager can ask only itself."""
        return bool(name == self.opts["id"] or self.opts.get("file_client") != "local")

    def find(self, name: str, data: Iterable[Data]) -> dict[str, str] | None:
        """Return {label: DATA or EMPTY} for the data that exists on a node; None if the node does not respond."""
        if not self.can_ask(name):
            return None
        if name == self.opts["id"]:
            return dict(self.functions[FIND](_query(data))["found"])
        results = self.functions["publish.publish"]([name], FIND, [_query(data)], "list", timeout=PEER_TIMEOUT)
        try:
            return dict(results[name]["found"])
        except (KeyError, TypeError, ValueError):  # a failed job returns a string, and a worker may return anything
            return None


def members(engine: Engine, store: SwarmStore) -> dict[str, SwarmEntry]:
    """Return {name: entry} of the nodes that have published their NodeID in Consul. A hostname could be forged."""
    published = store.snapshot().published
    entries = {owner.current(published, node): node for node in engine.nodes()}
    entries.pop("", None)
    return entries


def confirm(engine: Engine, store: SwarmStore, peers: Peers) -> tuple[dict[str, Any], list[str]]:
    """
    Change MISSING labels to HERE on the nodes that now have the data, so that their services start.

    :return: (the changes as {data: {"old", "new"}}, a warning for each volume or directory that is still missing)
    """
    if not any(node.ready and MISSING in node.labels.values() for node in engine.nodes()):
        return {}, []
    required = _required_data(engine)
    changes = {}
    warnings = []
    for name, node in members(engine, store).items():
        missing = [data for data in required if node.labels.get(data.label) == MISSING]
        if not missing or not node.ready:
            continue
        found = peers.find(name, missing) or {}
        for data in missing:
            if data.label in found:
                set_labels(engine, node.id, [data.label], HERE)
                changes[f"{data} on {name}"] = {"old": MISSING, "new": HERE}
            else:
                warnings.append(missing_warning(data, name))
    return changes, warnings


def withhold_missing(engine: Engine) -> None:
    """After a restore, change this manager's HERE labels to MISSING for the data that the node does not have."""
    node_id = engine.local().node_id
    labels = next(node.labels for node in engine.nodes() if node.id == node_id)
    expected = [data for data in _required_data(engine) if labels.get(data.label) == HERE]
    with contextlib.closing(connect(engine.base_url)) as client:
        found = local_data.find(client, _query(expected))
    set_labels(engine, node_id, [data.label for data in expected if data.label not in found], MISSING)


def set_labels(engine: Engine, node_id: str, labels: Collection[str], value: str) -> None:
    """Set data labels to HERE or MISSING on one node, after removing them from all other nodes."""

    def remove(spec: dict[str, Any]) -> dict[str, Any]:
        return {**spec, "Labels": {key: text for key, text in spec["Labels"].items() if key not in labels}}

    def add(spec: dict[str, Any]) -> dict[str, Any]:
        return {**spec, "Labels": {**spec["Labels"], **dict.fromkeys(labels, value)}}

    for node in engine.nodes():
        if node.id != node_id and node.labels.keys() & labels:
            with maintenance.unless_removed():
                engine.update_node(node.id, remove)
    engine.update_node(node_id, add)


def missing_warning(data: Data, node: str) -> str:
    """Return the message, with a hint, for data whose label is MISSING."""
    return f"{data} is missing on {node}, so its services do not start; {service_data.missing_hint(data, node)}"


def _required_data(engine: Engine) -> list[Data]:
    """Return the named volumes and bind mounts of all services, without duplicates."""
    mounts = [mount for service in engine.services() for mount in service_data.local_mounts(service["Spec"])]
    return list({mount.label: mount for mount in mounts if mount.kind != ANONYMOUS}.values())


def _query(data: Iterable[Data]) -> list[dict[str, str]]:
    """Return the argument of FIND."""
    items = []
    for item in data:
        if item.path:
            items.append({"label": item.label, "path": item.path})
        else:
            items.append({"label": item.label, "volume": item.source})
    return items
