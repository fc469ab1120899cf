"""Gives a stack's services a volume for each VOLUME of their images. Swarm would give each task a new, empty one."""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from omega.apps.data import task_volumes
from omega.apps.images import images
from omega.apps.model.naming import digest
from omega.apps.records.record_store import StackRecord
from omega.plans.cluster import Cluster
from omega.system import compose_file, service_data
from omega.system.node_list import node_list

Service = dict[str, Any]  # of a Compose file
Declared = Mapping[str, list[str]]  # {image: its volumes' container paths}, without the images that cannot be read
# The label of these volumes, whose value is the service.
LABEL = "rpiomega.declared-by"
_NODE = re.compile(r"\s*node\.hostname\s*==.*")


def read_declared(cluster: Cluster, records: Iterable[StackRecord]) -> Declared:
    """Return the volumes of the records' images, as far as a manager has the images or can read them."""
    names = sorted({service["image"] for record in records for service in record.services.values()})
    return {image: facts.volumes for image, facts in cluster.query(cluster.manager, images.inspect, names, {}).items()}


def with_declared(name: str, record: StackRecord, declared: Declared, previous: StackRecord | None) -> StackRecord:
    """
    Return a record with a volume for each path that an image declares, and that its service does not mount.

    :param previous: the deployed record. A service keeps its node, and with an unknown image also its volumes
    """
    compose = copy.deepcopy(record.compose)
    for key, service in compose["services"].items():
        if not _has_one_task_per_node(service):
            continue
        earlier = _added_targets(previous, key) if previous else []
        targets = _unmounted(service, declared.get(service["image"], earlier))
        _add_volumes(name, compose, key, targets)
        if previous and set(earlier) & {*targets, *_added_targets(record, key)}:
            _pin(service, _node_constraints(previous.services[key]))
    return replace(record, compose=compose)


def warnings(name: str, record: StackRecord, declared: Declared) -> list[str]:
    """Return a warning for each volume of a service with several replicas, which would corrupt a shared volume."""
    lines = []
    for key, service in record.services.items():
        if _deploy(service).get("replicas", 1) > 1:
            for target in _unmounted(service, declared.get(service["image"], [])):
                hint = f"mount a volume there, or label the service `{service_data.LABEL}: {service_data.DISPOSABLE}`"
                lines.append(f"warning: service {name}_{key} has several tasks, so each gets an empty {target}; {hint}")
    return lines


def preserve_running(
    cluster: Cluster, name: str, record: StackRecord, declared: Declared, is_deployed: bool = True
) -> StackRecord:
    """
    Keep the data that the tasks of a deployed record have in anonymous volumes, and return the record with it.

    That record is deployed at once, so that a version that fails later returns to one that has the data.

    :param is_deployed: False if the tasks are of a stack without a record, which this one is about to replace
    """
    compose = copy.deepcopy(record.compose)
    moves = []
    for key, service in compose["services"].items():
        is_complete = service["image"] in declared and not _unmounted(service, declared[service["image"]])
        if is_complete or not _has_one_task_per_node(service):
            continue
        node_ids = cluster.query(cluster.manager, task_volumes.find_nodes, f"{name}_{key}")
        nodes = [cluster.placement.node_name(node_id) for node_id in node_ids]
        found = cluster.query_all(nodes, task_volumes.find_targets, f"{name}_{key}")
        targets = _unmounted(service, [target for answer in found.values() for target in answer])
        if not targets:
            continue
        volumes = _add_volumes(name, compose, key, targets)
        _pin(service, [f"node.hostname == {nodes[0]}"])
        moves += [(node, f"{name}_{key}", volumes) for node in nodes]
        for target, volume in volumes.items():
            cluster.say(f"note: {name}_{key} keeps its {target} in the new volume {volume} on {node_list(nodes)}")

    preserved = replace(record, compose=compose)
    if moves and not cluster.dry_run:
        for node, service_name, volumes in moves:
            cluster.call(node, task_volumes.preserve, name, service_name, volumes)
        if is_deployed:
            # Without waiting: another service may be unhealthy, and a rollback would leave the volumes again.
            cluster.deploy_services(name, preserved, wait=False)
    return preserved


def owner_labels(service: Service) -> dict[str, str]:
    """Like `service_data.owner_labels`, for a service of a Compose file."""
    return {**_deploy(service).get("labels", {}), **service.get("labels", {})}


def _deploy(service: Service) -> dict[str, Any]:
    return service.get("deploy") or {}


def _has_one_task_per_node(service: Service) -> bool:
    deploy = _deploy(service)
    return deploy.get("mode", "replicated") in ("replicated", "global") and deploy.get("replicas", 1) <= 1


def _unmounted(service: Service, paths: Iterable[str]) -> list[str]:
    mounted = [compose_file.unescaped(mount["target"]) for mount in service.get("volumes", [])]
    return task_volumes.unmounted(paths, mounted, owner_labels(service))


def _add_volumes(name: str, compose: dict[str, Any], key: str, targets: Collection[str]) -> dict[str, str]:
    """Mount a new volume at each container path of a service, and return {path: the volume's name}."""
    added = {}
    for target in targets:
        volumes = compose.setdefault("volumes", {})
        source = f"{key}_{service_data.slug(target)}"
        names = {volume.get("name") for volume in volumes.values()}
        # An image chooses the path, and must not get another volume.
        while source in volumes or f"{name}_{source}" in names:
            source += f"-{digest([key, target])}"
        added[target] = f"{name}_{source}"
        volumes[source] = {"name": added[target], "labels": {LABEL: key}}
        mount = {"type": "volume", "source": source, "target": compose_file.escaped(target)}
        compose["services"][key].setdefault("volumes", []).append(mount)
    return added


def _added_targets(record: StackRecord, key: str) -> list[str]:
    """Return the container paths of the volumes that `_add_volumes` has given a service."""
    volumes = record.compose.get("volumes", {})
    sources = {source for source, volume in volumes.items() if volume.get("labels", {}).get(LABEL) == key}
    mounts = record.services.get(key, {}).get("volumes", [])
    return [compose_file.unescaped(mount["target"]) for mount in mounts if mount.get("source") in sources]


def _node_constraints(service: Service) -> list[str]:
    return [rule for rule in _deploy(service).get("placement", {}).get("constraints", []) if _NODE.fullmatch(rule)]


def _pin(service: Service, constraints: list[str]) -> None:
    """Add constraints on the hostname to a service, unless it has one, or is global."""
    if constraints and not _node_constraints(service) and _deploy(service).get("mode") != "global":
        placement = service.setdefault("deploy", {}).setdefault("placement", {})
        placement.setdefault("constraints", []).extend(constraints)
