"""Converts a project that was written for Swarm to a file for `docker stack deploy`.

That command reads the older Compose file format 3 (docker/cli, cli/compose/schema), and silently drops some keys that
the format allows. So every key of a service is either passed on, reported as ignored, or refused.
"""

from __future__ import annotations

import base64
import copy
import hashlib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omega.apps.model import jobs, owner_labels, validation
from omega.apps.records import record_store
from omega.system import compose_file, routes, service_data
from rpiomega.apps.project.compose import Project, mount_problem, without_extensions
from rpiomega.apps.project.redaction import private_values
from rpiomega.errors import BadInput

FORMAT = "3.9"  # the newest that Docker 20.10 reads
SUPPORTED = {
    *("cap_add", "cap_drop", "command", "configs", "deploy", "dns", "dns_search", "entrypoint", "environment"),
    *("extra_hosts", "healthcheck", "hostname", "image", "init", "labels", "logging", "networks", "ports", "read_only"),
    *("secrets", "stdin_open", "stop_grace_period", "stop_signal", "sysctls", "tty", "ulimits", "user", "volumes"),
    "working_dir",
}
IGNORED = {"container_name", "depends_on", "domainname", "expose", "links", "restart", "security_opt"}
HANDLED = {"build", "profiles", "pull_policy"}  # before the file gets to Swarm
AS_APP = "or deploy the project with `--kind app`"
MAX_FILE_SIZE = 500 * 1024  # bytes; swarmkit's limit for a config or secret is exclusive
MAX_TOTAL_SIZE = 2 << 20  # bytes; every pillar of a manager contains the files
MAX_NAME_LENGTH = 64  # of a config or secret
SECRET_HASH_ROUNDS = 100_000  # a secret's name is not secret, so guessing the content from its digest must be slow


@dataclass
class Stack:
    """A converted project. `omega.apps.records.record_store.StackRecord` describes the first three fields."""

    compose: dict[str, Any] = field(repr=False)
    files: dict[str, str] = field(default_factory=dict, repr=False)
    private_values: list[str] = field(default_factory=list, repr=False)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


def convert(project: Project) -> Stack:
    """Return the stack of a project. It cannot be deployed if it has `problems`."""
    model = copy.deepcopy(project.model)
    compose: dict[str, Any] = {"version": FORMAT, "services": {}}
    stack = Stack(compose)
    for section in ("networks", "volumes"):
        compose[section] = {key: without_extensions(entry) for key, entry in model[section].items()}
    for section in ("configs", "secrets"):
        compose[section] = {key: _file(project, stack, section, key) for key in model[section]}
    for name, service in model["services"].items():
        stack.problems += [f"service {name}: {problem}" for problem in _problems(project, service)]
        compose["services"][name] = _service(service, model["volumes"])
    if jobs.KEY in model:
        stack.problems.append(f"only an app can have `{jobs.KEY}` or `jobs`; remove them, {AS_APP}")
    if ignored := {key for service in model["services"].values() for key in service.keys() & IGNORED}:
        stack.notes.append(f"Swarm ignores: {', '.join(sorted(ignored))}")
    if sum(map(len, stack.files.values())) * 3 // 4 > MAX_TOTAL_SIZE:
        stack.problems.append(
            f"the configs and secrets exceed {MAX_TOTAL_SIZE >> 20} MiB; put large files in the image"
        )

    stack.private_values = private_values(project)
    stack.problems += validation.problems(compose)
    stack.problems += owner_labels.problems(project.model, service_data.EXEMPTIONS)
    stack.compose = compose_file.escaped(compose)
    return stack


def notes(project: Project, stack: Stack) -> list[str]:
    """Return the notes for a deployment. Compose warns of each key that only Swarm honors, which a stack may use."""
    return [note for note in project.notes if "Swarm" not in note] + stack.notes


