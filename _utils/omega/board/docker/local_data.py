"""Report which volumes and bind mounts exist on this node."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from omega.board.docker.engine import api_errors
from omega.system import service_data

if TYPE_CHECKING:
    from docker import DockerClient

DATA, EMPTY = "data", "empty"


def find(client: DockerClient, items: Iterable[Mapping[str, str]]) -> dict[str, str]:
    """
    Report which volumes and bind mounts exist on this node.

    :param items: each has `label`, and `path` or `volume`
    :return: {label: DATA or EMPTY}; missing items are omitted
    :raises EngineError: the engine is unreachable
    """
    with api_errors("volumes cannot be listed"):
        volumes = _volumes(client)
    found = {}
    for item in items:
        path = item.get("path") or volumes.get(item["volume"], "")
        if os.path.exists(path):
            found[item["label"]] = DATA if service_data.has_content(path) else EMPTY
    return found


def _volumes(client: DockerClient) -> dict[str, str]:
    """Return {name: data directory} for this node's volumes."""
    listed = client.api.volumes()["Volumes"] or []
    return {
        entry["Name"]: service_data.bound_folder(entry.get("Options") or {}) or entry["Mountpoint"] for entry in listed
    }
