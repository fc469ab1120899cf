"""The section ``apps``: the apps of this node, its volumes, and the memory of its containers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from omega.agent import api
from omega.agent.board import Board
from omega.apps.migrate import original_data
from omega.apps.run import crashes, docker_api, inspection, oom_kills
from omega.board import usage
from omega.health.facts import owners
from omega.health.facts.model import AppFacts, FactsRequest
from omega.health.facts.owners import Container
from omega.health.facts.swarm import Engine
from omega.system import dockerd, mounts, service_data


def read(board: Board, request: FactsRequest, engine: Engine) -> AppFacts:
    """Return the section; it is empty while Docker does not respond."""
    if not (engine.info and board.live):
        return AppFacts()
    containers = api.docker(board, "/containers/json")[0] or []
    volumes = _non_empty_volumes(board)
    return AppFacts(
        apps=inspection.states(),
        originals=original_data.states(),
        lacks_supervisor_image=docker_api.lacks_supervisor_image(),
        crashes=crashes.read(),
        oom_kills=oom_kills.read(),
        absent_disks=sorted({*mounts.expected()} - mounts.known().keys()),
        volumes=sorted(name for name in volumes if not service_data.is_anonymous(name)),
        anonymous=_anonymous_volumes(containers, volumes),
        memory=memory_by_deployment(board, containers),
    )


def memory_by_deployment(board: Board, containers: Sequence[Container]) -> dict[str, int]:
    """Return the bytes of each app and stack, as `rpiomega top` counts them."""
    memory: Counter[str] = Counter()
    for container in containers:
        owner = owners.of_container(container)
        if owner.kind in (owners.APP, owners.STACK):
            memory[owner.name] += usage.container_memory(board, container["Id"])
    return dict(memory)


def _non_empty_volumes(board: Board) -> set[str]:
    listed = (api.docker(board, "/volumes")[0] or {}).get("Volumes") or []
    # One with options is a network volume, or a folder that may be on one.
    return {one["Name"] for one in listed if not one.get("Options") and service_data.has_content(one["Mountpoint"])}


def _anonymous_volumes(containers: Sequence[Container], volumes: Collection[str]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for container in containers:
        labels = container.get("Labels") or {}
        for mount in container.get("Mounts") or []:
            name = mount.get("Name", "")
            target = mount["Destination"]
            exempt = service_data.exemption(labels, name, target)
            if name in volumes and service_data.is_anonymous(name) and dockerd.SERVICE_NAME in labels and not exempt:
                found.setdefault(labels[dockerd.SERVICE_NAME], []).append(target)
    return found
