"""Decides which differences between a project and its app the table prints, and which refuse the import."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from omega.apps.migrate.survey import UNHEALTHY, Original
from omega.system import routes
from omega.system.service_data import is_system_path
from rpiomega.apps.project.compose import CLOCK_FILES, Project
from rpiomega.apps.proxy.container import configs_of
from rpiomega.migrate import comparison
from rpiomega.migrate.candidate import Candidate
from rpiomega.migrate.comparison import Difference
from rpiomega.migrate.note import Note

RECREATE = "run `docker compose up -d --force-recreate` for it, and check that it works"
MAX_KEYS = 8  # in one message
_DELETION = "`rpiomega help import delete-the-originals`"
_UNSAVED = f"NOT COPIED: files outside the mounts, which stay in the old containers ({_DELETION})"
# Docker drops a limit that the kernel does not support, as that of Raspberry Pi OS does for the memory.
_LIMIT = re.compile(r"HostConfig\.(Blkio|Cpu|Memory|NanoCpus|OomKillDisable|PidsLimit).*")


def add(candidate: Candidate, project: Project) -> None:
    """Add to a candidate's `problems` and `notes`. `project`: as read with its `running_values`."""
    original = candidate.original
    candidate.problems += _state_problems(original, project)
    candidate.notes += _notes(original, project)
    if candidate.is_resumed:  # its app has started, and has the newest data
        return
    refused = []
    for difference in comparison.compare(original, project.model):
        if note := note_for(difference):
            topic = "settings that depend on the machine may change"
            candidate.notes.append(Note(f"service {difference.service}: {note}", topic, [difference.key]))
        elif difference.key == comparison.COUNT:
            cause = f"service {difference.service} has more containers than its files: {', '.join(difference.running)}"
            candidate.problems.append(f"{cause}; remove those that you do not need with `docker rm`")
        else:
            refused.append(difference)
    for service, keys in _keys_by_service(refused).items():
        candidate.problems.append(f"service {service}: its container has settings that cannot be carried over: {keys}")
    if refused and original.is_standalone:
        candidate.problems.append("create it again without them, or with a Compose file that has them")
    elif refused:
        candidate.problems.append(f"write them in its Compose file, or do without them; then {RECREATE}")


def note_for(difference: Difference) -> str:
    """Return the table's line for a difference that comes from the machine, and that no file could remove; or ""."""
    key = difference.key
    if _LIMIT.fullmatch(key) and difference.planned and difference.running in ([], ["-1"]):
        return f"its limit {key} has no effect now, and will have one"
    if comparison.OF_DAEMON_JSON.fullmatch(key) and not difference.planned:
        return f"{key} is not in its files, so it gets the node's default"
    is_clock = any(f"Source={path}" in difference.running for path in CLOCK_FILES)
    if is_clock and sorted([*difference.running, "ReadOnly=true"]) == difference.planned:
        return f"{key.removeprefix('Mounts.')} becomes read-only"
    return ""


def _keys_by_service(differences: Sequence[Difference]) -> dict[str, str]:
    keys: dict[str, list[str]] = {}
    for difference in differences:
        keys.setdefault(difference.service, []).append(difference.key)
    texts = {}
    for service, found in keys.items():
        found = list(dict.fromkeys(found))
        more = f" and {len(found) - MAX_KEYS} more" if len(found) > MAX_KEYS else ""
        texts[service] = ", ".join(found[:MAX_KEYS]) + more
    return texts


def _state_problems(original: Original, project: Project) -> Iterator[str]:
    """Yield why the containers cannot show what a working app answers."""
    for container in original.containers:
        subject = f"service {container.service}"
        if container.has_default_address:  # Docker forgets it at the stop, so a repeated import would open the port
            cause = f"{subject} has the address of its HostConfig.PortBindings from daemon.json or from its network"
            yield f"{cause}; name that address for each port, and create the container again"
        if original.is_standalone and container.linked_from:
            others = ", ".join(container.linked_from)
            yield f"{others} reaches it with --link on Docker's default bridge; put both on a network of their own"
        if container.service not in project.services:
            if container.is_active:
                yield f"{subject} runs, but is not in the project's files; remove its container, or add it"
        elif container.state in ("restarting", UNHEALTHY):
            yield f"{subject} is {container.state}; repair it, or remove it from the project"


def _notes(original: Original, project: Project) -> Iterator[str]:
    """Yield what the app will do otherwise than its original, wherever it runs."""
    active = {container.service for container in original.containers if container.is_active}
    if original.is_active and (idle := sorted(project.started_services - active)):
        topic = "these services do not run now, and will be started"
        yield Note(f"{topic}: {', '.join(idle)}", topic, idle)
    if not original.is_active and not original.handover:
        yield "it does not run now, so its answers cannot be compared"
    on_bridge = {container.service for container in original.containers if "bridge" in container.networks}
    for name, service in project.services.items():
        if service.get("network_mode") == "bridge" or name in on_bridge:
            change = "Docker's default bridge for the app's own network"
            yield Note(f"service {name} leaves {change}", f"services leave {change}", [name])
        for target, definition in configs_of(project, name):
            if "file" not in definition:  # Docker does not report its content
                text = f"NOT COMPARED: {target} of service {name}, which is written again from the files and .env"
                yield Note(text, "NOT COMPARED: configs and secrets that are written again", [target])
    if any(network["name"] == routes.NETWORK for network in project.model["networks"].values()):
        yield f"it leaves the network {routes.NETWORK}, since the ingress has that name"
    for container in original.containers:
        if container.unsaved:
            examples = ", ".join(container.unsaved)
            text = f"NOT COPIED: what service {container.service} has written outside its mounts, such as {examples}"
            yield Note(text, _UNSAVED, container.unsaved)
            yield Note(f"  that stays in its old container: see {_DELETION}", _UNSAVED)


def of_another_machine(original: Original, node: str) -> Iterator[str]:
    """Yield a note on the mounts that belong to a machine's system, and are never copied."""
    binds = {mount.path for mount in original.mounts if mount.path and not mount.volume}
    if paths := sorted(path for path in binds if is_system_path(path) and path not in CLOCK_FILES):
        yield Note(f"it gets {node}'s own {', '.join(paths)}", "they get these system paths of their node", paths)
