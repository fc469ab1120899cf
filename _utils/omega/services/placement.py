"""
Decide on which node the services of a stack must run because their data is there. Pure functions.

Services that share data form a group. A group runs on the node that has the label of its data; without a label, on the
node that has the data itself; and with new data, on the node that has the least data so far.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.apps import record_store
from omega.core import constraints, dockerd, remote_placement, service_data
from omega.core.constraints import constraints_of
from omega.core.service_data import ANONYMOUS, BIND, DISPOSABLE, HERE, LABEL, MISSING, SHARED, VOLUME, Data
from omega.docker.local_data import DATA
from omega.services import scheduler
from omega.services.view import Service, SwarmView
from omega.site import nodes as site_nodes
from omega.swarm import maintenance
from omega.swarm.api import MANAGER, SwarmError

Spec = dict[str, Any]  # a ServiceSpec of the Engine API


@dataclass
class ServiceGroup:
    """
    Services that must run on the same node.

    :param specs: all services of the group, including those that the user has constrained to a node
    :param pins: {name of a service that needs data constraints: its data}
    """

    specs: list[Spec]
    pins: dict[str, list[Data]]

    @property
    def data(self) -> list[Data]:
        """The data that needs a node label, without duplicates."""
        return list({item.label: item for data in self.pins.values() for item in data}.values())

    def __str__(self) -> str:
        return f"service {', '.join(self.pins)} ({', '.join(map(str, self.data))})"


@dataclass(frozen=True)
class Survey:
    """
    The results of `swarm.find_data` by NodeID. A node that did not respond has no entry.

    :param found: {NodeID: {label: "data" or "empty"}}
    :param free: {NodeID: free bytes}
    :param managers: the NodeIDs of the site file's managers; one that has just joined is still a worker in the swarm
    """

    found: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    free: Mapping[str, int] = field(default_factory=dict)
    managers: Collection[str] = ()

    def nodes_with(self, data: Data) -> set[str]:
        """Return the NodeIDs of the nodes on which the data exists and is not empty."""
        return {node_id for node_id, found in self.found.items() if found.get(data.label) == DATA}

    def lacks(self, node_id: str, data: Data) -> bool:
        """Return whether a node has reported that the data does not exist there."""
        return node_id in self.found and data.label not in self.found[node_id]


def volume_name(service: str, target: str) -> str:
    """Return the name for a service's anonymous volume at the container path `target`."""
    return f"{service}_{service_data.slug(target)}"


def with_named_volumes(spec: Spec) -> Spec:
    """
    Return a spec in which anonymous volumes have names.

    `docker compose` keeps an anonymous volume, but Swarm gives each new task an empty one. Services with several
    replicas are unchanged, because their tasks would share a named volume.
    """
    if "Replicated" not in spec["Mode"] or dockerd.replicas(spec) > 1:
        return spec
    targets = {item.target for item in service_data.of_service(spec) if item.kind == ANONYMOUS}
    spec = copy.deepcopy(spec)
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or []:
        if mount.get("Target") in targets:
            mount["Source"] = volume_name(spec["Name"], mount["Target"])
    return spec


def with_container_labels(spec: Spec) -> Spec:
    """Copy the service's ``rpiomega.*`` labels to its containers: a worker's backup cannot read service labels."""
    labels = {key: value for key, value in service_data.owner_labels(spec).items() if key.startswith("rpiomega.")}
    spec = copy.deepcopy(spec)
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Labels"] = {**(container.get("Labels") or {}), **labels}
    return spec


def pinned(spec: Spec, data: Iterable[Data]) -> Spec:
    """Return a spec with the constraints for this data appended to its own."""
    combined = list(dict.fromkeys([*constraints_of(spec), *sorted(item.constraint for item in data)]))
    return maintenance.with_constraints(spec, combined) if combined else spec


def check_label(spec: Spec) -> None:
    """Raise SwarmError if the service's data label has an unknown value, or names a mount that does not exist."""
    mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or []
    names = {"", *(str(mount.get(key) or "").rstrip("/") for mount in mounts for key in ("Source", "Target"))}
    for kind, name in service_data.exemptions(service_data.owner_labels(spec)):
        if kind not in (DISPOSABLE, SHARED):
            problem = f"unknown value {kind!r}"
        elif name not in names:
            problem = f"the service has no mount {name}"
        else:
            continue
        hint = f"write `{DISPOSABLE}`, `{SHARED}`, or `{DISPOSABLE}:PATH, {SHARED}:PATH` with container paths"
        raise SwarmError("refused", f"label {LABEL}: {problem}", hint, f"service {spec['Name']}")


