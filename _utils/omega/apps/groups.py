"""Which apps belong together. They run on one node, and are placed, moved and imported as one. Pure functions."""

from __future__ import annotations

from collections.abc import Iterable

from omega.apps import ownership
from omega.apps.version import AppVersion
from omega.core import layout
from omega.core.service_data import DISPOSABLE, NETWORK_FILE_SYSTEMS, within

_ON_EVERY_NODE = {"bridge", "host", "none"}  # Docker's own networks


def tie(first: AppVersion, second: AppVersion) -> str:
    """Return what two apps share that works only on one node, as a phrase such as "the network mqtt"; or ""."""
    return docker_tie(first, second) or _written_path(first, second) or _written_path(second, first)


def docker_tie(first: AppVersion, second: AppVersion) -> str:
    """Return `tie` without the paths, which the owner may mean to be two folders on two nodes."""
    if networks := _networks(first) & _networks(second):
        return f"the network {min(networks)}"
    if volumes := (first.names("volumes") & second.names("volumes")) - _shares(first) - _shares(second):
        return f"the volume {min(volumes)}"
    if containers := _joined_containers(first, second) | _joined_containers(second, first):
        return f"the container {min(containers)}"
    return ""


def partition(versions: Iterable[AppVersion]) -> list[list[AppVersion]]:
    """Return the groups of some apps. In each, an app follows those whose networks, volumes or containers it uses."""
    groups: list[list[AppVersion]] = []
    for version in versions:
        tied = [group for group in groups if any(tie(version, member) for member in group)]
        groups = [group for group in groups if group not in tied]
        groups.append([*(member for group in tied for member in group), version])
    return [_in_start_order(group) for group in groups]


def group_of(app: str, versions: Iterable[AppVersion]) -> list[AppVersion]:
    """Return the group of `partition` that has an app; [] if it is not among the versions."""
    for group in partition(versions):
        if any(member.name == app for member in group):
            return group
    return []


def defined(version: AppVersion, section: str) -> set[str]:
    """Return the names of the `networks` or `volumes` that an app's Compose creates."""
    return version.names(section) - set(version.external(section))


def has_container(version: AppVersion, container: str) -> bool:
    """Return whether Compose gives this name to a container of an app."""
    prefix, _, number = container.rpartition("-")
    for name, service in version.services.items():
        if container == service.get("container_name") or (prefix == f"{version.project}-{name}" and number.isdigit()):
            return True
    return False


def _networks(version: AppVersion) -> set[str]:
    modes = {service.get("network_mode", "none") for service in version.services.values()}
    named = {mode for mode in modes if ":" not in mode}
    return (version.names("networks") | named) - _ON_EVERY_NODE


def _shares(version: AppVersion) -> set[str]:
    """Return the volumes that mount a network share."""
    volumes = version.compose["volumes"].values()
    return {volume["name"] for volume in volumes if volume.get("driver_opts", {}).get("type") in NETWORK_FILE_SYSTEMS}


def _joined_containers(version: AppVersion, owner: AppVersion) -> set[str]:
    """Return the containers of `owner` whose namespaces or volumes `version` uses."""
    references = []
    for service in version.services.values():
        references += [service.get(key, "") for key in ("network_mode", "pid", "ipc")]
        references += service.get("volumes_from", [])
    names = {reference.split(":")[1] for reference in references if reference.startswith("container:")}
    return {name for name in names if has_container(owner, name)}


def _written_path(version: AppVersion, writer: AppVersion) -> str:
    """Return a phrase for a path to which `writer` writes, and which `version` mounts, or a part of it; or ""."""
    on_shares = {*version.shares, *writer.shares}
    written = [claim.path for claim in ownership.claims_of(writer) if claim.use != DISPOSABLE]
    for path in version.paths():
        for other in written:
            outer, inner = sorted((path, other), key=len)
            sees_all_apps = within(layout.APP_DATA, outer) and within(inner, layout.APP_DATA)  # such as /srv
            if within(inner, outer) and not sees_all_apps and not {outer, inner} & on_shares:
                return f"the path {inner}"
    return ""


def _needs(version: AppVersion, other: AppVersion) -> bool:
    """Return whether an app can start only after another one."""
    if any(defined(other, section).intersection(version.external(section)) for section in ("networks", "volumes")):
        return True
    return bool(_joined_containers(version, other))


def _in_start_order(group: list[AppVersion]) -> list[AppVersion]:
    waiting = sorted(group, key=lambda member: member.name)
    ordered = []
    while waiting:
        ready = [item for item in waiting if not any(_needs(item, other) for other in waiting if other is not item)]
        ordered.append((ready or waiting)[0])  # apps that need each other have no right order
        waiting.remove(ordered[-1])
    return ordered
