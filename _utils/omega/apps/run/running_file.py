"""The Compose file with which a version runs: with this node's names, and with covers over backups and kept data."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from urllib.parse import quote

from omega.apps.data import backup_guard, kept_guard
from omega.apps.images import image_versions
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, local_names
from omega.system import service_data


def render(version: AppVersion) -> str:
    """Return the text of the file. Raise AppError."""

    def driver_of(network: str) -> str:
        return str((docker_api.engine("GET", f"/networks/{quote(network)}") or {}).get("Driver", "bridge"))

    def environment_of(service: dict[str, Any]) -> dict[str, str]:
        pin = service["labels"].get(service_data.IMAGE_LABEL, service["image"])
        return image_versions.environment((docker_api.image(pin) or {}).get("Config") or {})

    covered = backup_guard.with_covers(_on_original_networks(version).with_bound_ports())
    return local_names.added_to(kept_guard.with_covers(covered), driver_of, environment_of).to_text()


def _on_original_networks(version: AppVersion) -> AppVersion:
    """Compose would replace the networks of an imported app's original, which could then not start again."""
    if not version.is_beside_original:
        return version
    networks = dict(version.compose["networks"])
    for key, network in networks.items():
        labels = (docker_api.engine("GET", f"/networks/{quote(network['name'])}") or {}).get("Labels") or {}
        if labels.get(naming.PROJECT_LABEL) == version.name:
            networks[key] = {"name": network["name"], "external": True}
    return replace(version, compose={**version.compose, "networks": networks})
