"""
Stops the containers of a Compose project for its import, and starts them again. All functions raise Failure.

No container, volume or file is removed. A stopped container loses its restart policy, so that it stays down after a
boot, and gets `files.BACKUP_SUFFIX`, so that the app can have its name. A record, written first, has what undoes both.
"""

from __future__ import annotations

import glob
import graphlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from typing import Annotated, Any, Optional
from urllib.parse import quote

from omega.apps.migrate import standalone, tree
from omega.apps.migrate.answers import PortAnswer
from omega.apps.model.naming import APP_LABEL, PROJECT_LABEL, SERVICE_LABEL
from omega.apps.run.docker_api import engine
from omega.system import files, formats, layout, schema
from omega.system.errors import Failure
from omega.system.schema import Matches, Name

# The phases of an import.
STOPPED = "stopped"  # the original's data counts
HANDED_OVER = "handed-over"  # the node has all data, and may have started the app: its data counts
FINISHED = "finished"
NO_RESTART = {"Name": "no"}
ACTIVE = ("running", "paused", "restarting")


@dataclass(frozen=True)
class Handover:
    """
    The record of a project's import.

    :param node: the one that gets the app
    :param answers: those of the original, before it was stopped
    :param running: the IDs of the containers that were running then
    :param policies: {container ID: its RestartPolicy}
    :param copied: {path: the `tree.flush` time after which a change may be missing in its copy}; None if unknown
    :param stopped_at: the same kind of time, when all containers had stopped
    """

    phase: Annotated[str, Matches(f"{STOPPED}|{HANDED_OVER}|{FINISHED}")]
    node: Name
    answers: list[PortAnswer] = field(default_factory=list)
    running: list[str] = field(default_factory=list)
    policies: dict[str, Any] = field(default_factory=dict)
    copied: Optional[dict[str, int]] = None
    stopped_at: int = 0


def read(project: str) -> Optional[Handover]:
    """Return the record of a project's import; None if none has begun, or it was undone."""
    path = _file_of(project)
    text = files.read(path)
    return schema.decode(Handover, formats.IMPORT_JOURNAL.loads(text, path), path) if text is not None else None


def list_projects() -> list[str]:
    """Return the projects that have a record."""
    return [os.path.basename(path).removesuffix(".json") for path in sorted(glob.glob(_file_of("*")))]


def read_all() -> dict[Name, Handover]:
    """Return the records by their projects."""
    return {project: record for project in list_projects() if (record := read(project))}


def containers_of(project: str) -> list[dict[str, Any]]:
    """Return the details of the containers that plain Compose or `docker run` has created for a project."""
    plain = [item["Id"] for item in standalone.list_project(project) if APP_LABEL not in item["Labels"]]
    return list(filter(None, (engine("GET", f"/containers/{container}/json") for container in plain)))


def is_active(container: dict[str, Any]) -> bool:
    """Return whether a container has a process, or is about to get one."""
    return container["State"]["Status"] in ACTIVE


def stop(answers: dict[str, list[PortAnswer]], node: str, copied: dict[str, dict[str, float]]) -> None:
    """
    Stop the projects of {project: what it answers} together, for their import to a node. It can be repeated.

    :param copied: {project: {path that the node gets: the seconds since its last copy began, or 0 if that follows}}
    """
    called = tree.flush([])
    containers = []
    records = {}
    for project, before in answers.items():
        own = containers_of(project)
        records[project] = _new_record(own, read(project), node, before)
        _write(project, records[project])
        containers += own
    for container in containers:
        engine("POST", f"/containers/{container['Id']}/update", {"RestartPolicy": NO_RESTART})
    with ThreadPoolExecutor(8) as workers:
        for wave in reversed(list(_start_order(containers))):
            list(workers.map(lambda container: engine("POST", f"/containers/{container['Id']}/stop"), wave))
    for container in containers:
        _rename(container, name_of(container) + files.BACKUP_SUFFIX)
    for project, ages in copied.items():
        stopped = tree.flush(ages)
        times = {path: called - int(age * 10**9) if age else stopped for path, age in ages.items()}
        _write(project, replace(records[project], copied=times, stopped_at=stopped))
    os.sync()


