"""Decides where the data of each mount of a project will be. Pure functions."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from omega.apps.migrate.survey import Mount, Original, OriginalContainer, PathFacts
from omega.apps.model import mounts, ownership
from omega.apps.model.ownership import Claim
from omega.system.service_data import is_anonymous, is_system_path, within
from rpiomega.apps.project.compose import Project
from rpiomega.migrate.note import Note

LARGE = 5 * 10**9  # bytes; on its own node, more is not copied

# Where the app finds the data of a mount.
IN_FOLDER = "folder"  # the app's own
HOST_PATH = "path"  # at the same path of its node
EXTERNAL = "external"  # in a volume of the same name
# What happens to it.
COPIED = "copied"
STAYS = "stays where it is"
FOUND = "found on the node; not copied"
LEFT = "NOT COPIED: no imported container mounts it"


@dataclass
class DataPath:
    """
    A file, directory or volume that a project mounts.

    :param origin: its path on the old host; "" for a volume that is elsewhere, such as a share
    :param label: its name for the owner
    :param volume: its name in Docker, or ""
    :param users: (service, path in its container) of each mount
    :param place: IN_FOLDER, HOST_PATH or EXTERNAL
    :param node_path: of a HOST_PATH, if the override file names another than `origin`
    :param outcome: COPIED, STAYS or FOUND; `destination` decides that
    :param writers: the programs of the old host that use it, such as Samba, and that a copy would lose
    :param outer_writers: (path, program) of those that may change it, but are no reason to keep it there
    """

    origin: str
    label: str
    volume: str = ""
    is_writable: bool = False
    users: list[tuple[str, str]] = field(default_factory=list)
    facts: PathFacts = field(default_factory=lambda: PathFacts("/"))
    is_plain_volume: bool = False
    place: str = IN_FOLDER
    node_path: str = ""
    outcome: str = COPIED
    writers: list[str] = field(default_factory=list)
    outer_writers: list[tuple[str, str]] = field(default_factory=list)

    @property
    def is_file(self) -> bool:
        """Whether it is a single file."""
        return self.facts.kind == "file"


def collect(original: Original, project: Project) -> list[DataPath]:
    """Return the mounts of the containers of a project's services, without the system's paths."""
    found: dict[str, DataPath] = {}
    for container in original.containers:
        if container.service not in project.services:
            continue
        for mount in container.mounts:
            if not mount.volume and is_system_path(mount.path or "/"):
                continue
            new = DataPath(mount.path or "", _label(original, container, mount), mount.volume)
            item = found.setdefault(mount.volume or new.origin, new)
            item.is_plain_volume = mount.is_plain_volume
            item.is_writable = item.is_writable or mount.is_writable
            item.users.append((container.service, mount.target))
    return sorted(found.values(), key=lambda item: item.label)


def _label(original: Original, container: OriginalContainer, mount: Mount) -> str:
    if mount.volume and is_anonymous(mount.volume):
        return f"{container.service}:{mount.target}"
    if mount.volume:
        return f"volume {mount.volume}"
    path = mount.path or "/"
    if within(path, original.folder):
        return posixpath.join(".", posixpath.relpath(path, original.folder)).removesuffix("/.")
    return path


def left_behind(original: Original, data: Collection[DataPath], written: Collection[str]) -> list[str]:
    """
    Return the labels of a project's data besides `data`, such as that of a job which `docker compose run` starts.

    :param written: the paths that its files mount writable in any profile, and that have content
    """
    labels = [f"volume {name}" for name in original.idle_volumes]
    mounted = [(container, mount) for container in original.containers for mount in container.mounts]
    mounted += [(OriginalContainer("", ""), Mount("", True, path)) for path in written]
    for container, mount in mounted:
        is_data = mount.is_writable and (mount.volume or not is_system_path(mount.path or "/"))
        if is_data and mount.path and not any(item.origin and within(mount.path, item.origin) for item in data):
            labels.append(_label(original, container, mount))
    return sorted(set(labels))


def file_mounts(project: Project) -> dict[tuple[str, str], tuple[str, str]]:
    """Return {(service, path in its container): (section, key)} for a project's configs and secrets."""
    found = {}
    for name, service in project.services.items():
        for section, directory in (("configs", "/"), ("secrets", "/run/secrets")):
            for entry in service.get(section, []):
                target = posixpath.join(directory, entry.get("target") or entry["source"])
                found[name, posixpath.normpath(target)] = (section, entry["source"])
    return found


