"""The view of a swarm service that mode `stop` needs, built from Engine API responses. Performs no I/O."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from omega.core import dockerd
from omega.core.constraints import meets
from omega.docker import marks

LABEL = "rpiomega.backup"
# Label of a stopped service. It is written in the same update that scales the service to 0, so the previous replica
# count cannot be lost. If `docker service rollback` brings the label back, the managers start the service again.
MARK = marks.BACKUP


@dataclass(frozen=True)
class Mark:
    """Records which request stopped a service, and the replica count to return to."""

    node: str
    fence: int  # fencing token of the request
    replicas: int
    until: float  # deadline, Unix time

    def text(self) -> str:
        """Return the label value."""
        return json.dumps(asdict(self), sort_keys=True)


@dataclass(frozen=True)
class Service:
    """A swarm service."""

    id: str
    name: str
    version: int = 0
    kind: str = "replicated"  # replicated, global or job
    replicas: int = 1
    stop_enabled: bool = True  # a label or the site file sets the mode `stop`
    volumes: tuple[str, ...] = ()
    mark: Mark | None = None
    updating: bool = False
    alive: tuple[str, ...] = ()  # hostnames of the nodes where a task is still running
    eligible: tuple[str, ...] = ()  # hostnames of the nodes that meet the placement constraints


def mark_of(spec: Mapping[str, Any]) -> Mark | None:
    """Return the mark in a service spec, or None. An unreadable mark is treated as one replica."""
    text = (spec.get("Labels") or {}).get(MARK)
    if text is None:
        return None
    try:
        value = json.loads(text)
        return Mark(str(value["node"]), int(value["fence"]), max(int(value["replicas"]), 0), float(value["until"]))
    except (ValueError, LookupError, TypeError, OverflowError):
        return Mark("", 0, 1, 0.0)


def stopped(spec: dict[str, Any], mark: Mark) -> dict[str, Any]:
    """Return a spec with 0 replicas and the mark."""
    labels = {**(spec.get("Labels") or {}), MARK: mark.text()}
    return {**spec, "Labels": labels, "Mode": {"Replicated": {"Replicas": 0}}}


def restored(spec: dict[str, Any]) -> dict[str, Any]:
    """Return the spec without the mark and with its previous replica count. A non-zero count set by the user stays."""
    mark = mark_of(spec)
    labels = {key: value for key, value in (spec.get("Labels") or {}).items() if key != MARK}
    mode = spec.get("Mode") or {}
    if mark and "Replicated" in mode and dockerd.replicas(spec) == 0:
        mode = {"Replicated": {"Replicas": mark.replicas}}
    return {**spec, "Labels": labels, "Mode": mode}


def from_api(
    item: Mapping[str, Any],
    modes: Mapping[str, str],
    tasks: Iterable[Mapping[str, Any]] = (),
    nodes: Iterable[Mapping[str, Any]] = (),
) -> Service:
    """Build a Service from Engine API responses.

    :param item: one entry of GET /services
    :param modes: the site's ``backup.volumes``
    :param tasks: the service's entries of GET /tasks
    :param nodes: response of GET /nodes
    """
    spec = item["Spec"]
    template = spec.get("TaskTemplate") or {}
    container = template.get("ContainerSpec") or {}
    mounts = [mount for mount in container.get("Mounts") or [] if mount.get("Source") and _is_data(mount)]
    volumes = tuple(posixpath.normpath(mount["Source"]) for mount in mounts)
    labels = [spec.get("Labels") or {}, container.get("Labels") or {}]
    labels += [(mount.get("VolumeOptions") or {}).get("Labels") or {} for mount in mounts]
    mode = spec.get("Mode") or {}
    by_id = {node["ID"]: node for node in nodes}
    # A node that is down cannot report that its task exited, but it cannot write to another node's disk either.
    running = {
        task.get("NodeID") or ""
        for task in tasks
        if not dockerd.task_is_over(task) and not _is_down(by_id.get(task.get("NodeID") or "", {}))
    }
    constraints = (template.get("Placement") or {}).get("Constraints") or []
    eligible = _hostnames(
        (node_id for node_id, node in by_id.items() if all(meets(value, node) for value in constraints)), by_id
    )
    return Service(
        id=item["ID"],
        name=spec["Name"],
        version=item["Version"]["Index"],
        kind="replicated" if "Replicated" in mode else "global" if "Global" in mode else "job",
        replicas=dockerd.replicas(spec),
        stop_enabled=any(value.get(LABEL) == "stop" for value in labels)
        or any(modes.get(name) == "stop" for name in volumes),
        volumes=volumes,
        mark=mark_of(spec),
        updating=(item.get("UpdateStatus") or {}).get("State") in ("updating", "rollback_started"),
        alive=_hostnames(running, by_id),
        eligible=eligible,
    )


def _is_data(mount: Mapping[str, Any]) -> bool:
    return mount.get("Type") == "volume" or (mount.get("Type") == "bind" and not mount.get("ReadOnly"))


def _hostnames(node_ids: Iterable[str], nodes: Mapping[str, Mapping[str, Any]]) -> tuple[str, ...]:
    names = {_hostname(nodes[node_id]) if node_id in nodes else node_id or "no node yet" for node_id in node_ids}
    return tuple(sorted(names))


def _hostname(node: Mapping[str, Any]) -> str:
    return str((node.get("Description") or {}).get("Hostname") or node["ID"])


def _is_down(node: Mapping[str, Any]) -> bool:
    return (node.get("Status") or {}).get("State") == "down"
