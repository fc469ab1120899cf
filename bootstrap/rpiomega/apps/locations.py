"""The notation APP:PATH: finds the mount that has a path, in the master's record of an app. Contacts no node."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from omega.apps.data.file_access import AppFile, Owner
from omega.apps.model import naming
from omega.apps.model.mounts import bound_directory, normalized
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.system.service_data import is_system_path, within
from rpiomega.apps.project.places import place_in_folder
from rpiomega.errors import BadInput

# A directory in the app's folder -> how a Compose file begins the paths in it.
_PREFIXES = {"project": ".", "home": "~", "parent": ".."}
# The variables with which images that start as root are told their user and group.
_USER_VARIABLES = (("PUID", "PGID"), ("USERMAP_UID", "USERMAP_GID"), ("USER_UID", "USER_GID"), ("UID", "GID"))


@dataclass(frozen=True)
class AppPath:
    """APP:PATH as it was typed. `name`: an app, or one of its services as APP_SERVICE."""

    name: str
    path: str

    @classmethod
    def parse(cls, text: str) -> AppPath | None:
        """Return None for a path of the workstation. As with scp, that has no colon, or a slash before it."""
        match = re.fullmatch(r"(\w[\w.-]*):(.*)", text, re.DOTALL)
        return cls(match[1], match[2]) if match else None

    def __str__(self) -> str:
        return f"{self.name}:{self.path}"


@dataclass(frozen=True)
class ServiceMount:
    """
    A mount of a service.

    :param target: its path in the container
    :param written: its source, as the Compose file writes it
    :param source: as `AppFile.source`; "" for a tmpfs or a path of the node's system
    :param subpath: the part of a volume that is mounted
    """

    service: str
    target: str
    written: str = ""
    source: str = ""
    subpath: str = ""


@dataclass(frozen=True)
class Location:
    """
    What an APP:PATH means.

    :param services: those that see the file
    :param user: the user of those services, if the Compose file names exactly one by number
    :param nested: the containers' paths below it that belong to other mounts
    """

    file: AppFile
    services: list[str]
    user: Owner | None
    nested: list[str]

    def require_writable(self) -> None:
        """Raise BadInput for a file that deployments replace."""
        if within(self.file.source, f"{naming.folder_of(self.file.app)}/files"):
            name = as_written(self.file.app, self.file.source)
            cause = f"{name} is read-only for {self.file.app}, and each deployment replaces it with the project's file"
            raise BadInput(cause, "change it in the project's folder, then run `rpiomega deploy`")


def locate(record: AppRecord, path: str, service: str = "") -> Location:
    """
    Return the location of a path as a container sees it, or else as the Compose file writes it.

    :param service: consider only this service's mounts
    :raises BadInput: the path is in no mount, or services have different files there; its notes list the mounts
    """
    version = record.version
    app = version.name
    everyones = [mount for name in version.services for mount in mounts_of(version, name)]
    mounts = [mount for mount in everyones if service in ("", mount.service)]
    found = _in_containers(app, mounts, normalized(path))
    nested = _nested(mounts, found, normalized(path))
    if not found and path:
        found = _in_compose_file(record, mounts, path)
    if not found:
        raise _with_mounts(f"{app}:{path} is not in a mount", "name a path in one of these mounts:", app, mounts)
    if len({_full_path(file) for file in found.values()}) > 1:
        hint = f"name the service, as in {app}_{next(iter(found)).service}:{path}"
        raise _with_mounts(f"several services of {app} have their own {path}", hint, app, list(found))

    file = next(iter(found.values()))
    services = sorted({mount.service for mount in everyones if within(_full_path(file), mount.source)})
    users = {_user_of(version.services[mount.service]) for mount in found} - {None}
    return Location(file, services, users.pop() if len(users) == 1 else None, nested)


def data_mounts(version: AppVersion) -> list[ServiceMount]:
    """Return the mounts of all services, without those of the node's system and those in memory."""
    return [mount for name in version.services for mount in mounts_of(version, name) if mount.source]


def as_written(app: str, source: str) -> str:
    """Return a path of the node as the app's Compose file writes it, such as ./data."""
    folder = naming.folder_of(app)
    if not within(source, folder):
        return source
    place = source.removeprefix(f"{folder}/")
    if place.startswith("files/"):
        place = unquote(place.removeprefix("files/"))
    place = re.sub("^(parent/)+", lambda match: match[0].replace("parent", ".."), place)
    top, slash, rest = place.partition("/")
    return _PREFIXES.get(top, top) + slash + rest


