"""
Removes stopped containers whose network is gone, so that Compose creates them again. Standard library only.

`docker network prune` and another project's `docker compose down` remove a network that only stopped containers use.
Those remember its ID, so they do not start in a new network of the same name either.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.run import docker_api
from omega.system import job

_BUILT_IN = ("bridge", "host", "none")  # Docker finds these by name, and `bridge` gets a new ID whenever it starts


def remove_stranded(containers: list[dict[str, Any]], services: Collection[str]) -> None:
    """Remove those containers of these services that cannot start. Their volumes stay. Raise AppError."""
    for container in containers:
        service = container["Labels"][SERVICE_LABEL]
        if service not in services or container["State"] not in ("created", "exited"):
            continue
        if network := _lost_network(container):
            job.note(f"the network {network} was removed: creating the container of {service} again")
            docker_api.engine("DELETE", f"/containers/{container['Id']}")


def _lost_network(container: dict[str, Any]) -> str:
    networks = (container.get("NetworkSettings") or {}).get("Networks") or {}
    for name, endpoint in networks.items():
        network_id = (endpoint or {}).get("NetworkID")
        if network_id and name not in _BUILT_IN and not docker_api.engine("GET", f"/networks/{network_id}"):
            return str(name)
    return ""
