"""
Where the services of a stack have to run, because their data is there: pure decisions.

Services that share data form a group. A group's node is the one that has the label of its data; without a label, the
one that has the data itself; for new data, the node with the least data so far.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.core import constraints, dockerd, service_data
from omega.core.constraints import constraints_of
from omega.core.service_data import ANONYMOUS, BIND, DISPOSABLE, HERE, LABEL, MISSING, SHARED, VOLUME, Data
from omega.docker.local_data import DATA
from omega.services import places
from omega.services.view import Service, View
from omega.swarm import maintenance
from omega.swarm.api import SwarmError

Spec = dict[str, Any]  # of a service, decoded


@dataclass
class Group:
    """Services that have to run on the same node.

    :param specs: all of them, also those that their owner has pinned
    :param pins: {name of a service that gets constraints: its data}
    """

    specs: list[Spec]
    pins: dict[str, list[Data]]

    @property
    def data(self) -> list[Data]:
        """The data that needs a label, each once."""
        return list({one.label: one for data in self.pins.values() for one in data}.values())

    def __str__(self) -> str:
        return f"service {', '.join(self.pins)} ({', '.join(map(str, self.data))})"


@dataclass(frozen=True)
class Survey:
    """What the nodes say they have, by NodeID; a node that did not answer is missing.

    :param found: {NodeID: {label: "data" or "empty"}}
    :param free: {NodeID: free bytes}
    """

    found: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    free: Mapping[str, int] = field(default_factory=dict)

    def having(self, data: Data) -> set[str]:
        """Return the NodeIDs of the nodes on which this data is not empty."""
        return {node_id for node_id, found in self.found.items() if found.get(data.label) == DATA}

    def lacks(self, node_id: str, data: Data) -> bool:
        """Return whether a node has answered, and this data does not even exist there."""
        return node_id in self.found and data.label not in self.found[node_id]


def volume_name(service: str, target: str) -> str:
    """Return the name that an anonymous volume of a service gets."""
    return f"{service}_{service_data.slug(target)}"


def with_named_volumes(spec: Spec) -> Spec:
    """
    Return a spec whose anonymous volumes have names. `docker compose` keeps such a volume, Swarm gives each new task
    an empty one. Several replicas keep theirs: they would share a named one.
    """
    if "Replicated" not in spec["Mode"] or dockerd.replicas(spec) > 1:
        return spec
    targets = {one.target for one in service_data.of_service(spec) if one.kind == ANONYMOUS}
    spec = copy.deepcopy(spec)
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or []:
        if mount.get("Target") in targets:
            mount["Source"] = volume_name(spec["Name"], mount["Target"])
    return spec


def with_container_labels(spec: Spec) -> Spec:
    """Return a spec whose containers have our labels of `deploy.labels`, too: a worker's backup cannot read those."""
    ours = {key: value for key, value in service_data.owner_labels(spec).items() if key.startswith("rpiomega.")}
    spec = copy.deepcopy(spec)
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Labels"] = {**(container.get("Labels") or {}), **ours}
    return spec


def pinned(spec: Spec, data: Iterable[Data]) -> Spec:
    """Return a spec with the constraints of this data after its own."""
    wanted = list(dict.fromkeys([*constraints_of(spec), *sorted(one.constraint for one in data)]))
    return maintenance.with_constraints(spec, wanted) if wanted else spec


def check_label(spec: Spec) -> None:
    """:raises SwarmError: "refused" if the owner's label has an unknown word, or names no mount of the service"""
    mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or []
    names = {"", *(str(mount.get(key) or "").rstrip("/") for mount in mounts for key in ("Source", "Target"))}
    for kind, name in service_data.exemptions(service_data.owner_labels(spec)):
        if kind not in (DISPOSABLE, SHARED) or name not in names:
            cause = f"label {LABEL}: " + (f"it has no mount {name}" if kind in (DISPOSABLE, SHARED) else f"{kind!r}")
            hint = (
                f"write `{DISPOSABLE}`, `{SHARED}`, or `{DISPOSABLE}:PATH, {SHARED}:PATH` with paths in the container"
            )
            raise SwarmError("refused", cause, hint, f"service {spec['Name']}")


def check_constraints(spec: Spec, view: View) -> None:
    """:raises SwarmError: "refused" if the owner's new constraints take a running service away from its data"""
    for service in (one for one in view.services.values() if one.name == spec["Name"]):
        added = [one for one in constraints_of(spec) if one not in service.constraints]
        for data in service_data.of_service(spec) if added and not service_data.is_global(spec) else ():
            nodes = last_nodes(service, data) & view.nodes.keys()
            if len(nodes) == 1 and not all(constraints.meets(one, view.raw[min(nodes)]) for one in added):
                cause = f"its new constraint excludes {_names(nodes, view)}, which has its {data}"
                hint = f"move the data first (docs/data.md), or start empty: `docker service rm {service.name}`"
                raise SwarmError("refused", cause, hint, f"service {service.name}")