def notation(app: str, source: str) -> str:
    """Return APP:PATH for a path of the node, quoted for a shell."""
    return shlex.quote(f"{app}:{as_written(app, source)}")


def parse_owner(text: str) -> Owner | None:
    """Return the owner for UID[:GID]; None for any other text. The default group has the user's number."""
    match = re.fullmatch(r"([0-9]{1,9})(?::([0-9]{1,9})?)?", text)
    return Owner(int(match[1]), int(match[2] or match[1])) if match else None


def _in_containers(app: str, mounts: list[ServiceMount], path: str) -> dict[ServiceMount, AppFile]:
    found = {}
    for mount in _innermost(mounts, path, lambda mount: mount.target):
        relative = f"{mount.subpath}/{path.removeprefix(mount.target).lstrip('/')}"
        found[mount] = AppFile(app, mount.source, relative.strip("/"))
    return found


def _in_compose_file(record: AppRecord, mounts: list[ServiceMount], path: str) -> dict[ServiceMount, AppFile]:
    app = record.version.name
    written = normalized(path)
    is_volume = written.partition("/")[0] in record.version.compose["volumes"] and not path.startswith(".")
    if not is_volume and not path.startswith("/"):
        project = Path("/site", record.source).parent  # any folder will do for a project in the site folder
        local = Path(os.path.normpath(project / os.path.expanduser(path)))
        written = as_written(app, f"{naming.folder_of(app)}/{place_in_folder(project, local)}")
    matches = _innermost(mounts, written, lambda mount: mount.written)
    return {mount: AppFile(app, mount.source, written.removeprefix(mount.written).strip("/")) for mount in matches}


def _innermost(mounts: list[ServiceMount], path: str, root_of: Callable[[ServiceMount], str]) -> list[ServiceMount]:
    """Return the mount that has a path, for each service that has it in its data."""
    by_service = {mount.service: mount for mount in sorted(mounts, key=root_of) if within(path, root_of(mount))}
    return [mount for mount in by_service.values() if mount.source]


def _nested(mounts: list[ServiceMount], found: dict[ServiceMount, AppFile], path: str) -> list[str]:
    services = {mount.service for mount in found}
    targets = {mount.target for mount in mounts if mount.source and mount.service in services}
    return sorted(target for target in targets - {path} if within(target, path))


def _full_path(file: AppFile) -> str:
    return os.path.normpath(f"{file.source}/{file.relative}")


def _with_mounts(cause: str, hint: str, app: str, mounts: list[ServiceMount]) -> BadInput:
    lines = [f"    {app}_{mount.service}:{mount.target}  ({mount.written})" for mount in mounts if mount.source]
    error = BadInput(cause, hint if lines else "there is no mount with data; `rpiomega exec` reaches other files")
    for line in lines:
        error.add_note(line)
    return error


def mounts_of(version: AppVersion, name: str) -> Iterator[ServiceMount]:
    """Yield the mounts of a service. Of two with the same target, the later one counts."""
    service = version.services[name]
    for entry in service.get("volumes_from", []):
        other = entry.partition(":")[0]
        if other in version.services:
            yield from (replace(mount, service=name) for mount in mounts_of(version, other))
    for entry in service.get("tmpfs", []):
        yield ServiceMount(name, normalized(entry.partition(":")[0]))
    for entry in service["volumes"]:
        yield _volume_mount(version, name, entry)
    for section, directory in (("configs", "/"), ("secrets", "/run/secrets")):
        for entry in service.get(section, []):
            target = os.path.join(directory, entry.get("target") or entry["source"])
            source = version.compose[section][entry["source"]]["file"]
            yield ServiceMount(name, normalized(target), as_written(version.name, source), source)


def _volume_mount(version: AppVersion, service: str, entry: dict[str, Any]) -> ServiceMount:
    target = normalized(entry["target"])
    if entry["type"] == "volume":
        volume = version.compose["volumes"][entry["source"]]
        subpath = entry.get("volume", {}).get("subpath", "")
        return ServiceMount(service, target, entry["source"], bound_directory(volume) or volume["name"], subpath)
    if entry["type"] == "bind" and not is_system_path(entry["source"]):
        return ServiceMount(service, target, as_written(version.name, entry["source"]), entry["source"])
    return ServiceMount(service, target)


def _user_of(service: dict[str, Any]) -> Owner | None:
    environment = service.get("environment", {})
    for user, group in _USER_VARIABLES:
        if owner := parse_owner(f"{environment.get(user, '')}:{environment.get(group, '')}"):
            return owner
    return parse_owner(str(service.get("user", "")))
