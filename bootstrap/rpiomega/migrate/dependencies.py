"""Finds what a project depends on outside itself: programs of its host, and containers that stay. Pure functions."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping

from omega.apps.migrate.survey import OriginalContainer
from omega.apps.model.path_index import PathIndex
from omega.system.service_data import is_system_path, within
from rpiomega.migrate import data
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import DataPath
from rpiomega.migrate.note import Note

Writers = PathIndex[tuple[str, str]]  # (path of the old host, its writer)
_NAMESPACES = ("HostConfig.IpcMode", "HostConfig.NetworkMode", "HostConfig.PidMode")


def index_writers(*sources: Mapping[str, str]) -> Writers:
    """Return an index of some {normalized path of the old host: a name for its writer, such as "Samba"}."""
    index = Writers()
    for source in sources:
        for path, writer in source.items():
            index.add(path, (path, writer))
    return index


def assign_writers(candidate: Candidate, writers: Writers, left_behind: Collection[str]) -> None:
    """Set the `writers` and `outer_writers` of a candidate's data. `left_behind`: the values of --leave-behind."""
    for item in candidate.data:
        found = {entry for path in (item.origin, item.facts.real) if item.origin for entry in writers.overlapping(path)}
        item.outer_writers = sorted(entry for entry in found if _is_general(entry[0], item, candidate))
        item.writers = sorted({writer for _, writer in found.difference(item.outer_writers)})
        if item.origin in left_behind:
            item.outer_writers += [(item.origin, writer) for writer in item.writers]
            item.writers = []


def _is_general(path: str, item: DataPath, candidate: Candidate) -> bool:
    """Return whether a path that overlaps a mount has the whole project, as a shared home directory does."""
    if within(path, item.origin) or within(path, item.facts.real):
        return False
    if item.is_plain_volume or is_system_path(path):
        return True
    folder = candidate.original.folder
    real_folder = item.facts.real.removesuffix(item.origin.removeprefix(folder))
    return data.is_in_folder(item, folder) and (within(folder, path) or within(real_folder, path))


def check_containers(
    candidate: Candidate,
    host: OldHost,
    staying: Collection[OriginalContainer],
    left_behind: Collection[str],
    is_in_place: bool,
) -> None:
    """Add a problem for each running container from which the import would part a project, or a note if it may."""
    for container in staying:
        ties = list(_ties_to_containers(candidate, container))
        if not is_in_place:
            ties += _ties_to_the_machine(candidate, container, host)
        if ties and container.name in left_behind:
            topic = f"the container {container.name} stays on {host.name}, and is cut off"
            candidate.notes.append(Note(f"{topic}: it {ties[0]}", topic))
        elif ties:
            hint = f"import that too, by its name or its project's; or add --leave-behind {shlex.quote(container.name)}"
            candidate.problems.append(f"the container {container.name} {ties[0]}, but stays on {host.name}; {hint}")


def _ties_to_containers(candidate: Candidate, other: OriginalContainer) -> Iterator[str]:
    """Yield the ties that end when the original stops, as phrases about the `other` container."""
    joined = _references(other, _NAMESPACES)
    for container in candidate.original.containers:
        if container.name in joined:
            yield f"runs in a namespace of {container.name}"


def _ties_to_the_machine(candidate: Candidate, other: OriginalContainer, host: OldHost) -> Iterator[str]:
    """Yield the ties that work only on one machine. Any use of a network counts: an app's database may name a peer."""
    assert candidate.project
    for container in candidate.original.containers:
        if other.name in _references(container, (*_NAMESPACES, "HostConfig.VolumesFrom")):
            yield f"lends a namespace or its volumes to {container.name}"
    networks = {network["name"] for network in candidate.project.model["networks"].values()}
    networks |= {service.get("network_mode") for service in candidate.project.services.values()}
    for name in sorted(networks.intersection(other.networks)):
        if name != "bridge" and host.survey.networks.get(name) == "bridge":  # the default one has no names
            yield f"shares the network {name} with it"
    written = [mount.path for mount in other.mounts if mount.path and mount.is_writable]
    for item in candidate.data:
        paths = [path for path in written if within(path, item.origin) or within(item.origin, path)]
        if not item.facts.is_share and not all(_is_general(path, item, candidate) for path in paths):
            yield f"writes to {item.label}"


def _references(container: OriginalContainer, keys: Collection[str]) -> set[str]:
    """Return the names of the containers that some of a container's settings name."""
    values = [value for key in keys for value in container.settings.get(key, ())]
    return {value.removeprefix("container:") for value in values if value.startswith("container:")}
