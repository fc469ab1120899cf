"""Which apps belong together. They run on one node, and are placed, moved and imported as one. Pure functions."""

from __future__ import annotations

import re
from collections.abc import Iterable

from omega.apps.model import ownership
from omega.apps.model.path_index import PathIndex
from omega.apps.model.version import AppVersion
from omega.system import layout
from omega.system.service_data import DISPOSABLE, NETWORK_FILE_SYSTEMS, within

_ON_EVERY_NODE = {"bridge", "host", "none"}  # Docker's own networks
_PORT_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


def tie(first: AppVersion, second: AppVersion) -> str:
    """Return what two apps share that works only on one node, as a phrase such as "the network mqtt"; or ""."""
    return docker_tie(first, second) or _written_path(first, second) or _written_path(second, first)


def docker_tie(first: AppVersion, second: AppVersion) -> str:
    """Return `tie` without the paths, which the owner may mean to be two folders on two nodes."""
    if share_address(first, second):
        return f"the address {first.address}"
    if networks := _networks(first) & _networks(second):
        return f"the network {min(networks)}"
    if volumes := (first.names("volumes") & second.names("volumes")) - _shares(first) - _shares(second):
        return f"the volume {min(volumes)}"
    if containers := _joined_containers(first, second) | _joined_containers(second, first):
        return f"the container {min(containers)}"
    return ""


def share_address(first: AppVersion, second: AppVersion) -> bool:
    """Return whether two apps have the same address, which only one node can hold."""
    return bool(first.address) and first.address == second.address


def at_same_address(version: AppVersion, versions: Iterable[AppVersion]) -> list[AppVersion]:
    """Return the other apps that have an app's address."""
    return [other for other in versions if other.name != version.name and share_address(version, other)]


def ports_at_address(version: AppVersion) -> set[tuple[int, str]]:
    """Return (number, protocol) of each port that an app publishes at its address."""
    if not version.address:
        return set()
    found: set[tuple[int, str]] = set()
    for service in version.with_bound_ports().services.values():
        for port in service.get("ports", []):
            match = _PORT_RANGE.fullmatch(str(port.get("published")))
            if match and port["host_ip"] == version.address:
                numbers = range(int(match[1]), int(match[2] or match[1]) + 1)
                found.update((number, port.get("protocol", "tcp")) for number in numbers)
    return found


def partition(versions: Iterable[AppVersion]) -> list[list[AppVersion]]:
    """Return the groups of some apps. In each, an app follows those whose networks, volumes or containers it uses."""
    apps = list(versions)
    index = PathIndex[int]()
    for number, version in enumerate(apps):
        for key in (*_shared_names(version), *_written(version), *_container_keys(version)):
            index.add(key, number)

    members = {number: [number] for number in range(len(apps))}  # those of one group share a list
    for number, version in enumerate(apps):
        for key in (*_shared_names(version), *version.paths(), *_joined_keys(version)):
            for other in index.overlapping(key):
                if members[other] is not members[number] and tie(version, apps[other]):
                    smaller, larger = sorted((members[number], members[other]), key=len)
                    larger += smaller
                    members.update(dict.fromkeys(smaller, larger))
    distinct = {group[0]: group for group in members.values()}
    return [_in_start_order([apps[number] for number in group]) for group in sorted(distinct.values(), key=max)]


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


def _shared_names(version: AppVersion) -> set[str]:
    """Return the keys of the networks, volumes and address through which an app may be tied to another."""
    keys = {f"networks:{name}" for name in _networks(version)}
    keys |= {f"volumes:{name}" for name in version.names("volumes") - _shares(version)}
    if version.address:
        keys.add(f"address:{version.address}")
    return keys


def _container_keys(version: AppVersion) -> set[str]:
    """Return the keys for `has_container`: the names of an app's containers, without their numbers."""
    names = {f"{version.project}-{name}" for name in version.services}
    names |= {service["container_name"] for service in version.services.values() if "container_name" in service}
    return {f"container:{name}" for name in names}


def _joined_keys(version: AppVersion) -> set[str]:
    """Return the `_container_keys` that the containers which an app joins may have."""
    return {f"container:{key}" for name in _joined(version) for key in (name, name.rpartition("-")[0])}


def _joined(version: AppVersion) -> set[str]:
    """Return the containers whose namespaces or volumes an app uses."""
    references = []
    for service in version.services.values():
        references += [service.get(key, "") for key in ("network_mode", "pid", "ipc")]
        references += service.get("volumes_from", [])
    return {reference.split(":")[1] for reference in references if reference.startswith("container:")}


def _joined_containers(version: AppVersion, owner: AppVersion) -> set[str]:
    return {name for name in _joined(version) if has_container(owner, name)}


def _written(version: AppVersion) -> list[str]:
    return [claim.path for claim in ownership.claims_of(version) if claim.use != DISPOSABLE]


def _written_path(version: AppVersion, writer: AppVersion) -> str:
    """Return a phrase for a path to which `writer` writes, and which `version` mounts, or a part of it; or ""."""
    on_shares = {*version.shares, *writer.shares}
    written = _written(writer)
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
    waiting = {member.name: member for member in sorted(group, key=lambda member: member.name)}
    providers = PathIndex[AppVersion]()
    for member in group:
        for key in (*_container_keys(member), *defined(member, "networks"), *defined(member, "volumes")):
            providers.add(key, member)
    needs = {}
    for name, member in waiting.items():
        keys = (*_joined_keys(member), *member.external("networks"), *member.external("volumes"))
        others = [other for key in keys for other in providers.overlapping(key) if other is not member]
        needs[name] = {other.name for other in others if _needs(member, other)}

    ordered = []
    while waiting:
        ready = (name for name in waiting if waiting.keys().isdisjoint(needs[name]))
        ordered.append(waiting.pop(next(ready, None) or min(waiting)))  # apps that need each other have no right order
    return ordered
