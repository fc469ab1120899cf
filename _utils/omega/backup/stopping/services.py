"""Services of the swarm as the stopping of services needs them: read from the engine's answers. Pure."""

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
# Label of a stopped service, written in the same update that scales it to 0: so its former number of replicas is known,
# whatever else is lost. If `docker service rollback` brings the label back, the managers start the service, too.
MARK = marks.BACKUP
# swarmkit, api/types.proto: a task in one of these states does not run any more.
ENDED = ("complete", "shutdown", "failed", "rejected", "orphaned")


@dataclass(frozen=True)
class Mark:
    """Why a service is at 0 replicas: for whose request, and what it had."""

    node: str
    fence: int  # of the request
    replicas: int
    until: float  # seconds since 1970

    def text(self) -> str:
        """Return it as the label's value."""
        return json.dumps(asdict(self), sort_keys=True)


@dataclass(frozen=True)
class Service:
    """One service."""

    id: str
    name: str
    version: int = 0
    kind: str = "replicated"  # or global, or a job
    replicas: int = 1
    asks: bool = True  # for the mode `stop`
    volumes: tuple[str, ...] = ()
    mark: Mark | None = None
    updating: bool = False
    alive: tuple[str, ...] = ()  # hostnames of the nodes on which a task of it has not ended
    elsewhere: tuple[str, ...] = ()  # hostnames of other nodes that a new task may be started on


def mark_of(spec: Mapping[str, Any]) -> Mark | None:
    """Return the mark in a service's spec, None if there is none. One that cannot be read means one replica."""
    text = (spec.get("Labels") or {}).get(MARK)
    if text is None:
        return None
    try:
        found = json.loads(text)
        return Mark(str(found["node"]), int(found["fence"]), max(int(found["replicas"]), 0), float(found["until"]))
    except (ValueError, LookupError, TypeError, OverflowError):
        return Mark("", 0, 1, 0.0)


def stopped(spec: dict[str, Any], mark: Mark) -> dict[str, Any]:
    """Return a spec with 0 replicas and the mark."""
    labels = {**(spec.get("Labels") or {}), MARK: mark.text()}
    return {**spec, "Labels": labels, "Mode": {"Replicated": {"Replicas": 0}}}


def restored(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a marked spec as it was before: a count other than 0 is its owner's and stays."""
    mark = mark_of(spec)
    labels = {key: value for key, value in (spec.get("Labels") or {}).items() if key != MARK}
    mode = spec.get("Mode") or {}
    if mark and "Replicated" in mode and dockerd.replicas(spec) == 0:
        mode = {"Replicated": {"Replicas": mark.replicas}}
    return {**spec, "Labels": labels, "Mode": mode}


def of(
    item: Mapping[str, Any],
    modes: Mapping[str, str],
    tasks: Iterable[Mapping[str, Any]] = (),
    nodes: Iterable[Mapping[str, Any]] = (),
) -> Service:
    """Return the Service of the engine's answers.

    :param item: of GET /services
    :param modes: the site's ``backup.volumes``
    :param tasks: its tasks, of GET /tasks
    :param nodes: of GET /nodes
    """
    spec = item["Spec"]
    template = spec.get("TaskTemplate") or {}
    container = template.get("ContainerSpec") or {}
    mounts = [mount for mount in container.get("Mounts") or [] if mount.get("Source") and _is_data(mount)]
    volumes = tuple(posixpath.normpath(mount["Source"]) for mount in mounts)
    labels = [spec.get("Labels") or {}, container.get("Labels") or {}]
    labels += [(mount.get("VolumeOptions") or {}).get("Labels") or {} for mount in mounts]
    mode = spec.get("Mode") or {}
    known = {node["ID"]: node for node in nodes}
    # The manager cannot hear of the end of a task on a node that is down. Such a node cannot write to another's disk.
    running = {
        task.get("NodeID") or ""
        for task in tasks
        if (task.get("Status") or {}).get("State") not in ENDED and not _down(known.get(task.get("NodeID") or "", {}))
    }
    wanted = (template.get("Placement") or {}).get("Constraints") or []
    able = _names((identity for identity, node in known.items() if all(meets(one, node) for one in wanted)), known)
    alive = _names(running, known)
    return Service(
        id=item["ID"],
        name=spec["Name"],
        version=item["Version"]["Index"],
        kind="replicated" if "Replicated" in mode else "global" if "Global" in mode else "job",
        replicas=dockerd.replicas(spec),
        asks=any(one.get(LABEL) == "stop" for one in labels) or any(modes.get(name) == "stop" for name in volumes),
        volumes=volumes,
        mark=mark_of(spec),
        updating=(item.get("UpdateStatus") or {}).get("State") in ("updating", "rollback_started"),
        alive=alive,
        elsewhere=tuple(name for name in able if name not in alive) if len(able) > 1 else (),
    )


def _is_data(mount: Mapping[str, Any]) -> bool:
    return mount.get("Type") == "volume" or (mount.get("Type") == "bind" and not mount.get("ReadOnly"))


def _names(identities: Iterable[str], nodes: Mapping[str, Mapping[str, Any]]) -> tuple[str, ...]:
    return tuple(sorted({_hostname(nodes[one]) if one in nodes else one or "no node yet" for one in identities}))


def _hostname(node: Mapping[str, Any]) -> str:
    return str((node.get("Description") or {}).get("Hostname") or node["ID"])


def _down(node: Mapping[str, Any]) -> bool:
    return (node.get("Status") or {}).get("State") == "down"
