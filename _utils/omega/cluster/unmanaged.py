"""The containers that the owner runs without rpiomega, such as those of plain Compose. Standard library only."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field

from omega.apps.model.naming import APP_LABEL
from omega.system import dockerd, process

TIMEOUT = 180  # seconds; after a boot, the engine may still be starting
# Not every label of rpiomega: an image's labels are the container's too, and the owner may set some.
_CLUSTER_LABELS = {APP_LABEL, "rpiomega.spec", "rpiomega.drill", "rpiomega.restore", dockerd.SERVICE_NAME}
# Only the labels' keys: a value may be a proxy's password hash, and the output is logged.
_FORMAT = (
    '{"name": {{json .Name}}, "started": {{json .State.StartedAt}}, "ports": {{json .NetworkSettings.Ports}},'
    ' "auto_remove": {{json .HostConfig.AutoRemove}},'
    ' "project": {{json (index .Config.Labels "com.docker.compose.project")}},'
    ' "labels": [{{range $key, $value := .Config.Labels}}{{json $key}}, {{end}}""]}'
)
LIST_SCRIPT = f"timeout 20 docker ps --quiet | xargs -r timeout 20 docker inspect --format '{_FORMAT}'"


@dataclass(frozen=True)
class UnmanagedContainer:
    """
    A running container.

    :param project: its Compose project, or ""
    :param ports: those that it publishes, such as "80/tcp"
    :param is_temporary: Docker removes it when it stops
    """

    name: str
    project: str = ""
    ports: list[str] = field(default_factory=list)
    is_temporary: bool = False


def parse(output: str) -> list[UnmanagedContainer]:
    """Return the owner's containers in the output of LIST_SCRIPT, in the order of their start. Raise ValueError."""
    entries = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    containers = []
    for entry in sorted(entries, key=lambda entry: entry["started"]):
        name = entry["name"].lstrip("/")
        if name.startswith("rpiomega-") or _CLUSTER_LABELS.intersection(entry["labels"]):
            continue
        ports = set()
        for target, bindings in (entry["ports"] or {}).items():
            ports |= {f"{binding['HostPort']}/{target.partition('/')[2]}" for binding in bindings or []}
        containers.append(UnmanagedContainer(name, entry["project"] or "", sorted(ports), entry["auto_remove"]))
    return containers


def running(base_url: str) -> list[UnmanagedContainer]:
    """Return the owner's containers on this machine; none if no engine responds."""
    return parse(process.run(["env", f"DOCKER_HOST={base_url}", "sh", "-c", LIST_SCRIPT], TIMEOUT).stdout)


def start_again(containers: Iterable[UnmanagedContainer], base_url: str = f"unix://{dockerd.SOCKET}") -> list[str]:
    """Start those that a restart of the engine has left stopped. Return a message for each that does not start."""
    problems = []
    for container in containers:
        if container.is_temporary:
            continue
        # Also with a restart policy: Docker gives up on a container that uses the network of a stopped one.
        result = process.run(["docker", "--host", base_url, "start", container.name], TIMEOUT)
        if result.returncode:
            problems.append(f"your container {container.name} did not start again: {result.error}")
    return problems
