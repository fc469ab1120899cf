"""Puts the values with which a project's containers run into its override file, where its own files have others."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from omega.apps.migrate.survey import Original, OriginalContainer
from rpiomega.apps.project.compose import Project
from rpiomega.errors import BadInput
from rpiomega.migrate import comparison, data, findings, reconstruction
from rpiomega.migrate.candidate import Candidate
from rpiomega.migrate.comparison import Difference
from rpiomega.migrate.compose_text import RESET, replacing
from rpiomega.migrate.fetch import ProjectFiles
from rpiomega.migrate.note import Note
from rpiomega.migrate.reconstruction import Definitions, Section

_TOPIC = "they keep values that their files do not have"
# {Docker's keys: those of a service that decide them together}, besides `reconstruction.PLAIN_KEYS`.
_KEYS = {
    r"Config\.Entrypoint": ("entrypoint", "command"),
    r"Config\.Env\..*": ("environment",),
    r"Config\.ExposedPorts\..*": ("expose",),
    r"Config\.Healthcheck\..*": ("healthcheck",),
    r"Config\.MacAddress": ("mac_address", "network_mode", "networks"),
    r"Config\.StopTimeout": ("stop_grace_period",),
    r"HostConfig\.Devices": ("devices",),
    r"HostConfig\.ExtraHosts": ("extra_hosts",),
    r"HostConfig\.Links": ("links", "external_links"),
    r"HostConfig\.LogConfig\..*": ("logging",),
    r"HostConfig\.NanoCpus": ("cpus",),
    r"HostConfig\.NetworkMode|Networks\..*": ("network_mode", "networks"),
    r"HostConfig\.PortBindings\..*": ("ports",),
    r"HostConfig\.RestartPolicy\..*": ("restart",),
    r"HostConfig\.Tmpfs\..*": ("tmpfs",),
    r"HostConfig\.Ulimits\..*": ("ulimits",),
    r"HostConfig\.VolumesFrom": ("volumes_from",),
    r"Mounts\..*": ("volumes",),
    r"Name": ("container_name",),
}
# {key of a service: the place below deploy.resources that says the same}
_RESOURCES = {
    "cpus": ("limits", "cpus"),
    "mem_limit": ("limits", "memory"),
    "mem_reservation": ("reservations", "memory"),
    "pids_limit": ("limits", "pids"),
}


def carry_over(candidate: Candidate, files: ProjectFiles, project: Project) -> Project:
    """
    Set a candidate's `override`, add its `notes`, and return the project as read from the mirror with that override.

    Nothing here is trusted to be complete: `findings` compares the result with the containers again.
    """
    differences = [
        item for item in comparison.compare(candidate.original, project.model) if not findings.note_for(item)
    ]
    definitions = Definitions(candidate.original, project.model)
    override: Section = {}
    notes = []
    for name, container in {item.service: item for item in candidate.original.containers}.items():
        own = [item for item in differences if item.service == name]
        changes, subjects = _of_service(container, own, project, definitions)
        if changes:
            override.setdefault("services", {})[name] = changes
            text = f"service {name} runs with other values than the files have, and keeps them: {subjects}"
            notes.append(Note(text, _TOPIC, changes))
    for section, key, definition in _of_definitions(candidate.original, differences, project):
        override.setdefault(section, {})[key] = replacing(definition)
        text = f"the {section[:-1]} {key} has other settings than the files have, and keeps them"
        notes.append(Note(text, _TOPIC, [f"{section}.{key}"]))
    if not override:
        return project
    for section, added in definitions.added.items():
        override.setdefault(section, {}).update({key: replacing(definition) for key, definition in added.items()})
    try:
        project = files.load_from_mirror(override)
    except BadInput:  # its message may quote a value; the comparison names the keys
        return project
    candidate.override = override
    candidate.notes += notes
    return project


def _keys_for(name: str) -> tuple[str, ...]:
    """Return the keys of a service that decide one of Docker's; () if there are none."""
    for pattern, keys in _KEYS.items():
        if re.fullmatch(pattern, name, re.DOTALL):
            return keys
    plain = reconstruction.PLAIN_KEYS.get(".".join(name.split(".")[:2]))
    return (plain,) if plain else ()


