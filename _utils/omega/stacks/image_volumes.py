"""
Keep a stack of the state `swarm.stack` from losing the data in its images' VOLUMEs with each task.

`rpiomega deploy` adds those volumes (omega.plans.stack_volumes). A state cannot reach the data that a task on another
node already has there, so it refuses.
"""

from __future__ import annotations

import contextlib
from typing import Any

from omega.apps.data import task_volumes
from omega.apps.images import remote_image
from omega.apps.model import owner_labels
from omega.cluster.swarm.api import Engine, SwarmError
from omega.stacks.data_rules import Spec
from omega.system import dockerd, service_data
from omega.system.errors import Failure

MOUNT_HINT = (
    f"add each path to its `volumes:`, or for a cache label it `{service_data.LABEL}: {service_data.DISPOSABLE}`"
)
KEEP_HINT = f"to keep its present data, deploy the stack with `rpiomega deploy`; to start empty, {MOUNT_HINT}"


class ImageVolumes:
    """The check of one run. It asks a registry once for each image, and only for a service that changes."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._configs: dict[str, dict[str, Any] | None] = {}

    def check(self, spec: Spec, is_deployed: bool, is_changed: bool) -> list[str]:
        """Return warnings about a service. Raise SwarmError ("refused") if it would get a task that loses its data."""
        if any("Job" in mode for mode in spec["Mode"]):
            return []
        container = spec["TaskTemplate"]["ContainerSpec"]
        config = self._read(container["Image"], is_changed)
        if config is None:
            unknown = f"cannot read the image of service {spec['Name']}: a VOLUME without a mount would lose its data"
            return [unknown] if is_changed else []
        mounted = [mount["Target"] for mount in container.get("Mounts") or []]
        paths = task_volumes.unmounted(config.get("Volumes") or (), mounted, service_data.owner_labels(spec))
        if not paths:
            return []
        cause = f"each new task of service {spec['Name']} gets an empty {', '.join(paths)}, a VOLUME of its image"
        if "Replicated" in spec["Mode"] and dockerd.replicas(spec) > 1:  # they would corrupt a shared volume
            return [cause]
        hint = KEEP_HINT if is_deployed else MOUNT_HINT
        if is_changed:
            raise SwarmError("refused", cause, hint)
        return [f"{cause}; {hint}"]

    def check_label(self, spec: Spec, is_deployed: bool) -> None:
        """Raise SwarmError if the data label has an unknown value, or names neither a mount nor an image's VOLUME."""
        container = spec["TaskTemplate"]["ContainerSpec"]
        mounts = container.get("Mounts") or []
        targets = [mount.get("Target") or "" for mount in mounts]
        sources = [mount.get("Source") or "" for mount in mounts]
        labels = service_data.owner_labels(spec)
        if any(owner_labels.unknown_mounts(labels, targets, sources)):
            config = self._read(container["Image"], may_ask_registry=True)
            if config is None and is_deployed:  # an apply must not fail whenever the registry is down
                targets += [name for _, name in service_data.exemptions(labels)]
            targets += (config or {}).get("Volumes") or ()
        problems = list(owner_labels.unknown_kinds(labels, service_data.EXEMPTIONS))
        problems += owner_labels.unknown_mounts(labels, targets, sources)
        if problems:
            hint = "see `rpiomega help compose labels`"
            raise SwarmError("refused", "; ".join(problems), hint, f"service {spec['Name']}")

    def _read(self, image: str, may_ask_registry: bool) -> dict[str, Any] | None:
        if self._configs.get(image) is None:
            self._configs[image] = self._engine.image_config(image)
        if self._configs[image] is None and may_ask_registry:
            with contextlib.suppress(Failure):
                remote = remote_image.read(image, {})
                self._configs[image] = remote.config if remote else None
        return self._configs[image]
