"""
Validate a stack before it is deployed. All functions are pure.

These are the mistakes that ordinary compose files bring to a swarm, and that the Docker CLI accepts: the engine would
reject them halfway through the deployment, or every task would fail. The engine itself reports other invalid values.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from omega.stacks.files import Files
    from omega.stacks.proxy import Mutation

LOCAL_DRIVERS = ("bridge", "host", "ipvlan", "macvlan", "none", "null")
# moby daemon/cluster/convert/service.go; `always` and `unless-stopped` exist only for the key `restart`.
CONDITIONS = ("none", "on-failure", "any")


def problems(mutations: list[Mutation], services: list[dict[str, Any]], files: Files) -> list[str]:
    """
    Return one message with a hint for each problem.

    :param mutations: the requests that the Docker CLI would send
    :param services: the swarm's current services
    :param files: the stack's files
    """
    messages: list[str] = []
    local = {
        item.body.get("Name"): item.body["Driver"] for item in mutations if item.body.get("Driver") in LOCAL_DRIVERS
    }
    for item in mutations:
        if item.verb == "remove":
            continue
        if item.kind == "services":
            messages += _service_problems(item.body, local, files)
        messages += _temporary_path_problems(item.kind[:-1], item.body, files)
    return list(dict.fromkeys(messages + _port_conflicts(mutations, services)))


def _service_problems(body: dict[str, Any], local: dict[str | None, str], files: Files) -> Iterator[str]:
    """
    Yield the problems of one service spec.

    :param local: {name: driver} of the node-local networks that the stack creates
    """
    name = body.get("Name") or "?"
    task = body.get("TaskTemplate") or {}
    container = task.get("ContainerSpec") or {}
    if not container.get("Image"):
        yield (
            f"service {name}: it has no image, and a swarm does not build one; build it (`docker buildx build --push`) "
            "and name it with `image:`"
        )
    for mount in container.get("Mounts") or []:
        where = f"service {name}: volume {_display_source(mount, files)}:{mount.get('Target') or ''}"
        yield from _mount_problems(where, mount, files)
    for target in sorted({item.get("Target") for item in task.get("Networks") or []} & set(local)):
        yield (
            f"service {name}: network {target} has the driver {local[target]}, which is local to one node; use "
            "`driver: overlay`, or omit the driver"
        )
    condition = (task.get("RestartPolicy") or {}).get("Condition")
    if condition and condition not in CONDITIONS:
        yield f"service {name}: restart_policy.condition {condition}; use one of {', '.join(CONDITIONS)}"


def _display_source(mount: dict[str, Any], files: Files) -> str:
    """Return a mount's source approximately as it appears in the compose file."""
    source = mount.get("Source") or ""
    if source == files.working:
        return "."
    if source.startswith(files.home):
        return source.replace(files.home, "~")
    return os.path.join(".", os.path.relpath(source, files.working)) if source.startswith(files.folder) else source


def _mount_problems(where: str, mount: dict[str, Any], files: Files) -> Iterator[str]:
    kind = mount.get("Type")
    source = mount.get("Source") or ""
    target = mount.get("Target") or ""
    if kind == "bind":
        yield from _host_path_problems(where, source, files)
    options = ((mount.get("VolumeOptions") or {}).get("DriverConfig") or {}).get("Options") or {}
    if {"bind", "rbind"} & set(str(options.get("o") or "").split(",")):
        yield from _host_path_problems(
            f"{where}: device {_display_source({'Source': options.get('device')}, files)}", options.get("device"), files
        )
    if target and not target.startswith("/"):
        yield f"{where}: the path in the container must begin with /"


