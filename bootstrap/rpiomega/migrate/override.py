"""
Completes a project's files from its containers, which count. Changes only its arguments.

A second Compose file has the `running_values`, and the paths that would mean something else in the site folder.
"""

from __future__ import annotations

import posixpath
from typing import Any

from omega.apps.migrate.survey import OriginalContainer
from omega.apps.model import mounts
from rpiomega.apps.project.compose import Project
from rpiomega.migrate import data
from rpiomega.migrate.candidate import Candidate
from rpiomega.migrate.data import EXTERNAL, HOST_PATH, DataPath
from rpiomega.migrate.fetch import ProjectFiles


def complete(candidate: Candidate, files: ProjectFiles, project: Project) -> None:
    """Add to a candidate's `override`, `notes` and `files` what `project`, as read from the mirror, lacks."""
    for container in candidate.original.containers:
        if container.service in project.services:
            _keep_name(candidate, container, project.services[container.service])
    secrets = data.file_mounts(project)
    for item in candidate.data:
        for user in item.users:
            if user in secrets:
                _keep_secret(candidate, files, item, project, *secrets[user])
            elif item.volume:
                _keep_volume(candidate, files, item, project)
            else:
                _keep_bind(candidate, files, item, project.services[user[0]], user)


def _service(candidate: Candidate, name: str) -> dict[str, Any]:
    service: dict[str, Any] = candidate.override.setdefault("services", {}).setdefault(name, {})
    return service


def _volume(candidate: Candidate, key: str) -> dict[str, Any]:
    volume: dict[str, Any] = candidate.override.setdefault("volumes", {}).setdefault(key, {})
    return volume


def _keep_name(candidate: Candidate, container: OriginalContainer, service: dict[str, Any]) -> None:
    """Compose 1 has named containers otherwise, and proxies refer to them."""
    is_single = [other.service for other in candidate.original.containers].count(container.service) == 1
    if is_single and "container_name" not in service and container.name == f"{candidate.name}_{container.service}_1":
        _service(candidate, container.service)["container_name"] = container.name


def _source_for(item: DataPath, files: ProjectFiles, written: str) -> str:
    """Return what a Compose file in the site folder must name for a path; "" if `written`, from the mirror, will do."""
    if item.place == HOST_PATH:
        if mounts.normalized(written) != item.origin:
            item.node_path = item.facts.real
        return item.node_path
    if files.mirror.origin_of(written) == item.origin:
        return ""
    return f"./{posixpath.relpath(item.origin, files.original.folder)}"


def _keep_bind(
    candidate: Candidate, files: ProjectFiles, item: DataPath, service: dict[str, Any], user: tuple[str, str]
) -> None:
    name, target = user
    for entry in service.get("volumes", []):  # it has none for a mount of `volumes_from`
        if entry["type"] != "bind" or posixpath.normpath(entry["target"]) != target:
            continue
        if source := _source_for(item, files, entry["source"]):
            entries = _service(candidate, name).setdefault("volumes", [])
            entries[:] = [other for other in entries if other["target"] != entry["target"]]
            entries.append({**entry, "source": source})


def _keep_volume(candidate: Candidate, files: ProjectFiles, item: DataPath, project: Project) -> None:
    for key, volume in project.model["volumes"].items():
        if volume["name"] != item.volume or volume.get("external"):
            continue
        directory = mounts.bound_directory(volume)
        if item.place == EXTERNAL and item.is_plain_volume:
            _volume(candidate, key).update(name=item.volume, external=True)
        elif item.place != EXTERNAL and directory and (source := _source_for(item, files, directory)):
            _volume(candidate, key).setdefault("driver_opts", {})["device"] = source


def _keep_secret(
    candidate: Candidate, files: ProjectFiles, item: DataPath, project: Project, section: str, key: str
) -> None:
    """A config or secret is read on the workstation, so one from outside the project's folder gets a place in it."""
    if not files.mirror.fetch([item.origin]):
        return
    if files.mirror.origin_of(project.model[section][key].get("file", "")) == item.origin:
        files.add([item.origin])
        return
    files.places[item.origin] = f"{files.original.folder}/{section}/{key}"
    candidate.override.setdefault(section, {})[key] = {"file": f"./{section}/{key}"}
