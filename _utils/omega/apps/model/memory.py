"""
Estimates whether an app fits into the memory of a node. All sizes are in bytes.

The memory that is free at the moment does not count: it changes between a dry run and the deployment.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run.placement import Placement
from omega.system import units

SYSTEM = 300 * 2**20  # assumed for the operating system, Docker, Salt and Consul
PER_SERVICE = 256 * 2**20  # assumed for a service that declares neither a reservation nor a limit


@dataclass(frozen=True)
class MemoryDemand:
    """The memory that an `app` needs, and by node that of the `others`."""

    app: int
    others: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def of(cls, version: AppVersion, placement: Placement, records: Mapping[str, AppRecord]) -> MemoryDemand:
        """Return the demand of a version. That of the other apps comes from the master's `records`."""
        others: dict[str, int] = {}
        for name, record in records.items():
            if name != version.name:
                node = placement.holder(name) or record.node
                others[node] = others.get(node, 0) + needed_by(record.version)
        return cls(needed_by(version), others)

    def available(self, node: str, total: int) -> int:
        """Return what the system and the other apps leave of a node's `total` memory."""
        return max(0, total - SYSTEM - self.others.get(node, 0))

    def warnings(self, node: str, total: int) -> list[str]:
        """Return a warning if the app does not fit on a node with this `total` memory."""
        available = self.available(node, total)
        if self.app <= available:
            return []
        cause = f"the app needs about {units.size(self.app)}, and {units.size(available)} of {units.size(total)} remain"
        hint = "use a larger node, or set `mem_reservation` if the services need less"
        return [f"warning: {node} may run out of memory: {cause}; {hint}"]


def needed_by(version: AppVersion) -> int:
    """Return the memory of all containers of an app."""
    return sum(count_containers(service) * needed_by_container(service) for service in version.services.values())


def count_containers(service: dict[str, Any]) -> int:
    """Return how many containers a service has."""
    return int(service.get("scale", service.get("deploy", {}).get("replicas", 1)))


def needed_by_container(service: dict[str, Any]) -> int:
    """Return the memory of one container of a service."""
    resources = service.get("deploy", {}).get("resources", {})
    # A reservation comes first: it says what the service needs, and a limit only what it may take.
    for declared in (
        resources.get("reservations", {}).get("memory", 0),
        service.get("mem_reservation", 0),
        resources.get("limits", {}).get("memory", 0),
        service.get("mem_limit", 0),
    ):
        if int(declared) > 0:  # Compose prints bytes, as text
            return int(declared)
    return PER_SERVICE


def nominal(total: int) -> int:
    """Round a node's memory up to a power of two. Equal boards differ by what their kernels and GPUs reserve."""
    return 1 << (total - 1).bit_length()