def _host_path_problems(where: str, path: str | None, files: Files) -> Iterator[str]:
    path = path or ""
    if path.startswith(files.home):
        yield (
            f"{where}: `~` and ${{HOME}} refer to root's home on the deploying manager; use the absolute path "
            "on the nodes"
        )
    elif path.startswith(files.folder):
        yield (
            f"{where}: this path is relative to {files.shown[0]}, and does not exist on the nodes; use an absolute "
            "path that exists on every node that may run the service, or use `configs:` for single files"
        )
    elif not path.startswith("/"):
        yield f"{where}: not an absolute Linux path; it must begin with /"


def _temporary_path_problems(kind: str, body: dict[str, Any], files: Files) -> Iterator[str]:
    """Yield a message if another value uses ${PWD}, ${HOME} or a relative path. These directories are temporary."""
    text = json.dumps({key: value for key, value in body.items() if key != "Data"}, ensure_ascii=False)
    container = (body.get("TaskTemplate") or {}).get("ContainerSpec") or {}
    for mount in container.get("Mounts") or []:  # already checked
        text = text.replace(json.dumps(mount, ensure_ascii=False), "")
    if files.folder in text:
        yield (
            f"{kind} {body.get('Name') or '?'}: it uses ${{PWD}}, ${{HOME}} or a relative path, which refer to a "
            "temporary directory when Salt deploys; use an absolute path, or set PWD or HOME in `env`"
        )


def moved_ports(mutations: list[Mutation], services: list[dict[str, Any]]) -> dict[str, list[dict[str, Any]]]:
    """
    Return {service ID: its published ports that move to another service of the stack}.

    The Docker CLI updates services in any order, and Swarm rejects a port that another service still publishes.
    """
    sent = [item for item in mutations if item.kind == "services" and item.verb != "remove"]
    desired = {item.target: {_key(port) for port in _published(item.body)} for item in sent if item.verb == "update"}
    all_desired = {_key(port) for item in sent for port in _published(item.body)}
    moved: dict[str, list[dict[str, Any]]] = {}
    for item in services:
        leaving = all_desired - desired.get(item["ID"], all_desired)
        ports = [port for port in _published(item["Spec"]) if _key(port) in leaving]
        if ports:
            moved[item["ID"]] = ports
    return moved


def _published(spec: dict[str, Any]) -> list[dict[str, Any]]:
    return [port for port in (spec.get("EndpointSpec") or {}).get("Ports") or [] if port.get("PublishedPort")]


def _key(port: dict[str, Any]) -> tuple[int, str]:
    return port["PublishedPort"], port.get("Protocol") or "tcp"


def _specs_after(mutations: list[Mutation], services: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the specs of all services that the swarm would have after the deployment."""
    replaced = {item.target for item in mutations if item.kind == "services" and item.verb != "create"}
    in_stack = {item.body.get("Name") for item in mutations if item.kind == "services"}
    # Also by name: a dry run holds no lock, so another manager may since have created a service that it would create.
    after = [item["Spec"] for item in services if item["ID"] not in replaced and item["Spec"]["Name"] not in in_stack]
    after += [item.body for item in mutations if item.kind == "services" and item.verb != "remove"]
    return after


def _port_conflicts(mutations: list[Mutation], services: list[dict[str, Any]]) -> list[str]:
    """Return a message for each port that two services would publish after the deployment."""
    in_stack = {item.body.get("Name") for item in mutations if item.kind == "services"}
    conflicts = []
    publishers = dict[tuple[int, str], list[tuple[str, str]]]()
    for spec in _specs_after(mutations, services):
        for port in _published(spec):
            number, protocol = _key(port)
            mode = port.get("PublishMode") or "ingress"
            name = spec.get("Name") or "?"
            for other, others_mode in publishers.get((number, protocol), []):
                # Two services may publish the same port in host mode; the scheduler keeps them on different nodes.
                if {mode, others_mode} != {"host"} and {other, name} & in_stack:
                    conflicts.append(
                        f"service {name}: port {number}/{protocol} is published by service {other}, too; publish "
                        "another"
                    )
            publishers.setdefault((number, protocol), []).append((name, mode))
    return conflicts