def _new_record(
    containers: list[dict[str, Any]], earlier: Handover | None, node: str, answers: list[PortAnswer]
) -> Handover:
    """After an interrupted import, only its record knows what the project was like."""
    earlier = earlier or Handover(STOPPED, node)
    running = {container["Id"] for container in containers if is_active(container)}
    policies = dict(earlier.policies)
    for container in containers:
        policy = container["HostConfig"]["RestartPolicy"]
        if policy["Name"] not in ("", "no"):
            policies[container["Id"]] = policy
    return Handover(STOPPED, node, answers or earlier.answers, sorted(running.union(earlier.running)), policies)


def set_phase(projects: list[str], phase: str) -> None:
    """Record how far an import has come. Raise Failure if somebody has started one of its projects meanwhile."""
    records = {}
    for project in projects:
        record = read(project)
        if not record or any(map(is_active, containers_of(project))):
            cause = f"something has started the original of {project} again"
            raise Failure(cause, "disable that timer, service or updater, and run the same command again")
        records[project] = record
    for project, record in records.items():
        _write(project, replace(record, phase=phase))


def resume(projects: list[str]) -> None:
    """Undo `stop`, also one that has not finished. The caller knows that no node runs these apps."""
    records = {project: record for project in projects if (record := read(project))}
    to_start = []
    for project, record in records.items():
        _write(project, replace(record, phase=STOPPED))
        for container in containers_of(project):
            _rename(container, name_of(container))
            if policy := record.policies.get(container["Id"]):
                engine("POST", f"/containers/{container['Id']}/update", {"RestartPolicy": policy})
            if container["Id"] in record.running:
                to_start.append(container)
    for wave in _start_order(to_start):
        for container in wave:
            engine("POST", f"/containers/{container['Id']}/start")
    os.sync()
    for project in records:
        files.remove(_file_of(project))


def name_of(container: dict[str, Any]) -> str:
    """Return the name that the owner knows a container by."""
    return str(container["Name"]).removeprefix("/").removesuffix(files.BACKUP_SUFFIX)


def _rename(container: dict[str, Any], name: str) -> None:
    if container["Name"] != f"/{name}":
        engine("POST", f"/containers/{container['Id']}/rename?name={quote(name)}")


def _start_order(containers: list[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Yield lists of containers, each after those that they depend on."""
    by_id = {container["Id"]: container for container in containers}
    sorter: graphlib.TopologicalSorter[str] = graphlib.TopologicalSorter()
    for container in containers:
        sorter.add(container["Id"], *(other["Id"] for other in containers if _depends_on(container, other)))
    sorter.prepare()
    while wave := sorter.get_ready():
        yield [by_id[container_id] for container_id in wave]
        sorter.done(*wave)


def dependencies(container: dict[str, Any]) -> dict[str, str]:
    """Return {service: condition}. Compose lists them in a label, as SERVICE:CONDITION:RESTART with commas between."""
    label = (container["Config"]["Labels"] or {}).get("com.docker.compose.depends_on", "")
    entries = [entry.split(":") for entry in label.split(",") if entry]
    return {entry[0]: entry[1] if len(entry) > 1 else "service_started" for entry in entries}


def _depends_on(container: dict[str, Any], other: dict[str, Any]) -> bool:
    labels = container["Config"]["Labels"] or {}
    theirs = other["Config"]["Labels"] or {}
    if theirs.get(PROJECT_LABEL) == labels.get(PROJECT_LABEL) and theirs.get(SERVICE_LABEL) in dependencies(container):
        return True
    return bool(container["HostConfig"]["NetworkMode"] == f"container:{other['Id']}")


def _write(project: str, record: Handover) -> None:
    os.makedirs(layout.ORIGINALS, 0o700, exist_ok=True)
    files.write(_file_of(project), formats.IMPORT_JOURNAL.dumps(asdict(record)), 0o600)


def _file_of(project: str) -> str:
    return f"{layout.ORIGINALS}/{os.path.basename(project)}.json"
