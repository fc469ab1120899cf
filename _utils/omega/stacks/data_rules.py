"""
The rule for a stack's local data: each service that has some names its node. Pure functions of service specs.

omega.stacks.data_guard then checks that the named node is the one that has the data.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any

from omega.apps.model import read_only_backups
from omega.apps.records import record_store
from omega.board.site import nodes as site_nodes
from omega.cluster.swarm.api import SwarmError
from omega.system import constraints, dockerd, remote_placement, service_data
from omega.system.service_data import ANONYMOUS, BIND, DISPOSABLE, LABEL, Data

Spec = dict[str, Any]  # a ServiceSpec of the Engine API


@dataclass(frozen=True)
class DataClaim:
    """
    A service's need for a volume or directory on the node that it names.

    :param is_external: the Compose file expects the volume to exist
    """

    service: str
    data: Data
    node: str
    is_external: bool = False


def claims(specs: Sequence[Spec], nodes: Collection[str], suggest: Callable[[Spec], str]) -> list[DataClaim]:
    """
    Return the claims of a stack's services. A global service has none: each of its tasks has its own data.

    :param specs: results of `with_named_volumes`
    :param nodes: the names of the site's nodes
    :param suggest: returns the node to propose for a service that names none
    :raises SwarmError: "refused" unless all services with the same data name the same node of the site
    """
    specs = [spec for spec in specs if not service_data.is_global(spec)]
    written = [data for spec in specs for data in service_data.of_service(spec)]
    result = []
    problems = []
    for spec in sorted(specs, key=lambda spec: spec["Name"]):
        # A read-only bind mount counts if another service writes to it.
        mounts = [mount for mount in service_data.local_mounts(spec) if any(map(mount.overlaps, written))]
        if not mounts:
            continue
        if node := _named_node(spec, nodes):
            external = service_data.owner_labels(spec).get(record_store.EXTERNAL, "").split(",")
            result += [DataClaim(spec["Name"], mount, node, mount.source in external) for mount in mounts]
        else:
            problems.append(
                f"service {spec['Name']} has local data ({', '.join(map(str, mounts))}) and must name one node of the "
                f"site: add `deploy: {{placement: {{constraints: [node.hostname == {suggest(spec)}]}}}}`"
            )
    if problems:
        hint = "or deploy the project with `--kind app`; for caches and shares see `rpiomega help compose labels`"
        raise SwarmError("refused", "; ".join(problems), hint)
    _check_shared_data(result)
    return result


def _named_node(spec: Spec, nodes: Collection[str]) -> str:
    """Return the node that a service's constraints name, or "". A role or a label could come to match another node."""
    hostnames = constraints.values(spec, "node.hostname", "==")
    return next((name for name in nodes if hostnames == {name.casefold()}), "")


def _check_shared_data(stack_claims: Sequence[DataClaim]) -> None:
    for first, second in itertools.combinations(stack_claims, 2):
        if first.node != second.node and first.data.overlaps(second.data):
            cause = f"{first.service} on {first.node} and {second.service} on {second.node} cannot share {first.data}"
            raise SwarmError("refused", cause, "name the same node, or give each service its own volume or path")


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
            mount["Source"] = f"{spec['Name']}_{service_data.slug(mount['Target'])}"
    return spec


def anonymous_warnings(spec: Spec) -> list[str]:
    """Return a warning for each volume that `with_named_volumes` has left anonymous, unless the service is a job."""
    if any("Job" in mode for mode in spec["Mode"]):
        return []
    warnings = []
    for data in service_data.of_service(spec):
        if data.kind == ANONYMOUS:
            hint = f"name the volume, or label the service `{LABEL}: {DISPOSABLE}:{data.target}`"
            warnings.append(f"service {spec['Name']} has several tasks, so each new task gets an empty {data}; {hint}")
    return warnings


def with_container_labels(spec: Spec) -> Spec:
    """Copy the service's ``rpiomega.*`` labels to its containers: a worker's backup cannot read service labels."""
    labels = {key: value for key, value in service_data.owner_labels(spec).items() if key.startswith("rpiomega.")}
    spec = copy.deepcopy(spec)
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Labels"] = {**(container.get("Labels") or {}), **labels}
    return spec


def with_read_only_backups(spec: Spec, deployed: Spec) -> Spec:
    """Return a spec whose new read-only paths are saved. `deployed`: the service's present spec, or {}."""
    answers = read_only_backups.of_labels(service_data.owner_labels(deployed))
    decided = read_only_backups.decide(_read_only_paths(spec), answers, _read_only_paths(deployed), lambda _: True)
    spec = copy.deepcopy(spec)
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Labels"] = {**(container.get("Labels") or {}), **read_only_backups.to_labels(decided)}
    return spec


def _read_only_paths(spec: Spec) -> list[str]:
    paths = [mount.source for mount in service_data.local_mounts(spec) if mount.kind == BIND and mount.read_only]
    return list(filter(service_data.may_hold_read_only_data, paths))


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
