"""
Where a path of the workstation is on an app's node.

A path outside the project, such as ../media, is one directory for all projects that mount it. The app that has it first
keeps it in its folder, and later apps mount it from there. So they need the permission for another app's data, and
belong to that app's group (`omega.apps.model.groups`).
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

from omega.apps.model import mounts, naming
from omega.apps.records.record_store import AppRecord
from omega.system import layout
from omega.system.service_data import within
from rpiomega.apps.project.compose import Project


def place_in_folder(project_folder: Path, path: Path, from_home: bool = True) -> str:
    """Return where a path of the workstation is in the app's folder.

    :param from_home: False for a path that is relative to a site folder, which may be in the home directory or not
    """
    if path.is_relative_to(project_folder):
        return str("project" / path.relative_to(project_folder))
    if from_home and path.is_relative_to(Path.home()):
        return str("home" / path.relative_to(Path.home()))
    parts = Path(os.path.relpath(path, project_folder)).parts
    return str(Path(*("parent" if part == ".." else part for part in parts)))


@dataclass(frozen=True)
class Use:
    """
    A deployed app mounts a path of the workstation, or a part of it.

    :param source: where the path is on the app's node; "" if the app has a read-only copy
    :param is_whole: the mount has all of the path
    """

    app: str
    source: str
    is_whole: bool


def find_uses(project: Project, path: Path, deployed: Mapping[str, AppRecord]) -> list[Use]:
    """Return how the deployed apps use a path outside a project. Its own app comes first."""
    if path.is_relative_to(project.folder) or project.folder.is_relative_to(path):
        return []
    names = sorted(deployed, key=lambda name: (name != project.name, name))
    return [use for name in names for use in _uses_of(deployed[name], _places(project, path, deployed[name]))]


def shared_source(app: str, path: Path, uses: list[Use], read_only: bool) -> str:
    """Return the directory of the node that an app shares with others for a path; "" if it gets its own."""
    for use in uses:
        # The rest of a wider path would not be uploaded.
        if use.source and (use.is_whole or use.app == app or not os.path.exists(path)):
            if not within(use.source, naming.folder_of(app)):
                return use.source
            is_shared = any(other.app != app and other.source == use.source for other in uses)
            return use.source if read_only and is_shared else ""
    return ""


def _places(project: Project, path: Path, record: AppRecord) -> set[str]:
    """Return what `place_in_folder` makes of a path for another project, as that is in this checkout."""
    file = Path(record.source)
    if project.site_folder and not file.is_absolute():
        depth = len(Path(project.origin).parts)
        site_folder = (project.folder / "file").parents[depth - 1]  # with the links that `path` has
        file = site_folder / file
    elif not file.is_absolute():
        return set()
    return {place_in_folder(file.parent, path, from_home) for from_home in (False, True)}


def _uses_of(record: AppRecord, places: set[str]) -> Iterator[Use]:
    app = record.version.name
    for mounted in record.version.paths():
        if not within(mounted, layout.APP_DATA):
            continue
        owner, _, mounted_place = mounted.removeprefix(f"{layout.APP_DATA}/").partition("/")
        is_copy = mounted_place.startswith("files/")
        if is_copy:
            mounted_place = unquote(mounted_place.removeprefix("files/"))
        for place in sorted(places):
            # All places above a project begin alike, and only an app's own folder has its project.
            is_comparable = _depth(place) == _depth(mounted_place) and (owner == app or not within(place, "project"))
            if is_comparable and mounts.overlap(place, mounted_place):
                source = "" if is_copy else f"{naming.folder_of(owner)}/{place}"
                yield Use(app, source, within(place, mounted_place))


def _depth(place: str) -> int:
    return place.split("/").count("parent")