def groups(specs: Sequence[Spec], view: View) -> list[Group]:
    """Return the groups of a stack's services that need constraints. `specs`: after `with_named_volumes`."""
    specs = [spec for spec in specs if not service_data.is_global(spec)]
    everyone = [*specs, *(one.spec for one in view.services.values() if not service_data.is_global(one.spec))]
    written = [one for spec in everyone for one in service_data.of_service(spec)]
    data = {
        spec["Name"]: [one for one in service_data.local_mounts(spec) if any(map(one.overlaps, written))]
        for spec in specs
    }
    fixed = [spec for spec in specs if constraints.owners_pin(spec, view.raw.values())]
    found: list[Group] = []
    for spec in sorted(specs, key=lambda one: one["Name"]):
        if spec in fixed or not data[spec["Name"]]:
            continue
        group = Group([spec], {spec["Name"]: data[spec["Name"]]})
        for other in [one for one in found if _overlap(one.data, data[spec["Name"]])]:
            found.remove(other)
            group = Group([*other.specs, *group.specs], {**other.pins, **group.pins})
        found.append(group)
    for group in found:
        group.specs += [spec for spec in fixed if _overlap(group.data, data[spec["Name"]])]
    return found


def settled(group: Group, view: View) -> bool:
    """Return whether all of a group's data is confirmed on one node, and its services are pinned there already."""
    deployed = {one.name: service_data.pinned_labels(one.spec) for one in view.services.values()}
    holders = {node_id for one in group.data for node_id in holding(one.label, view)}
    return (
        len(holders) == 1
        and all(view.nodes[min(holders)].labels.get(one.label) == HERE for one in group.data)
        and all(one.label in deployed.get(name, ()) for name, data in group.pins.items() for one in data)
        and not _unmet(group, min(holders), view)
    )


def holding(label: str, view: View) -> set[str]:
    """Return the NodeIDs that have a label of data, without the former entry of a node that has joined again."""
    nodes = [node for node in view.nodes.values() if label in node.labels]
    present = {node.hostname for node in nodes if node.state != "down"}
    return {node.id for node in nodes if node.state != "down" or node.hostname not in present}


def locate(group: Group, view: View, survey: Survey) -> str:
    """
    Return the NodeID of the node that has a group's data, "" if all of it is new.

    :raises SwarmError: "refused": the data is on several nodes, is lost, or is where the services must not run
    """
    where = {one: _nodes_of(one, view, survey) for one in group.data}
    for one, nodes in where.items():
        if len(nodes) > 1:
            hint = (
                f"choose the copy that counts: `docker node update --label-add {one.label}={HERE} NODE` on a manager "
                f"(only one node may have this label); for shared storage label the service `{LABEL}: {SHARED}`"
            )
            raise SwarmError("refused", f"{one} is on {_names(nodes, view)}", hint)
        if not nodes and (users := _pinned_to(one, view)):
            hint = f"restore it (docs/backup.md), or start empty: `docker service rm {' '.join(users)}`, then apply"
            raise SwarmError("refused", f"{one} of service {', '.join(users)} is on no node any more", hint)
    located = {one: min(nodes) for one, nodes in where.items() if nodes}
    if len({*located.values()}) > 1:
        each = ", ".join(f"{one} is on {_names([node_id], view)}" for one, node_id in located.items())
        raise SwarmError("refused", f"{group} needs one node, but {each}", "join them with `rpiomega volume move`")
    node_id = next(iter(located.values()), "")
    if node_id and (unmet := _unmet(group, node_id, view)):
        cause = f"{group}: the data is on {_names([node_id], view)}, which does not meet {unmet}"
        raise SwarmError("refused", cause, "change the constraint, or move the data with `rpiomega volume move`")
    return node_id