def choose_places(
    data: Collection[DataPath], original: Original, project: Project, others: Collection[Mount], is_in_place: bool
) -> None:
    """
    Set the `place` of each of a project's mounts, whose `facts` and `writers` are known.

    :param others: the mounts of the host's other containers
    :param is_in_place: the app will run on the same machine
    """
    external = {volume["name"] for volume in project.model["volumes"].values() if volume.get("external")}
    external |= {mount.volume for mount in others if mount.volume and not is_anonymous(mount.volume)}
    written_as_such = {mounts.normalized(source) for source, _ in project.bind_mounts}
    secrets = file_mounts(project)
    paths = []
    for item in data:
        stays = is_in_place and (item.facts.size > LARGE or bool(item.writers)) and not is_anonymous(item.volume)
        if not item.origin or item.volume in external or (item.is_plain_volume and stays):
            item.place = EXTERNAL
        elif not item.is_plain_volume and not secrets.keys() >= set(item.users):
            paths.append(item)
            if stays or item.origin in written_as_such:
                item.place = HOST_PATH
    for item in _not_own(paths, original, others):
        item.place = HOST_PATH
    _keep_together(paths)


def _not_own(paths: Collection[DataPath], original: Original, others: Collection[Mount]) -> list[DataPath]:
    """Return the paths that are not wholly the project's. Readers count too: they would miss a path that moves."""
    claims = [Claim(mount.path, "", ownership.LIBRARY) for mount in others if mount.path]
    for item in paths:
        use = ownership.OWN if is_in_folder(item, original.folder) else ownership.LIBRARY
        claims.append(Claim(item.origin, original.name, use))
    left = ownership.paths_left(original.name, claims)
    return [item for item in paths if any(within(path, item.origin) for path in left)]


def is_in_folder(item: DataPath, folder: str) -> bool:
    """Return whether a path is in a project's folder. A link or a mount may lead from there to a disk."""
    facts = item.facts
    is_disk = facts.is_share or (facts.disk != folder and within(facts.disk, folder))
    is_plain = facts.kind in ("file", "directory") and facts.real.endswith(item.origin.removeprefix(folder))
    return within(item.origin, folder) and is_plain and not is_disk


def _keep_together(paths: Collection[DataPath]) -> None:
    """Mounts that overlap must go on seeing the same files, so one host path makes all of them host paths."""
    pending = [item for item in paths if item.place == HOST_PATH]
    while pending:
        outside = pending.pop()
        for item in paths:
            is_written = item.is_writable or outside.is_writable
            if item.place == IN_FOLDER and is_written and mounts.overlap(item.origin, outside.origin):
                item.place = HOST_PATH
                pending.append(item)


def other_users(data: Collection[DataPath], containers: Collection[OriginalContainer]) -> Iterator[str]:
    """Yield a warning for each of these containers that shares data which is copied: the two will differ."""
    for item in data:
        if item.outcome != COPIED or not item.origin:
            continue
        for container in containers:
            if any(_shares(item, mount) for mount in container.mounts):
                topic = f"the container {container.name} goes on using the original"
                yield Note(f"{topic} of {item.label}", topic, [item.label])


def _shares(item: DataPath, mount: Mount) -> bool:
    if not mount.path or (not mount.volume and is_system_path(mount.path)):
        return False
    return (item.is_writable or mount.is_writable) and mounts.overlap(item.origin, mount.path)