def check_remote(spec: Spec, site: dict[str, Any]) -> str:
    """
    Check a service's request for remote nodes; return a warning about its local data, or "".

    :param site: the pillar's `rpiomega`; nothing is checked if it has no remote node
    :raises SwarmError: "refused" for an unknown label value, or if Swarm would choose a remote node for local data
    """
    remote = site_nodes.remote(site)
    label = remote_placement.LABEL
    subject = f"service {spec['Name']}"
    if not remote:
        return ""
    value = service_data.owner_labels(spec).get(label)
    if value not in (None, remote_placement.ALLOW):
        hint = f"write `{remote_placement.ALLOW}`, or remove the label to keep the service at home"
        raise SwarmError("refused", f"label {label}: unknown value {value!r}", hint, subject)
    data = ", ".join(map(str, service_data.of_service(spec)))
    if not data:
        return ""
    exempt = f"if the data may be lost, label the service `{LABEL}: {DISPOSABLE}`"
    if node := remote_placement.pinned_node(spec, remote):
        if not site["nodes"][node].get("cloud"):
            return ""
        return f"{subject}: its {data} on {node} has no backup, and is deleted with the instance; {exempt}"
    if remote_placement.requires_label(spec):
        hint = f"choose its node with the constraint `node.hostname == NODE`, or {exempt}"
        raise SwarmError("refused", f"it may run on any remote node, but has local data: {data}", hint, subject)
    return f"{subject} stays at home despite `{label}: {value}`, because of its {data}; {exempt}" if value else ""


def check_constraints(spec: Spec, view: SwarmView) -> None:
    """Raise SwarmError if new constraints would move a deployed service away from its data."""
    service = next((service for service in view.services.values() if service.name == spec["Name"]), None)
    if service is None or service_data.is_global(spec):
        return
    added = [constraint for constraint in constraints_of(spec) if constraint not in service.constraints]
    if not added:
        return
    for data in service_data.of_service(spec):
        nodes = last_nodes(service, data) & view.nodes.keys()
        if len(nodes) == 1 and not all(constraints.meets(item, view.raw_nodes[min(nodes)]) for item in added):
            cause = f"a new constraint excludes {_hostnames(nodes, view)}, which has its {data}"
            hint = f"move the data (`rpiomega help maintenance`), or start empty: `docker service rm {service.name}`"
            raise SwarmError("refused", cause, hint, f"service {service.name}")


def groups(specs: Sequence[Spec], view: SwarmView) -> list[ServiceGroup]:
    """Return the groups of a stack's services that need constraints. `specs`: results of `with_named_volumes`."""
    specs = [spec for spec in specs if not service_data.is_global(spec)]
    deployed = [service.spec for service in view.services.values() if not service_data.is_global(service.spec)]
    # A read-only mount counts as data if any service writes to it.
    writable = [item for spec in [*specs, *deployed] for item in service_data.of_service(spec)]
    data = {
        spec["Name"]: [item for item in service_data.local_mounts(spec) if any(map(item.overlaps, writable))]
        for spec in specs
    }
    user_pinned = [spec for spec in specs if constraints.pinned_by_user(spec, view.raw_nodes.values())]
    result: list[ServiceGroup] = []
    for spec in sorted(specs, key=lambda spec: spec["Name"]):
        name = spec["Name"]
        if spec in user_pinned or not data[name]:
            continue
        merged = ServiceGroup([spec], {name: data[name]})
        for other in [group for group in result if _overlap(group.data, data[name])]:
            result.remove(other)
            merged = ServiceGroup([*other.specs, *merged.specs], {**other.pins, **merged.pins})
        result.append(merged)
    for group in result:
        group.specs += [spec for spec in user_pinned if _overlap(group.data, data[spec["Name"]])]
    return result


def is_placed(group: ServiceGroup, view: SwarmView) -> bool:
    """Return whether all of a group's data is confirmed on one node, and its services are already pinned there."""
    deployed = {service.name: service_data.pinned_labels(service.spec) for service in view.services.values()}
    nodes = {node_id for item in group.data for node_id in labelled_nodes(item.label, view)}
    return (
        len(nodes) == 1
        and all(view.nodes[min(nodes)].labels.get(item.label) == HERE for item in group.data)
        and all(item.label in deployed.get(name, ()) for name, data in group.pins.items() for item in data)
        and not _unmet_constraint(group, min(nodes), view)
    )


def labelled_nodes(label: str, view: SwarmView) -> set[str]:
    """Return the NodeIDs that have a data label, except the stale entry of a node that has rejoined."""
    nodes = [node for node in view.nodes.values() if label in node.labels]
    online = {node.hostname for node in nodes if node.state != "down"}
    return {node.id for node in nodes if node.state != "down" or node.hostname not in online}