def choose(group: Group, view: View, survey: Survey, taken: Sequence[tuple[Group, str]]) -> str:
    """
    Return the NodeID of the node for a group's new data: one that has the folders that its services mount, then the one
    with the least data of services, then with the most free space.

    :param taken: the groups of this deployment that have a node, with its NodeID
    :raises SwarmError: "refused": no node can run the services
    """
    moving = {spec["Name"] for one in (group, *(one for one, _ in taken)) for spec in one.specs}
    others = {key: one for key, one in view.services.items() if one.name not in moving}
    loads = View(view.nodes, view.raw, others).loads()
    for other, node_id in taken:
        for service in _services(other, view):
            loads[node_id].take(service)
    obstacles = {}
    for node_id, node in view.nodes.items():
        reasons = (places.obstacle(one, node, view.raw[node_id], loads[node_id]) for one in _services(group, view))
        obstacles[node_id] = next(filter(None, reasons), "")
    able = [node_id for node_id, why in obstacles.items() if not why]
    if not able:
        raise SwarmError("refused", f"no node can take {group}: {'; '.join(obstacles.values())}")
    folders = [one for spec in group.specs for one in service_data.local_mounts(spec) if one.path]
    creatable = {one.label for one in group.data if one.kind == BIND}

    def rank(node_id: str) -> tuple[object, ...]:
        lacking = {one.label for one in folders} - {*survey.found.get(node_id, ())}
        labels = {*filter(service_data.is_node_label, view.nodes[node_id].labels)}
        labels |= {one.label for other, at in taken if at == node_id for one in other.data}
        # In whole GiB, so that a dry run names the same node as the deployment after it.
        silent, free = node_id not in survey.found, survey.free.get(node_id, 0) >> 30
        return silent, len(lacking - creatable), len(lacking), len(labels), -free, view.nodes[node_id].hostname

    return min(able, key=rank)


def label_values(group: Group, node_id: str, view: View, survey: Survey) -> dict[str, str]:
    """Return the labels that a group's node gets. Data that is MISSING stays so until the node has it."""
    now, found = view.nodes[node_id].labels, survey.found.get(node_id, {})
    return {
        one.label: MISSING
        if now.get(one.label) == MISSING and one.label not in found and _pinned_to(one, view)
        else HERE
        for one in group.data
    }


def request(data: Data, service: str = "") -> dict[str, str]:
    """Return how a node is asked for some data of a service (see omega.docker.local_data.find)."""
    if data.path:
        return {"label": data.label, "path": data.path}
    was_anonymous = data.source == volume_name(service, data.target)
    origin = {"service": service, "target": data.target} if was_anonymous else {}
    return {"label": data.label, "volume": data.source, **origin}


def last_nodes(service: Service, data: Data) -> set[str]:
    """Return the NodeIDs on which a service's tasks use this data, or else of the task that used it last."""
    started = [
        task
        for task in service.tasks
        if (task["Status"].get("ContainerStatus") or {}).get("ContainerID")
        and task["Status"]["State"] != "ready"
        and any(_same(data, one, service.name) for one in service_data.local_mounts({"TaskTemplate": task["Spec"]}))
    ]
    running = [task for task in started if task in service.running()]
    return {task["NodeID"] for task in running or sorted(started, key=lambda task: task["CreatedAt"])[-1:]}


def _same(data: Data, mounted: Data, service: str) -> bool:
    if mounted.kind == ANONYMOUS:
        return data.kind == VOLUME and data.source == volume_name(service, mounted.target)
    return data.overlaps(mounted)


def _nodes_of(data: Data, view: View, survey: Survey) -> set[str]:
    """Return the NodeIDs that have some data: by its label, else by what the nodes have and where tasks have run."""
    services = [one for one in view.services.values() if not service_data.is_global(one.spec)]
    labels = {other.label for one in services for other in service_data.local_mounts(one.spec) if data.overlaps(other)}
    labelled = holding(data.label, view)
    if not _pinned_to(data, view):
        # The label may have outlived its data: the owner has removed the stack, and then the volume.
        labelled = {node_id for node_id in labelled if not survey.lacks(node_id, data)}
    labelled = labelled or {node_id for label in labels - {data.label} for node_id in holding(label, view)}
    if labelled:
        return labelled
    having = survey.having(data)
    ran = {node_id for one in services for node_id in last_nodes(one, data) if node_id in view.nodes}
    likely = {node_id for node_id in ran if node_id in having or node_id not in survey.found}
    return likely or having or {*sorted(node_id for node_id in ran if not survey.lacks(node_id, data))[:1]}


def _pinned_to(data: Data, view: View) -> list[str]:
    """Return the names of the swarm's services that have the constraint of this data now."""
    return sorted(one.name for one in view.services.values() if data.label in service_data.pinned_labels(one.spec))


def _unmet(group: Group, node_id: str, view: View) -> str:
    """Return a constraint of the owner that the node does not meet, with its service; "" if it meets all."""
    for spec in group.specs:
        for constraint in constraints_of(spec):
            if not constraints.meets(constraint, view.raw[node_id]):
                return f"`{constraint}` of service {spec['Name']}"
    return ""


def _services(group: Group, view: View) -> Iterator[Service]:
    return (Service({"ID": spec["Name"], "Spec": spec}, [], view.nodes) for spec in group.specs)


def _overlap(some: Iterable[Data], others: Sequence[Data]) -> bool:
    return any(one.overlaps(other) for one in some for other in others)


def _names(node_ids: Iterable[str], view: View) -> str:
    return " and ".join(sorted(view.nodes[node_id].hostname or node_id for node_id in node_ids))
