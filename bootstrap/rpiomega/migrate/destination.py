"""Checks what a node has of the paths, volumes and networks of a group of projects, and lists what to copy there."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from omega.apps.data import data_plans, store
from omega.apps.data.model import INCOMING
from omega.apps.migrate import arrival, rsync, survey
from omega.apps.migrate.survey import PathFacts
from omega.apps.model import naming
from omega.apps.model.mounts import Mount
from omega.apps.model.path_index import PathIndex
from omega.apps.model.permissions import ROOT
from omega.apps.model.trees import Tree, covered, outermost
from omega.apps.model.version import AppVersion
from omega.plans.cluster import Cluster
from omega.plans.importing import ImportedApp, Transfer
from omega.system import layout, units
from omega.system.errors import Refused
from omega.system.service_data import within
from rpiomega.apps.locations import mounts_of
from rpiomega.apps.project.compose import DOCKER_VOLUMES
from rpiomega.migrate.candidate import Candidate, OldHost
from rpiomega.migrate.data import COPIED, EXTERNAL, FOUND, HOST_PATH, IN_FOLDER, STAYS, DataPath
from rpiomega.migrate.note import Note


class Destination:
    """A node as the new home of some projects. Creating it sets the `outcome` of their data. Raises Failure."""

    def __init__(self, cluster: Cluster, host: OldHost, node: str, group: Sequence[Candidate]) -> None:
        self._cluster = cluster
        self._host = host
        self._node = node
        self._group = [candidate for candidate in group if not candidate.is_resumed]
        self._data = [item for candidate in self._group for item in candidate.data]
        self._written = {item.origin for item in self._data if item.is_writable}
        self._is_in_place = host.is_node and host.name == node
        self._survey = host.survey if self._is_in_place else cluster.query(node, survey.read, [])
        paths = [naming.folder_of(candidate.name) for candidate in self._group]
        if not self._is_in_place:
            paths += [DOCKER_VOLUMES, *(_path_of(item) for item in self._data if item.place == HOST_PATH)]
        self._paths = cluster.query(node, survey.describe, paths, False)
        self._former: list[Tree] = []  # what an interrupted import has installed
        names = [candidate.name for candidate in self._group]
        for name in names:
            self._former += cluster.query(node, data_plans.for_departure, name, names).trees
        self._copied: list[str] = []  # the host paths and volumes that an earlier `imported_app` brings
        self._problems: list[str] = []
        for item in self._data:
            item.outcome = self._choose_outcome(item)
            if item.outcome == COPIED and item.facts.obstacle:
                self._problems.append(item.facts.obstacle)
            if item.writers and not self._reaches_the_original(item):
                cause = f"{item.label} is used by {', '.join(item.writers)} on {host.name}"
                hint = f"end that first, or add --leave-behind {shlex.quote(item.origin)} and set it up on {node} again"
                self._problems.append(f"{cause}, and later changes would not reach the app; {hint}")

    def _reaches_the_original(self, item: DataPath) -> bool:
        """Return whether the app will have the very files of the original, and no copy."""
        if item.outcome == FOUND and item.place == HOST_PATH:
            return self._paths[_path_of(item)].is_share
        return item.outcome == STAYS

    def _choose_outcome(self, item: DataPath) -> str:
        if item.place == IN_FOLDER:
            return COPIED
        if self._is_in_place:
            return STAYS
        if item.place == EXTERNAL:
            return self._outcome_of_volume(item)
        there = self._paths[_path_of(item)]
        is_elsewhere = item.facts.is_share or there.is_share or item.facts.kind not in ("file", "directory")
        if not is_elsewhere and (not there.has_content or self._is_leftover(there.real)):
            return COPIED
        if not there.has_content and not there.is_share:
            if item.facts.kind:
                self._problems.append(f"{item.label} is a share or a socket; provide it on {self._node} first")
        elif not self._has_the_same(item, there):
            hint = "mount the same share there" if is_elsewhere else "rename or remove that first"
            self._problems.append(f"{self._node} already has other data in {item.label}; {hint}")
        return FOUND

    def _has_the_same(self, item: DataPath, there: PathFacts) -> bool:
        """Return whether the node's own path can take the place of the original's."""
        if item.facts.share and item.facts.share == there.share:
            return True
        is_written = item.origin in self._written
        is_in_use = any(candidate.original.is_active for candidate in self._group)
        if not (is_written and is_in_use) and self._was_brought_by_an_import(item):
            return True
        if is_written and not (item.facts.is_share or there.is_share):  # the two would part with the next write
            return False
        original = self._cluster.call(self._host.name, survey.fingerprint, item.origin)
        return original == self._cluster.call(self._node, survey.fingerprint, there.real)

    def _outcome_of_volume(self, item: DataPath) -> str:
        if not item.is_plain_volume:
            there = self._survey.volumes.get(item.volume)
            if there is None and self._is_external(item):
                self._problems.append(f"{item.label} has a driver or options; create it on {self._node} first")
            elif there is not None and there != self._host.survey.volumes.get(item.volume):
                self._problems.append(f"{self._node} has a {item.label} with other options; remove that first")
            return FOUND
        if item.volume not in self._survey.volumes:
            return COPIED
        directory = self._cluster.query(self._node, arrival.directory_of, item.volume)
        if self._former:  # the interrupted import has found it empty
            self._former.append(Tree(directory))
        elif self._cluster.query(self._node, survey.describe, [directory], False)[directory].has_content:
            self._problems.append(f"{self._node} already has a {item.label} with other data; remove that first")
        return COPIED

    def _is_external(self, item: DataPath) -> bool:
        """Whether no project of the group defines a volume, so that Compose would not create it."""
        projects = [candidate.project for candidate in self._group if candidate.project]
        definitions = [volume for project in projects for volume in project.model["volumes"].values()]
        return all(volume.get("external") for volume in definitions if volume["name"] == item.volume)

    def _is_leftover(self, path: str) -> bool:
        return covered(path, self._former)

    def _was_brought_by_an_import(self, item: DataPath) -> bool:
        """Another project of the host may have brought a shared path, whose copy on the node then counts."""
        users = []
        for name, record in self._cluster.read_app_records().items():
            if record.node == self._node and any(within(_path_of(item), path) for path in record.version.paths()):
                users.append(name)
        if not users:
            return False
        for original in self._cluster.call(self._host.name, survey.read, users).projects:
            has_path = any(mount.path and within(item.origin, mount.path) for mount in original.mounts)
            if has_path and original.handover and not original.is_active:
                return True
        return False

    def problems(self) -> list[str]:
        """Return why the group cannot come to this node, each with a hint."""
        return list(dict.fromkeys([*self._problems, *self._network_problems(), *self._space_problems()]))

    def notes(self, candidate: Candidate) -> Iterator[str]:
        """Yield what a project's owner must know about the data that the node has already, or that others use."""
        if candidate.is_resumed:
            return
        if self._paths[naming.folder_of(candidate.name)].has_content:
            yield f"{self._node} has earlier data of {candidate.name}, which is set aside: see `rpiomega kept ls`"
        for item in candidate.data:
            if item.outcome == FOUND and item.place == HOST_PATH and not item.facts.is_share:
                yield f"{self._node} has {item.label} already, and the app gets that copy"
            if item.outcome == STAYS and item.writers:
                cause = f"used by {', '.join(item.writers)}"
                yield Note(f"{item.label} stays where it is, {cause}", f"data stays where it is, {cause}", [item.label])
            if not self._reaches_the_original(item):
                for path, writer in item.outer_writers:
                    topic = f"changes by {writer} will not reach the copied data"
                    yield Note(f"changes by {writer} in {path} will not reach the copied data", topic, [path])

    def permissions(self, data: Sequence[DataPath]) -> dict[str, str]:
        """Return {name: effect} for the copies that could take the node over, however the project mounts them."""
        found = {}
        for item in data:
            if item.outcome == COPIED and item.place == HOST_PATH and _path_of(item) in self._paths:
                path = self._paths[_path_of(item)].real
                if Mount(path, writable=True).is_system or within(path, layout.APP_DATA):
                    found[f"path:{path}"] = ROOT
        return found

    def _network_problems(self) -> Iterator[str]:
        """A node creates a missing external network as a plain bridge, which has other addresses."""
        projects = [candidate.project for candidate in self._group if candidate.project]
        networks = [(project, key, item) for project in projects for key, item in project.model["networks"].items()]
        defined = {network["name"] for _, _, network in networks if not network.get("external")}
        for project, key, network in networks:
            name = network["name"]
            if name in defined or name in self._survey.networks:
                continue
            settings = [service.get("networks", {}).get(key) or {} for service in project.services.values()]
            has_addresses = any("ipv4_address" in entry or "ipv6_address" in entry for entry in settings)
            if has_addresses or self._host.survey.networks.get(name, "bridge") != "bridge":
                yield f"the network {name} has a driver or a subnet of its own; create it on {self._node} first"

    def _space_problems(self) -> Iterator[str]:
        needed = Counter[str]()
        free = {}
        counted = PathIndex[str]()
        for candidate in self._group:
            for item in sorted(candidate.data, key=lambda item: item.origin):
                is_counted = any(within(item.origin, outer) for outer in counted.overlapping(item.origin))
                if item.outcome == COPIED and not is_counted:
                    counted.add(item.origin, item.origin)
                    places = {
                        IN_FOLDER: naming.folder_of(candidate.name),
                        HOST_PATH: _path_of(item),
                        EXTERNAL: DOCKER_VOLUMES,
                    }
                    there = self._paths[places[item.place]]
                    needed[there.disk] += item.facts.size
                    free[there.disk] = there.free
        needed.subtract(self._staged())
        for disk, size in free.items():
            if size < needed[disk] + rsync.RESERVE:
                cause = f"{self._node} has {units.size(size)} free in {disk}, but {units.size(needed[disk])} are needed"
                yield f"{cause}; see `rpiomega help import large-data`"

    def _staged(self) -> Counter[str]:
        """Return {disk: the bytes that an interrupted import has copied to it}."""
        staged = Counter[str]()
        for candidate in self._group:
            checkpoints = self._cluster.query(self._node, store.read_all, candidate.name)
            folders = {path for item in checkpoints if item.reason == INCOMING for path in item.folders.values()}
            if folders:
                for facts in self._cluster.call(self._node, survey.describe, sorted(folders), True).values():
                    staged[facts.disk] += facts.size
        return staged

    def imported_app(self, candidate: Candidate, version: AppVersion) -> ImportedApp:
        """Return what to copy for a project, besides what those before it bring. Creates its external volumes."""
        folder = naming.folder_of(candidate.name)
        real_folder = self._paths[folder].real
        transfers = []
        trees = [Tree(real_folder)]
        for item in candidate.data:
            if item.place == IN_FOLDER:
                for path in _paths_in_folder(item, version):
                    place = real_folder + path.removeprefix(folder)
                    transfers.append(
                        Transfer(item.origin, place, item.label, item.is_file, may_change=item.is_writable)
                    )
            elif item.outcome == COPIED and (place := self._new_place(item)):
                transfers.append(Transfer(item.origin, place, item.label, item.is_file))
                trees.append(Tree(place).without([f"{place}/{layout.KEPT_ON_DISK}", f"{place}/lost+found"]))
        leftovers = [tree for tree in trees if tree.path == real_folder or self._is_leftover(tree.path)]
        handover = candidate.original.handover
        answers = handover.answers if handover else []
        return ImportedApp(version, without_nested(transfers), trees, leftovers, answers=answers)

    def _new_place(self, item: DataPath) -> str:
        """Return the node's directory for a host path or an external volume; "" if another transfer has it."""
        if item.place == EXTERNAL:
            place = self._cluster.call(self._node, arrival.create_volume, item.volume)
        else:
            place = self._paths[_path_of(item)].real
            copied = [other for other in self._data if other.place == HOST_PATH and other.outcome == COPIED]
            if place not in outermost(self._paths[_path_of(other)].real for other in copied):
                return ""
        if place in self._copied:
            return ""
        self._copied.append(place)
        return place


def _path_of(item: DataPath) -> str:
    return item.node_path or item.origin


def _paths_in_folder(item: DataPath, version: AppVersion) -> set[str]:
    """Return where a version mounts some data from. Raise Refused if a service would not get it."""
    folder = naming.folder_of(version.name)
    paths = set()
    for service, target in item.users:
        path = {mount.target: mount.source for mount in mounts_of(version, service)}.get(target, "")
        if not within(path, folder):
            hint = f"add a volume for {target} to its Compose file"
            raise Refused("no_mount", f"service {service} of {version.name} would not get {item.label}", hint)
        paths.add(path)
    return paths


def without_nested(transfers: Sequence[Transfer]) -> list[Transfer]:
    """Return the transfers that are not a part of another one. That one may then change."""
    result = []
    for place in outermost(transfer.place for transfer in transfers):
        outer = next(transfer for transfer in transfers if transfer.place == place)
        may_change = any(transfer.may_change for transfer in transfers if within(transfer.place, place))
        result.append(replace(outer, may_change=may_change))
    return result