def locate(group: ServiceGroup, view: SwarmView, survey: Survey) -> str:
    """
    Return the NodeID of the node that has a group's data; "" if all of the data is new.

    :raises SwarmError: "refused" if the data is on several nodes, is lost, is on a node that a constraint excludes, or
        only a worker's report locates it (see `_check_report`)
    """
    candidates = {item: _candidate_nodes(item, group, view, survey) for item in group.data}
    for item, nodes in candidates.items():
        if len(nodes) > 1:
            hint = (
                f"choose the valid copy: `docker node update --label-add {item.label}={HERE} NODE` on a manager "
                f"(only one node may have this label); for shared storage, label the service `{LABEL}: {SHARED}`"
            )
            raise SwarmError("refused", f"{item} is on {_hostnames(nodes, view)}", hint)
        if not nodes and (services := _pinned_services(item, view)):
            names = " ".join(services)
            hint = f"restore it (`rpiomega help restore`), or start empty: `docker service rm {names}`, then apply"
            raise SwarmError("refused", f"{item} of service {', '.join(services)} is no longer on any node", hint)
    locations = {item: min(nodes) for item, nodes in candidates.items() if nodes}
    if len(set(locations.values())) > 1:
        details = ", ".join(f"{item} is on {_hostnames([node_id], view)}" for item, node_id in locations.items())
        hint = "move the data to one node with `rpiomega volume move`"
        raise SwarmError("refused", f"{group} must run on one node, but {details}", hint)
    node_id = next(iter(locations.values()), "")
    if node_id and (unmet := _unmet_constraint(group, node_id, view)):
        cause = f"{group}: the data is on {_hostnames([node_id], view)}, which does not meet {unmet}"
        raise SwarmError("refused", cause, "change the constraint, or move the data with `rpiomega volume move`")
    return node_id


def external_volumes(group: ServiceGroup) -> list[Data]:
    """Return the volumes of a group that its Compose file declares as external."""
    labels = [(spec.get("Labels") or {}).get(record_store.EXTERNAL, "") for spec in group.specs]
    return [item for item in group.data if any(item.source in label.split(",") for label in labels)]


def check_external(group: ServiceGroup, survey: Survey) -> None:
    """Raise SwarmError if no node has an external volume. Swarm would create it, empty."""
    for item in external_volumes(group):
        if all(item.label not in found for found in survey.found.values()):
            hint = f"restore it, or on the node of your choice: docker volume create {item.source}"
            raise SwarmError("refused", f"no node has the external {item}", hint)


def choose(group: ServiceGroup, view: SwarmView, survey: Survey, assigned: Sequence[tuple[ServiceGroup, str]]) -> str:
    """
    Return the NodeID of the best node for a group whose data is new.

    In order of priority: the node has the directories that the services mount, the least data, the most free space.

    :param assigned: the groups of this deployment that already have a node, each with its NodeID
    :raises SwarmError: "refused" if no node can run the services
    """
    deploying = {spec["Name"] for spec in group.specs}
    deploying |= {spec["Name"] for other, _ in assigned for spec in other.specs}
    unaffected = {key: service for key, service in view.services.items() if service.name not in deploying}
    loads = SwarmView(view.nodes, view.raw_nodes, unaffected).loads()
    for other, node_id in assigned:
        for service in _services(other, view):
            loads[node_id].add(service)
    services = _services(group, view)
    rejections = {}
    for node_id, node in view.nodes.items():
        reasons = (scheduler.rejection(service, node, view.raw_nodes[node_id], loads[node_id]) for service in services)
        rejections[node_id] = next(filter(None, reasons), "")
    suitable = [node_id for node_id, reason in rejections.items() if not reason]
    if not suitable:
        raise SwarmError("refused", f"no suitable node for {group}: {'; '.join(rejections.values())}")
    directories = {item.label for spec in group.specs for item in service_data.local_mounts(spec) if item.path}
    directories |= {item.label for item in external_volumes(group)}
    creatable = {item.label for item in group.data if item.kind == BIND}

    def rank(node_id: str) -> tuple[object, ...]:
        unresponsive = node_id not in survey.found
        missing = directories - set(survey.found.get(node_id, ()))
        labels = set(filter(service_data.is_node_label, view.nodes[node_id].labels))
        labels |= {item.label for other, other_node in assigned if other_node == node_id for item in other.data}
        # Rounded, so that a dry run chooses the same node as the deployment after it.
        free_gib = survey.free.get(node_id, 0) // 2**30
        hostname = view.nodes[node_id].hostname
        return unresponsive, len(missing - creatable), len(missing), len(labels), -free_gib, hostname

    return min(suitable, key=rank)


def label_values(group: ServiceGroup, node_id: str, view: SwarmView, survey: Survey) -> dict[str, str]:
    """Return the data labels for a group's node. A label stays MISSING until the node has the data."""
    current = view.nodes[node_id].labels
    found = survey.found.get(node_id, {})
    labels = {}
    for item in group.data:
        missing = current.get(item.label) == MISSING and item.label not in found and _pinned_services(item, view)
        labels[item.label] = MISSING if missing else HERE
    return labels


