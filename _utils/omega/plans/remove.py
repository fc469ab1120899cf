"""`rm`: removes an app or a stack, and only with --volumes its data."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from omega.apps.data import storage
from omega.apps.model import image_names, naming, ownership
from omega.apps.model.version import AppVersion
from omega.apps.run import placement, release
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.system import units
from omega.system.errors import Failure, Refused
from omega.system.service_data import DISPOSABLE, VOLUME, Data, within


@dataclass(frozen=True)
class RemovalFacts:
    """
    The facts of a removal.

    :param is_deployed: it has a record or services; otherwise only its data is left
    :param resources: what goes, such as "app shop" or "service shop_web"
    :param holder: the node of an app's folder; "" for a stack
    :param mounts: {a place with its data, such as "volume shop_db": the nodes that have it}
    :param data: {node: its result of `storage.find`}
    :param copies: {node: its result of `storage.find_kept`}
    :param version: of an app that is deployed
    :param neighbours: the other apps on its node, also after its removal
    """

    name: str
    is_deployed: bool
    resources: list[str] = field(default_factory=list)
    holder: str = ""
    mounts: Mapping[str, list[str]] = field(default_factory=dict)
    data: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    copies: Mapping[str, list[str]] = field(default_factory=dict)
    version: AppVersion | None = None
    neighbours: list[AppVersion] = field(default_factory=list)


def plan_removal(facts: RemovalFacts, with_data: bool, timeout: int) -> Plan:
    """
    Return the plan of a removal.

    :param with_data: delete the app's folder or the stack's volumes, also if it was removed earlier
    :param timeout: seconds for the services to stop
    :raises Refused: ``in_use``: another app mounts a part of the folder that would be deleted
    """
    name = facts.name
    if with_data:
        _require_unshared(name, facts.neighbours)
    plan = Plan(interrupt_hint="Run the same command again to finish the removal.")
    if facts.version:
        plan.notes += _warnings(facts.version, facts.neighbours, with_data)
    if facts.is_deployed:
        plan.operations.append(RemoveServices(name, facts.resources, timeout))

    deleted: set[str] = set()
    if with_data:
        for node, sizes in sorted(facts.data.items()):
            if sizes or node == facts.holder:
                plan.operations.append(DeleteData(name, node, sizes))
                deleted.update(sizes)
        plan.operations.append(DeleteHistory(name))
        volume_labels = [Data(VOLUME, item).label for item in sorted(deleted) if not item.startswith("/")]
        plan.operations.append(RemoveLabels([*volume_labels, naming.label_of(name)]))
    elif facts.holder:
        plan.operations.append(RemoveContainers(name, facts.holder))

    kept = {mount: nodes for mount, nodes in facts.mounts.items() if mount.rpartition(" ")[2] not in deleted}
    for node, copies in sorted(facts.copies.items()):
        for copy in copies:
            kept.setdefault(copy, []).append(node)
    plan.follow_up.append(ReportRemoval(name, kept, with_data, is_app=bool(facts.version)))
    return plan


def _require_unshared(app: str, neighbours: list[AppVersion]) -> None:
    for other in neighbours:
        for path in other.paths():
            if within(path, naming.folder_of(app)):
                hint = f"omit --volumes, or first remove {other.name} or that mount"
                raise Refused("in_use", f"{other.name} mounts {path}, which is in the folder of {app}", hint)


def _warnings(version: AppVersion, neighbours: list[AppVersion], with_data: bool) -> Iterator[str]:
    """Yield the images and libraries that go with the app's data, and the host paths that lose their protection."""
    for name, service in version.services.items():
        if with_data and image_names.is_imported(service.get("image", "")):
            yield f"warning: the image of {name}, which an import has copied, is DELETED from the master's registry"
    remaining = ownership.all_claims(neighbours)
    for claim in ownership.claims_of(version):
        owner = ownership.owner_of(claim.path, remaining)
        if within(claim.path, naming.folder_of(version.name)):
            if with_data and claim.use == ownership.LIBRARY:
                yield f"warning: the library {claim.path} is in the app's folder, and is DELETED with it"
        elif owner.use == ownership.OWN and claim.use != DISPOSABLE:
            yield f"warning: {claim.path} becomes the own data of {owner.app}, whose rollbacks and restores rewind it"


@dataclass
class RemoveServices(Operation):
    """Removes the record and the Swarm services. The supervisor of an app stops the app as it ends."""

    name: str
    resources: list[str]
    timeout: int

    def describe(self) -> list[str]:
        return [f"remove {resource}" for resource in self.resources or [f"the record of {self.name}"]]

    def run(self, cluster: Cluster) -> None:
        cluster.say(f"stopping {self.name}")
        cluster.remove_stack(self.name, self.timeout)


@dataclass
class RemoveContainers(Operation):
    """Removes the stopped containers of an app. Its node may be down, and will then not start them."""

    app: str
    node: str

    def describe(self) -> list[str]:
        return [f"remove its containers on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        try:
            cluster.call(self.node, release.uninstall, self.app)
        except Failure as error:
            cluster.warn(f"warning: {self.node} keeps the stopped containers of {self.app}: {error.message}")


@dataclass
class DeleteData(Operation):
    """Deletes the data on one node. `sizes`: {path or volume: bytes}."""

    name: str
    node: str
    sizes: Mapping[str, int]

    def describe(self) -> list[str]:
        phrases = []
        for item, size in self.sizes.items():
            amount = "" if size == storage.UNKNOWN_SIZE else f" ({units.size(size)})"
            phrases.append(f"DELETE {item} on {self.node}{amount}")
        return phrases

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.node, storage.delete, self.name)
        for item in self.sizes:
            cluster.say(f"deleted {item} on {self.node}")


@dataclass
class DeleteHistory(Operation):
    """Deletes the earlier records of an app or stack, which have its passwords."""

    name: str

    def describe(self) -> list[str]:
        return [f"DELETE the versions of {self.name} on the master, with their passwords"]

    def run(self, cluster: Cluster) -> None:
        cluster.delete_earlier_records(self.name)


@dataclass
class RemoveLabels(Operation):
    """Removes the node labels of the deleted data. Until then, the same command finishes an interrupted removal."""

    labels: list[str]

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        for label in self.labels:
            cluster.call(cluster.manager, placement.move_label, label, "")


@dataclass
class ReportRemoval(Operation):
    """Says where the data stays. `kept`: as `RemovalFacts.mounts`."""

    name: str
    kept: Mapping[str, list[str]]
    with_data: bool
    is_app: bool = False

    def describe(self) -> list[str]:
        return [f"keep {location}" for location in self._locations()]

    def run(self, cluster: Cluster) -> None:
        cluster.say(f"{self.name} was removed")
        for location in self._locations():
            cluster.say(f"kept {location}")
        if self.kept and not self.with_data:
            if cluster.site.backed_up:
                cluster.say("this data is still backed up each night")
            cluster.say(f"to delete it from the nodes, except host paths: rpiomega rm {self.name} --volumes")
        if self.is_app and not self.with_data:
            cluster.say("the project's folder on your computer does not have this data")
            cluster.say(f"to take it with you, deploy again, then: rpiomega export {self.name} [HOST:]FOLDER")

    def _locations(self) -> list[str]:
        anywhere = "each node that ran its service"
        return [f"{mount} on {', '.join(nodes) or anywhere}" for mount, nodes in self.kept.items()]
