"""Finds the containers that use a volume or a bind mount, and restarts them after its data has been replaced."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.backup import container_config
from omega.backup.facts import BackupContainer, is_bind, mount_name
from omega.board.docker.engine import api_errors
from omega.repository.errors import RestoreError
from omega.system import dockerd, rfc3339
from omega.system.polling import until_clear
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient

ACTIVE_STATES = ("running", "paused", "restarting")
RESTART_TIMEOUT = 60.0  # seconds until no container has the old data mounted
REPLACE_TIMEOUT = 30.0  # seconds for swarm to replace a task; the default restart delay is 5 s
TASK_LABEL = "com.docker.swarm.task.id"


def containers_using(client: DockerClient, name: str) -> list[BackupContainer]:
    """Return the running, paused or restarting containers that use a volume."""
    with api_errors(f"cannot list the containers of volume {name}"):
        containers = client.api.containers(all=True)
    return [
        BackupContainer(info["Id"], info["Names"][0].lstrip("/"), info["State"], labels=info.get("Labels") or {})
        for info in containers
        if info["State"] in ACTIVE_STATES and _uses(info, name)
    ]


def of_all(client: DockerClient, names: Iterable[str]) -> list[BackupContainer]:
    """Return the `containers_using` any of these volumes, each once."""
    return list({item.id: item for name in names for item in containers_using(client, name)}.values())


def _uses(container: dict[str, Any], name: str) -> bool:
    labels = container.get("Labels") or {}
    if naming.SUPERVISOR_LABEL in labels:  # it mounts the app's folder only to be pinned
        return False
    is_own_folder = name == naming.folder_of(labels.get(naming.APP_LABEL, ""))
    return is_own_folder or any(_mount_overlaps(mount, name) for mount in container.get("Mounts") or ())


def _mount_overlaps(mount: dict[str, Any], name: str) -> bool:
    """Return whether a mount is the volume or, for a bind mount, a path inside it or a writable parent of it."""
    source = mount_name(mount)
    if not (is_bind(name) and is_bind(source)):
        return source == name
    source = os.path.realpath(source)
    path = os.path.realpath(name)
    return within(source, path) or (within(path, source) and bool(mount.get("RW")) and source != "/")


def restart(client: DockerClient, name: str, data: str) -> None:
    """Restart the containers that still have the old data mounted: a mount follows its directory through a rename."""
    swapped_at = time.time()

    def stale() -> str:
        outdated = [
            item for item in containers_using(client, name) if not _sees_new_data(client, item, name, data, swapped_at)
        ]
        for item in outdated:
            with api_errors(f"cannot restart container {item.name}"):
                _restart_container(client, item, name)
        return ", ".join(item.name for item in outdated)

    outdated = until_clear(stale, RESTART_TIMEOUT)
    if outdated:
        hint = f"run `docker restart {outdated}`"
        raise RestoreError("not_restored", f"the old data is still mounted in {outdated}", hint, f"volume {name}")


def _restart_container(client: DockerClient, item: BackupContainer, name: str) -> None:
    """Restart a container, honoring its stop timeout. A container that the user had paused is paused again."""
    if TASK_LABEL in item.labels:
        # With `restart_policy: on-failure`, swarm does not replace a task that exits with 0, and a worker cannot update
        # a service. So kill the task, unless it has other data to flush.
        mounts = client.api.inspect_container(item.id)["Mounts"]
        others = [mount for mount in mounts if mount["RW"] and mount["Type"] != "tmpfs" and mount_name(mount) != name]
        if others or item.status != "running":
            client.api.stop(item.id)
        else:
            client.api.kill(item.id)
            client.api.wait(item.id)
        return
    seconds = client.api.inspect_container(item.id)["Config"].get("StopTimeout")
    client.api.restart(item.id, timeout=10 if seconds is None else seconds)
    if item.status == "paused":
        client.api.pause(item.id)


def stopped_services(client: DockerClient, names: Collection[str], before: list[BackupContainer]) -> list[str]:
    """Wait for the services that used these volumes to regain their tasks on this node. Return those that do not."""

    def tasks(items: Iterable[BackupContainer]) -> Counter[str]:
        label = dockerd.SERVICE_NAME
        return Counter({item.id: item.labels[label] for item in items if label in item.labels}.values())

    def missing() -> list[str]:
        return sorted(tasks(before) - tasks(of_all(client, names)))

    return list(until_clear(missing, REPLACE_TIMEOUT, ()))


def _sees_new_data(client: DockerClient, item: BackupContainer, name: str, data: str, swapped_at: float) -> bool:
    """Return whether a container has started since the Unix time `swapped_at` and sees `data`, or does not run."""
    import docker

    try:
        info = client.api.inspect_container(item.id)
    except docker.errors.NotFound:
        return True
    if not info["State"]["Pid"]:
        return True  # its next start mounts the new directory
    if rfc3339.seconds(info["State"]["StartedAt"]) <= swapped_at:
        return False
    if is_bind(name):
        return True
    # Docker keeps the directory of a volume with `o=bind` mounted for as long as any container uses it.
    target = next((mount["Destination"] for mount in info["Mounts"] if mount.get("Name") == name), "")
    try:
        return os.path.samefile(f"/proc/{container_config.pid_of(info)}/root{target}", data)
    except OSError:  # it has just ended
        return False
