"""
Containers from `docker run`. Each counts as a project with one service, and both have the container's name.

The functions take the entries of the engine's list of containers.
"""

from __future__ import annotations

import re
from typing import Any

from omega.apps.model.naming import APP_LABEL, PROJECT_LABEL, SERVICE_LABEL
from omega.apps.run import docker_api
from omega.system import files

ONE_OFF_LABEL = "com.docker.compose.oneoff"  # unlike Compose's other labels, it never comes from an image
_OF_THE_CLUSTER = {APP_LABEL, "com.docker.swarm.task.id", "rpiomega.drill", "rpiomega.spec"}


def is_managed(item: dict[str, Any]) -> bool:
    """Return whether a container belongs to rpiomega or to Swarm."""
    return name_of(item).startswith("rpiomega-") or bool(_OF_THE_CLUSTER & item["Labels"].keys())


def is_standalone(item: dict[str, Any]) -> bool:
    """Return whether a container belongs to neither Compose, Swarm nor rpiomega."""
    return ONE_OFF_LABEL not in item["Labels"] and not is_managed(item)


def name_of(item: dict[str, Any]) -> str:
    """Return the name that the owner knows a container by. Its other names, with two slashes, are links."""
    own = next((name for name in item["Names"] if name.count("/") == 1), "")
    return own.removeprefix("/").removesuffix(files.BACKUP_SUFFIX)


def project_name(container: str) -> str:
    """Return the name of the app that a container becomes: Docker also allows capitals and dots."""
    name = container.removeprefix("/").removesuffix(files.BACKUP_SUFFIX)
    return re.sub("[^a-z0-9_-]", "-", name.lower())[:63].strip("-_")


def list_project(project: str) -> list[dict[str, Any]]:
    """Return the containers that Compose has created for a project; if there are none, the standalone one."""
    if listed := docker_api.containers(f"{PROJECT_LABEL}={project}", f"{ONE_OFF_LABEL}=False"):
        return listed
    return [item for item in docker_api.containers() if is_standalone(item) and project_name(name_of(item)) == project]


def service_of(details: dict[str, Any]) -> str:
    """Return the service of any container, from the result of its inspection."""
    labels = details["Config"]["Labels"] or {}
    if ONE_OFF_LABEL in labels:
        return str(labels.get(SERVICE_LABEL, ""))
    return project_name(details["Name"])
