"""
Detects a new image that looks for its data in another place, where it would start empty and count as healthy.

PostgreSQL 18 moved its VOLUME from /var/lib/postgresql/data to the parent, and PGDATA to a new directory in that.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any

from omega.apps.images.images import ImageFacts
from omega.system.service_data import within


@dataclass(frozen=True)
class ServiceImage:
    """A service of a Compose file, with the facts of its image."""

    service: dict[str, Any]
    image: ImageFacts

    @property
    def volumes(self) -> set[str]:
        """The container paths that the image declares as volumes."""
        return {os.path.normpath(path) for path in self.image.volumes}

    @property
    def variables(self) -> dict[str, str]:
        """`ImageFacts.data_variables`, with the values that the service sets."""
        own = self.service.get("environment") or {}
        return {name: os.path.normpath(own.get(name) or path) for name, path in self.image.data_variables.items()}

    def storage(self, path: str) -> str:
        """Return the writable volume or host path behind a container path, with the subdirectory; "" for none."""
        mounts = {os.path.normpath(mount["target"]): mount for mount in self.service.get("volumes", [])}
        target = max((target for target in mounts if within(path, target)), key=len, default="")
        mount = mounts.get(target, {})
        if not mount.get("source") or mount.get("read_only"):
            return ""
        return os.path.normpath(f"{mount['source']}/{os.path.relpath(path, target)}")


def describe_move(old: ServiceImage, new: ServiceImage) -> str:
    """Return why a service would not find its data, as a phrase that follows "the image"; "" if it would."""
    for name, before in old.variables.items():
        after = new.variables.get(name, before)
        if after != before and old.storage(before) not in ("", new.storage(after)):
            return f"keeps its data in {after}, not in {before} ({name})"

    added = sorted(new.volumes - old.volumes)
    for before in sorted(old.volumes - new.volumes):
        data = old.storage(before)
        is_remounted = data in map(new.storage, added)
        is_named = any(within(new.storage(path), data) for path in new.variables.values())
        if not data or is_remounted or is_named:
            continue
        if added:
            return f"keeps its data in {', '.join(added)}, not in {before}"
        if not new.storage(before):
            return f"no longer has the volume {before}"
    return ""
