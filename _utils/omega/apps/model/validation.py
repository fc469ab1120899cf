"""
Checks the names in a converted project that become a path, an argument or configuration. No permission lifts these.

The workstation checks apps and stacks before it deploys them. A node checks an app again before each start, when the
version also has the volumes that its images declare.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from omega.apps.model import jobs, mounts

# One component of a path, and one word of a configuration file, which no program takes for an option.
_NAME = re.compile(r"(?!-|\.+$)[A-Za-z0-9_.-]+")
_NAME_HINT = "use letters, digits, _, . and -, and begin with a letter"
_UNSAFE_CHARACTER = re.compile(r"[\x00-\x1f\x7f$]")  # a stack escapes $, so one path would have two spellings
_MOUNT_TYPES = ("bind", "volume", "tmpfs", "image")
# Swarm expands Go templates in a mount's source and driver options (swarmkit, template/expand.go), after our checks.
_TEMPLATE = "{{"
_TASK_SLOT = re.compile(r"\{\{ *\.Task\.Slot *\}\}")  # becomes a number


def is_name(text: str) -> bool:
    """Return whether a text is safe as a file name, as an argument, and as a word of HAProxy's configuration."""
    return bool(_NAME.fullmatch(text))


def problems(compose: dict[str, Any]) -> Iterator[str]:
    """Yield a message with a hint for each invalid name or path in the Compose file of an app's version or a stack."""
    for section in ("services", "networks", "volumes", "configs", "secrets"):
        for key, entry in compose.get(section, {}).items():
            if not is_name(key):
                yield f"{section}: invalid key {key!r}; {_NAME_HINT}"
            elif not is_name(_TASK_SLOT.sub("1", entry.get("name", key))):
                yield f"{section}: {key} has the invalid name {entry['name']!r}; {_NAME_HINT}"
    for key, service in compose["services"].items():
        for problem in _service_problems(service):
            yield f"service {key}: {problem}"
    for key, volume in compose.get("volumes", {}).items():
        options = volume.get("driver_opts") or {}
        if any(_TEMPLATE in str(value) for value in options.values()):
            yield f"volume {key}: a template in `driver_opts` cannot be checked; write its value"
    for source, _ in mounts.sources(compose):
        if problem := _path_problem(source):
            yield f"the mounted path {source!r} {problem}"
    for name, job in jobs.of_compose(compose).items():
        if not jobs.NAME.fullmatch(name):
            yield f"{jobs.KEY}: invalid key {name!r}; {_NAME_HINT}"
        elif job.service not in compose["services"]:
            yield f"{jobs.KEY}.{name}: the app has no service {job.service}; name another one, or enable its profile"


def _service_problems(service: dict[str, Any]) -> Iterator[str]:
    container = service.get("container_name")
    if container and not is_name(container):
        yield f"invalid container_name {container!r}; {_NAME_HINT}"
    if container and container.startswith("rpiomega-"):
        yield f"the container_name {container} is reserved for the cluster; choose another"
    mode = service.get("network_mode")
    if mode and not all(is_name(part) for part in mode.split(":")):
        yield f"invalid network_mode {mode!r}; {_NAME_HINT}"
    if re.search(r"^-|\s", service.get("image", "")):
        yield f"invalid image {service['image']!r}; correct it"
    for mount in service.get("volumes", []):
        if mount["type"] not in _MOUNT_TYPES:
            yield f"a mount has the type {mount['type']!r}; use one of {', '.join(_MOUNT_TYPES)}"


def _path_problem(path: str) -> str:
    if _TEMPLATE in path:
        return "is a template, which cannot be checked; write its value"
    if _UNSAFE_CHARACTER.search(path):
        return "has a control character or a $; rename it"
    if not path.startswith("/") or ".." in path.split("/"):
        return "is relative; write the absolute path, without `..`"
    return ""
