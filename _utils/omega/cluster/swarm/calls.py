"""What the workstation has a manager do. The Salt module `swarm` runs the same code, and documents it."""

from __future__ import annotations

from typing import Any

from omega.cluster.services.drain import Drain
from omega.cluster.services.rebalance import Rebalance
from omega.cluster.swarm import ca, maintenance, minion, removal, tokens
from omega.cluster.swarm.api import WORKER
from omega.cluster.swarm.removal import SwarmRemains

CA_TIMEOUT = 600  # seconds


def drain(node: str, reason: str, until: str, by: str, timeout: int, stop: bool, test: bool) -> dict[str, Any]:
    """Return the result of `swarm.drain`."""
    return Drain(*minion.of_node(), node, maintenance.details(reason, until, by), timeout, stop).run(test)


def undrain(node: str, test: bool = False) -> dict[str, Any]:
    """Return the result of `swarm.undrain`."""
    return maintenance.undrain(*minion.of_node(), node, test)


def rebalance(all_services: bool, timeout: int, test: bool) -> dict[str, Any]:
    """Return the result of `swarm.rebalance`."""
    return Rebalance(*minion.of_node(), all_services, timeout).run(test)


def is_in_maintenance(node: str) -> bool:
    """Return whether Consul has a maintenance record of a node."""
    _, store = minion.of_node()
    return node in maintenance.records(store.client)


def read_swarm_remains(node: str) -> SwarmRemains:
    """Return `removal.inspect`."""
    return removal.inspect(*minion.of_node(), node)


def drop_entries(node: str, dead: bool) -> list[str]:
    """Return `removal.drop`."""
    return removal.drop(*minion.of_node(), node, dead)


def restore_labels(node: str, labels: list[str]) -> None:
    """Call `removal.restore_labels`."""
    removal.restore_labels(*minion.of_node(), node, labels)


def rotate_worker_token() -> None:
    """Revoke the join token for workers, and publish the new one."""
    tokens.rotate(*minion.of_node(), WORKER)


def rotate_ca() -> None:
    """Replace the swarm's CA, and wait until every node has a new certificate."""
    ca.rotate_ca(*minion.of_node(), CA_TIMEOUT)