def _problems(project: Project, service: dict[str, Any]) -> list[str]:
    unsupported = without_extensions(service).keys() - SUPPORTED - IGNORED - HANDLED
    problems = [f"Swarm lacks `{key}`; remove it, {AS_APP}" for key in sorted(unsupported)]
    for options in service.get("networks", {}).values():
        problems += [
            f"Swarm lacks `{key}` of a network; remove it, {AS_APP}" for key in {*(options or ())} - {"aliases"}
        ]
    for port in service.get("ports", []):
        if port.get("host_ip", "::") not in ("0.0.0.0", "::") or "-" in port.get("published", ""):
            problems.append(
                f"Swarm publishes port {port['target']} only with one number on all addresses; change it, {AS_APP}"
            )
    for mount in service.get("volumes", []):
        if mount["type"] == "bind" and (path := project.local_path(mount["source"])):
            problems.append(f"the nodes do not have {path}; use `configs` or a path of the nodes, {AS_APP}")
        problems += filter(None, [mount_problem(mount)])
    return problems


def _service(service: dict[str, Any], volumes: dict[str, Any]) -> dict[str, Any]:
    """Return a service in the types of format 3, from which `docker compose config` deviates."""
    result = {key: value for key, value in without_extensions(service).items() if key in SUPPORTED}
    if routes.entries(service.get(routes.EXTENSION, [])):  # for omega.stacks.routing
        result[routes.EXTENSION] = service[routes.EXTENSION]
    deploy = without_extensions(result.get("deploy", {}))
    result["deploy"] = deploy
    result["environment"] = {key: value for key, value in result.get("environment", {}).items() if value is not None}
    result["extra_hosts"] = [entry.replace("=", ":", 1) for entry in result.get("extra_hosts", [])]
    _remove_newer_options(result)
    _convert_numbers(result)
    mounts = result.get("volumes", [])
    used = [volumes.get(mount.get("source"), {}) for mount in mounts if mount["type"] == "volume"]
    if external := ",".join(volume["name"] for volume in used if volume.get("external")):
        deploy.setdefault("labels", {})[record_store.EXTERNAL] = external
    return result


def _remove_newer_options(service: dict[str, Any]) -> None:
    """Remove the options that format 3 lacks."""
    service.get("healthcheck", {}).pop("start_interval", None)
    for port in service.get("ports", []):
        port.pop("host_ip", None)
    for mount in service.get("volumes", []):
        for option in ("create_host_path", "selinux"):
            mount.get("bind", {}).pop(option, None)


def _convert_numbers(service: dict[str, Any]) -> None:
    """Give each number the type, text or integer, that format 3 expects."""
    for resources in service["deploy"].get("resources", {}).values():
        for key in resources.keys() & {"cpus", "memory"}:
            resources[key] = str(resources[key])
    for port in service.get("ports", []):
        if "published" in port:
            port["published"] = int(port["published"].partition("-")[0])
    for reference in service.get("configs", []) + service.get("secrets", []):
        if isinstance(reference.get("mode"), str):
            reference["mode"] = int(reference["mode"], 8)
    for mount in service.get("volumes", []):
        if "size" in mount.get("tmpfs", {}):
            mount["tmpfs"] = {"size": int(mount["tmpfs"]["size"])}


def _file(project: Project, stack: Stack, section: str, key: str) -> dict[str, Any]:
    """Add a config or secret to the stack; return its definition. Both are immutable, so each content gets a name."""
    definition = without_extensions(project.model[section][key])
    subject = f"{section[:-1]} {key}"
    if definition.get("external"):
        return definition
    try:
        content = project.content(definition)
        if isinstance(content, Path):
            with content.open("rb") as file:
                content = file.read(MAX_FILE_SIZE)
    except (BadInput, OSError) as error:
        stack.problems.append(f"{subject}: {error}")
        return definition
    if not 0 < len(content) < MAX_FILE_SIZE:
        stack.problems.append(
            f"{subject}: Swarm needs it to have at least 1 byte, and less than {MAX_FILE_SIZE >> 10} KiB"
        )
    rounds = SECRET_HASH_ROUNDS if section == "secrets" else 1
    salt = f"{project.name}/{key}".encode()
    digest = hashlib.pbkdf2_hmac("sha256", content, salt, rounds).hex()[: record_store.DIGEST_LENGTH]
    name = f"{f'{project.name}_{key}'[: MAX_NAME_LENGTH - len(digest) - 1]}-{digest}"
    stack.files[name] = base64.b64encode(content).decode()
    labels = {**definition.get("labels", {}), record_store.VERSIONED: "true"}
    return {key: definition[key] for key in ["template_driver"] if key in definition} | {
        "name": name,
        "file": name,
        "labels": labels,
    }