def _of_service(
    container: OriginalContainer, differences: Sequence[Difference], project: Project, definitions: Definitions
) -> tuple[Section, str]:
    """Return (the override of a container's service, its keys for the table)."""
    by_key: dict[str, list[Difference]] = {}
    for difference in differences:
        for key in _keys_for(difference.key):
            by_key.setdefault(key, []).append(difference)
    if not by_key:
        return {}, ""
    written = project.services[container.service]
    running = reconstruction.service_of(container, definitions) | {"container_name": container.name}
    changes: Section = {}
    subjects = []
    for key, found in by_key.items():
        subject = key
        if key in ("environment", "labels"):
            changes |= _entries(key, found, running, project)
            subject += f" ({', '.join(dict.fromkeys(item.key.split('.', 2)[2] for item in found))})"
        elif key == "volumes":
            changes[key] = _mounts(container.service, found, running, project)
        elif key in running:
            changes[key] = replacing(running[key])
        elif key in written:
            changes[key] = RESET
        is_in_deploy = _repeat_in_deploy(changes, key, written.get("deploy", {}))
        if key in changes or is_in_deploy:
            subjects.append(subject)
    return changes, ", ".join(subjects)


def _entries(key: str, differences: Sequence[Difference], running: Section, project: Project) -> Section:
    """Return the override for variables or labels. Where it can, it leaves the other entries to the owner's files."""
    values = {item.key.split(".", 2)[2]: "".join(item.running) if item.running else None for item in differences}
    surplus = {name for name, value in values.items() if value is None}
    # A variable without a value is unset, unless Compose finds one in .env.
    if not surplus or (key == "environment" and surplus.isdisjoint(project.variables)):
        return {key: values}
    return {key: replacing(running.get(key, {})), "env_file" if key == "environment" else "label_file": RESET}


def _mounts(service: str, differences: Sequence[Difference], running: Section, project: Project) -> list[Section]:
    """Compose merges mounts by their targets, so only the removal of one needs the whole list."""
    secrets = data.file_mounts(project)
    mounts = [mount for mount in running.get("volumes", []) if (service, mount["target"]) not in secrets]
    targets = {item.key.removeprefix("Mounts.") for item in differences}
    changed = [mount for mount in mounts if mount["target"] in targets]
    as_written = {mount["target"] for mount in project.services[service].get("volumes", [])}
    is_spelled_otherwise = any(target.endswith("/") for target in as_written)
    if len(changed) < len(targets) or is_spelled_otherwise:
        changed = replacing(mounts)
    return changed


def _repeat_in_deploy(changes: Section, key: str, deploy: Section) -> bool:
    """Compose prefers `deploy`, and rejects a limit that differs from its own. Return whether `deploy` counts."""
    group, name = _RESOURCES.get(key, ("", ""))
    if key == "restart" and "restart_policy" in deploy:
        changes.setdefault("deploy", {})["restart_policy"] = RESET
        return True
    if group in deploy.get("resources", {}):
        resources = changes.setdefault("deploy", {}).setdefault("resources", {})
        resources.setdefault(group, {})[name] = changes.get(key, RESET)
        return True
    return False


def _of_definitions(
    original: Original, differences: Sequence[Difference], project: Project
) -> Iterator[tuple[str, str, Section]]:
    """Yield (section, key, definition) for the networks and volumes that were created with other settings."""
    keys = {item.key for item in differences}
    networks = {name: words for container in original.containers for name, words in container.networks.items()}
    volumes = {mount.volume: mount.definition for mount in original.mounts}
    for key, network in project.model["networks"].items():
        name = network["name"]
        if f"Network.{name}" in keys:
            definition = reconstruction.network_of(networks[name], with_addresses=bool(network.get("ipam")))
            yield "networks", key, {"name": name, **definition}
    for key, volume in project.model["volumes"].items():
        name = volume["name"]
        if f"Volume.{name}" in keys:
            yield "volumes", key, {"name": name, **reconstruction.volume_of(volumes[name])}
