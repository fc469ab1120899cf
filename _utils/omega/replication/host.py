"""What a replicated app needs of a manager besides its data: the engine, the images, the ports and the node label."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from omega.apps.images import images
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, lease, placement, preflight, replicas, requirements
from omega.apps.run.docker_api import AppError, engine
from omega.apps.run.runtime import App
from omega.replication import fence, pool
from omega.system import dockerd, formats, layout, swarm_conflicts
from omega.system.service_data import HERE, within

DOCKER_STOPPED = "Docker is not running"


def problem() -> str:
    """Return why this node can run no replicated app, or "". What may hang is in `omega.apps.run.node_health`."""
    if pool_problem := pool.problem():
        return pool_problem
    if not fence.is_running():
        return "rpiomega-fence is not running"
    if not fence.can_fence():
        return "containerd's bundles are not where the fence expects them"
    return "" if dockerd.is_running() else DOCKER_STOPPED


def prepare(app: App, version: AppVersion) -> str:
    """Pull the images of a version; return why this node could not run it, or "". Raise AppError."""
    if _own_node()["Spec"]["Availability"] != "active":
        return "it is in maintenance"
    return next(_missing_requirements(app, version), "")


def _missing_requirements(app: App, version: AppVersion) -> Iterator[str]:
    if unusable := requirements.unusable_mount(version):
        yield unusable.message
    for path in (*version.paths(), *version.devices()):
        if not (within(path, app.folder) or os.path.exists(path)):
            yield f"it does not have {path}"
    yield from preflight.port_conflicts(version)
    try:
        docker_api.restore_supervisor_image()
    except AppError as error:
        yield error.message
    for service in version.services.values():
        try:
            app.pull(version, service)
        except AppError as error:
            yield error.message
            continue
        if problem := images.foreign_architecture(service):
            yield f"it cannot run the image {service['image'].partition('@')[0]} ({problem.detail})"


def register_requirements() -> None:
    """Have `omega.apps.run.watcher` keep the pool's disk mounted, and the shares that a takeover would need."""
    paths = {layout.POOL_IMAGE: True}
    primaries = replicas.primaries()
    for text in replicas.versions():
        with contextlib.suppress(formats.NewerFormat, ValueError, TypeError, KeyError):  # of a later release
            version = AppVersion.from_text(text)
            if version.name not in primaries:
                paths |= dict.fromkeys(version.paths(), False)
    requirements.register(requirements.REPLICATION, requirements.mounts_for(paths))


def is_pinned_here(app: str) -> bool | None:
    """Return whether the swarm pins an app to this node; None if it pins it to no node. Raise AppError."""
    key = naming.label_of(app)
    labels = {node["ID"]: (node["Spec"].get("Labels") or {}).get(key) for node in engine("GET", "/nodes")}
    return labels.get(_own_node()["ID"]) == HERE if any(labels.values()) else None


def take_label(app: str) -> None:
    """Pin an app to this node, so that Swarm moves its supervisor here. Raise AppError."""
    node_id = _own_node()["ID"]

    def attempt() -> None:
        nodes = engine("GET", "/nodes")
        # A dockerd that has hung may answer after a failover. The nodes' versions guard against a later delay.
        if not lease.is_held(app):
            raise AppError("engine", "the lease has ended before Docker has answered")
        placement.relabel(nodes, naming.label_of(app), node_id)

    swarm_conflicts.retry(attempt)


def _own_node() -> Any:
    if not (node_id := engine("GET", "/info")["Swarm"]["NodeID"]):
        raise AppError("engine", "this node is not in the swarm", "rpiomega apply")
    return engine("GET", f"/nodes/{node_id}")