def query_item(data: Data, service: str = "") -> dict[str, str]:
    """Return the item that describes a service's data to `swarm.find_data` and `swarm.create_data`."""
    if data.path:
        return {"label": data.label, "path": data.path}
    item = {"label": data.label, "volume": data.source}
    if data.source == volume_name(service, data.target):  # a formerly anonymous volume
        item.update(service=service, target=data.target)
    return item


def last_nodes(service: Service, data: Data) -> set[str]:
    """Return the NodeIDs of a service's running tasks that use the data, or else of the last task that used it."""
    started = [
        task
        for task in service.tasks
        if (task["Status"].get("ContainerStatus") or {}).get("ContainerID")
        and task["Status"]["State"] != "ready"
        and _mounts(task, data, service.name)
    ]
    running = [task for task in started if task in service.running_tasks()]
    return {task["NodeID"] for task in running or sorted(started, key=lambda task: task["CreatedAt"])[-1:]}


def _mounts(task: dict[str, Any], data: Data, service: str) -> bool:
    """Return whether a task mounts the data, also as an anonymous volume that has been named since."""
    for mount in service_data.local_mounts({"TaskTemplate": task["Spec"]}):
        if mount.kind == ANONYMOUS:
            if data.kind == VOLUME and data.source == volume_name(service, mount.target):
                return True
        elif data.overlaps(mount):
            return True
    return False


def _candidate_nodes(data: Data, group: ServiceGroup, view: SwarmView, survey: Survey) -> set[str]:
    """Return the NodeIDs that have the data: by its label, or else by the survey and the task history."""
    services = [service for service in view.services.values() if not service_data.is_global(service.spec)]
    labelled = labelled_nodes(data.label, view)
    if not _pinned_services(data, view):
        # The label may be stale: the user has removed the stack, and then the volume.
        labelled = {node_id for node_id in labelled if not survey.lacks(node_id, data)}
    if not labelled:
        overlapping = {mount.label for service in services for mount in service.mounts if data.overlaps(mount)}
        labelled = {node_id for label in overlapping - {data.label} for node_id in labelled_nodes(label, view)}
    if labelled:
        return labelled
    reported = survey.nodes_with(data)
    used = {node_id for service in services for node_id in last_nodes(service, data) if node_id in view.nodes}
    likely = {node_id for node_id in used if node_id in reported or node_id not in survey.found}
    empty = sorted(node_id for node_id in used if not survey.lacks(node_id, data))
    if not likely and len(reported) == 1 and min(reported) not in survey.managers:
        _check_report(data, group, min(reported), view)
    return likely or reported or set(empty[:1])


def _check_report(data: Data, group: ServiceGroup, node_id: str, view: SwarmView) -> None:
    """Raise SwarmError if a worker's unconfirmed report of data would give it secrets or a deployed service."""
    has_secrets = any(spec["TaskTemplate"]["ContainerSpec"].get("Secrets") for spec in group.specs)
    in_use = any(data.overlaps(mount) for service in view.services.values() for mount in service.data)
    if view.nodes[node_id].role != MANAGER and (has_secrets or in_use):
        cause = (
            f"the worker {_hostnames([node_id], view)} reports that it has {data}, which no manager has placed there"
        )
        hint = (
            f"if you put the data there, run `docker node update --label-add {data.label}={HERE} {node_id}` on a "
            "manager, then apply again; otherwise delete that copy, or remove the node if it is compromised"
        )
        raise SwarmError("refused", cause, hint, f"service {', '.join(group.pins)}")


def _pinned_services(data: Data, view: SwarmView) -> list[str]:
    """Return the names of the deployed services that have the constraint for this data."""
    return [
        service.name for service in view.sorted_services() if data.label in service_data.pinned_labels(service.spec)
    ]


def _unmet_constraint(group: ServiceGroup, node_id: str, view: SwarmView) -> str:
    """Describe a user constraint of the group that the node does not meet; "" if it meets all."""
    for spec in group.specs:
        for constraint in constraints_of(spec):
            if not constraints.meets(constraint, view.raw_nodes[node_id]):
                return f"`{constraint}` of service {spec['Name']}"
    return ""


def _services(group: ServiceGroup, view: SwarmView) -> list[Service]:
    return [Service({"ID": spec["Name"], "Spec": spec}, [], view.nodes) for spec in group.specs]


def _overlap(first: Iterable[Data], second: Sequence[Data]) -> bool:
    return any(item.overlaps(other) for item in first for other in second)


def _hostnames(node_ids: Iterable[str], view: SwarmView) -> str:
    return " and ".join(sorted(view.nodes[node_id].hostname or node_id for node_id in node_ids))
