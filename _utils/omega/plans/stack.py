"""Deploys a stack, and reports its changes, services and URLs."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

from omega.apps.records.record_store import StackRecord
from omega.plans import read_only, stack_volumes
from omega.plans.cluster import Cluster
from omega.plans.deploy import ReportBackup, RequestBackup
from omega.plans.endpoints import Endpoints
from omega.repository.backup_requests import BackupRequest
from omega.system.node_list import node_list
from omega.system.service_data import BIND, VOLUME


def deploy_stack(cluster: Cluster, name: str, record: StackRecord) -> None:
    """Have a manager deploy a stack or roll it back, and request its URLs. A dry run shows the changes."""
    started = time.monotonic()
    previous = cluster.read_record(name)
    if isinstance(previous, StackRecord):
        declared = stack_volumes.read_declared(cluster, [previous, record])
        previous = stack_volumes.preserve_running(cluster, name, previous, declared)
    else:
        declared = stack_volumes.read_declared(cluster, [record])
        previous = None
        if name in cluster.placement.swarm.stacks:
            record = stack_volumes.preserve_running(cluster, name, record, declared, is_deployed=False)
    record = stack_volumes.with_declared(name, record, declared, previous)
    record = read_only.stack_with_answers(cluster, record, previous)
    for warning in stack_volumes.warnings(name, record, declared):
        cluster.warn(warning)
    hint = "Unless the deployment was complete, the manager rolls it back: `rpiomega ps` shows the result."
    with cluster.user.on_interrupt("Nothing was changed." if cluster.dry_run else hint):
        result = cluster.deploy_services(name, record, wait=True)
    changes = result["changes"]
    cluster.say(*_change_lines(changes, details=cluster.dry_run))
    if cluster.dry_run:
        cluster.say(f"stack {name} would be deployed" if changes else f"stack {name} is up to date")
        return

    # Only the tasks can tell the volumes of an image that no manager could read.
    stack_volumes.preserve_running(cluster, name, record, declared)
    endpoints = Endpoints()
    states = {}
    for key, service in result["services"].items():
        if service["nodes"]:
            states[key] = f"on {node_list(service['nodes'])}"
            _add_endpoints(cluster, endpoints, key, service)
        else:
            states[key] = "no running task"
    endpoints.request(cluster, cluster.manager)
    outcome = f"was deployed in {time.monotonic() - started:.0f} s" if changes else "is up to date"
    cluster.say(f"stack {name} {outcome}", *endpoints.service_lines(states))
    _back_up_new_data(cluster, name, changes)
    endpoints.require_answers()
    endpoints.require_acceptance(endpoints.routes)


def _add_endpoints(cluster: Cluster, endpoints: Endpoints, name: str, service: dict[str, Any]) -> None:
    for url in service["routes"]:
        endpoints.routes[url] = name
    for port in service["ports"]:
        # The routing mesh answers on every node; a port in host mode only where a task runs.
        nodes = service["nodes"] if port.get("PublishMode") == "host" else [cluster.manager]
        for node in nodes:
            if node in cluster.site.addresses and node not in cluster.site.remote:
                address = cluster.site.addresses[node]
                endpoints.add_port(name, address, port["PublishedPort"], port["TargetPort"], port["Protocol"])


def _back_up_new_data(cluster: Cluster, name: str, changes: dict[str, dict[str, Any]]) -> None:
    """Request the first backup of the data that a deployment has placed on nodes, and describe that of host paths."""
    for node in cluster.site.addresses:
        placed = [key for key, change in changes.items() if change.get("new") == node]
        paths = _without_prefix(placed, f"{BIND} mount ")
        if volumes := paths + _without_prefix(placed, f"{VOLUME} "):
            RequestBackup(node, BackupRequest(name, volumes, new=volumes)).run(cluster)
        if paths:
            ReportBackup(node, paths, volumes=paths).run(cluster)


def _without_prefix(keys: list[str], prefix: str) -> list[str]:
    return [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]


def _change_lines(changes: dict[str, dict[str, Any]], details: bool) -> Iterator[str]:
    """Yield a line for each changed object of a stack; with `details` also one for each changed field."""
    for name, change in sorted(changes.items()):
        if "new" not in change:
            yield f"~ {name}"
            if details:
                for key, values in change.items():
                    yield f"    {key}: {json.dumps(values['old'])} -> {json.dumps(values['new'])}"
        elif change["new"] is None:
            yield f"- {name}"
        elif change["new"] == "present":
            yield f"+ {name}"
        else:
            yield f"+ {name} ({str(change['new']).partition('@sha256:')[0]})"
