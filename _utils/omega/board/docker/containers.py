"""Manage containers that are recreated when their settings change. A label stores the hash of the settings."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Optional

from omega.board.docker import engine
from omega.system import routes

if TYPE_CHECKING:
    from docker import DockerClient
    from docker.models.containers import Container, ContainerCollection
    from docker.models.images import Image, ImageCollection

LABEL = "rpiomega.spec"
MAX_CPU_SHARES = 262144  # runc converts it to the cgroup's highest cpu.weight, 10000
_PAST = {"create": "created", "replace": "replaced", "start": "started"}
Around = Callable[[Callable[[], Optional[str]]], tuple[Optional[str], str]]  # see `running`


def fingerprint(spec: dict[str, Any], image_id: str, config: Sequence[str]) -> str:
    """
    Return a hash of everything that requires a new container when it changes.

    :param spec: the container's settings
    :param image_id: the ID of its image
    :param config: files or directories that the container reads only at startup
    """
    digest = hashlib.sha256()
    digest.update(json.dumps([spec, image_id], sort_keys=True).encode())
    for path in sorted(_files(config)):
        digest.update(path.encode())
        with open(path, "rb") as file:
            digest.update(hashlib.sha256(file.read()).digest())
    return digest.hexdigest()


def _files(paths: Sequence[str]) -> Iterator[str]:
    for path in paths:
        if os.path.isdir(path):
            yield from (os.path.join(path, name) for name in os.listdir(path) if not name.startswith("."))
        elif os.path.exists(path):
            yield path


def spec_of(
    image: str,
    entrypoint: list[str] | None,
    command: list[str] | None,
    network_mode: str,
    user: str,
    cap_drop: list[str],
    volumes: list[str],
    restart: str,
) -> dict[str, Any]:
    """Return the SDK's arguments for a container, except its name and labels."""
    return {
        "image": image,
        "entrypoint": entrypoint,
        "command": command,
        "network_mode": network_mode,
        "user": user,
        "cap_drop": cap_drop,
        "volumes": volumes,
        "restart_policy": {"Name": restart},
    }


def running(
    client: DockerClient,
    name: str,
    spec: dict[str, Any],
    config: Sequence[str] = (),
    stop_timeout: int = 20,
    test: bool = False,
    around: Around | None = None,
) -> dict[str, Any]:
    """
    Ensure that a container runs with these settings, and return a Salt state result.

    If a container of that name lacks LABEL, rpiomega did not create it: it is left alone and the state fails.

    :param spec: from `spec_of`
    :param config: the container is recreated when these files or directories change
    :param stop_timeout: seconds to wait for the old container to stop
    :param test: only report the changes
    :param around: wraps the replacement of a running container, for example in a lock. It receives the function that
        replaces the container, and returns (error message or None, note)
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is running"}
    try:
        return _running(client, ret, spec, config, stop_timeout, test, around)
    except engine.EngineError as error:
        return {**ret, "result": False, "comment": str(error)}


def _running(
    client: DockerClient,
    ret: dict[str, Any],
    spec: dict[str, Any],
    config: Sequence[str],
    stop_timeout: int,
    test: bool,
    around: Around | None,
) -> dict[str, Any]:
    name = ret["name"]
    local_image = image(client, spec["image"])
    existing = container(client, name)
    if existing is not None and LABEL not in existing.labels:
        hint = f"remove or rename it (`docker rename {name} {name}-old`), then apply again"
        cause = "a container of that name exists and is not managed by rpiomega"
        return {**ret, "result": False, "comment": f"{name}: {cause}; {hint}"}
    action = "replace" if existing else "create"
    if not local_image:
        if test:
            changes = {name: _change(action, existing, spec)}
            return {**ret, "result": None, "changes": changes, "comment": f"{name}: would {action} the container"}
        return {**ret, "result": False, "comment": f"{name}: image {spec['image']} is not on this node"}
    spec_hash = fingerprint(spec, local_image.id, config)
    up_to_date = existing is not None and existing.labels.get(LABEL) == spec_hash
    if up_to_date and existing and existing.status == "running":
        return ret
    if up_to_date:
        action = "start"
    ret = {**ret, "changes": {name: _change(action, existing, spec)}}
    if test:
        return {**ret, "result": None, "comment": f"{name}: would {action} the container"}

    def perform() -> str | None:
        return _perform(client, action, name, spec, spec_hash, existing, stop_timeout)

    guarded = existing and action == "replace" and existing.status == "running"
    problem, remark = around(perform) if around and guarded else (perform(), "")
    if problem:
        return {**ret, "result": False, "changes": {}, "comment": problem}
    return {**ret, "comment": f"container {name} {_PAST[action]}" + (f"; {remark}" if remark else "")}


def _change(action: str, existing: Container | None, spec: dict[str, Any]) -> str | dict[str, str]:
    """Return a container's entry in the state's changes: old and new image if they differ, else `action`."""
    old = existing.attrs["Config"]["Image"] if existing and action == "replace" else spec["image"]
    return action if old == spec["image"] else {"old": old, "new": spec["image"]}


def _perform(
    client: DockerClient,
    action: str,
    name: str,
    spec: dict[str, Any],
    spec_hash: str,
    existing: Container | None,
    stop_timeout: int,
) -> str | None:
    try:
        with engine.api_errors(f"{name}: cannot {action} the container"):
            if existing and action == "start":
                # A container in a restart loop counts as started, so `start` would do nothing.
                if existing.status == "restarting":
                    existing.restart(timeout=stop_timeout)
                else:
                    existing.start()
                return None
            if existing:
                existing.stop(timeout=stop_timeout)
                existing.remove(v=True)  # with its anonymous volumes
            client.containers.run(name=name, detach=True, labels={LABEL: spec_hash, **routes.HIDDEN_CONTAINER}, **spec)
    except engine.EngineError as error:
        return str(error)
    return None


def absent(client: DockerClient, name: str, stop_timeout: int = 20, test: bool = False) -> dict[str, Any]:
    """
    Remove a container that `running` created, and return a Salt state result.

    :param stop_timeout: seconds to wait for the container to stop
    :param test: only report the changes
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"container {name} is absent"}
    try:
        existing = container(client, name)
        if existing is None:
            return ret
        if LABEL not in existing.labels:
            return {**ret, "comment": f"container {name} is not managed by rpiomega and was kept"}
        if test:
            comment = f"{name}: would remove the container"
            return {**ret, "result": None, "changes": {name: "remove"}, "comment": comment}
        with engine.api_errors(f"{name}: cannot remove the container"):
            existing.stop(timeout=stop_timeout)
            existing.remove(v=True)
    except engine.EngineError as error:
        return {**ret, "result": False, "comment": str(error)}
    return {**ret, "changes": {name: "remove"}, "comment": f"container {name} removed"}


def image(client: DockerClient, name: str) -> Image | None:
    """Return the image of this name, or None.

    :raises omega.board.docker.engine.EngineError: the engine refuses or does not answer
    """
    return _get(client.images, f"image {name}", name)


def container(client: DockerClient, name: str) -> Container | None:
    """Return the container of this name, or None.

    :raises omega.board.docker.engine.EngineError: the engine refuses or does not answer
    """
    return _get(client.containers, f"container {name}", name)


def _get(collection: ContainerCollection | ImageCollection, subject: str, name: str) -> Any:
    import docker

    with engine.api_errors(f"{subject} cannot be inspected"):
        try:
            return collection.get(name)
        except docker.errors.NotFound:
            return None


def no_engine(name: str, error: engine.EngineError, changes: dict[str, str], test: bool) -> dict[str, Any]:
    """
    Return the state result for a node whose engine is unreachable.

    With ``test=True`` this is not a failure: Docker is not installed before the first apply.

    :param changes: the changes to predict with ``test=True``
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": ""}
    if test:
        return {**ret, "result": None, "changes": changes, "comment": f"would be done once Docker runs ({error})"}
    return {**ret, "result": False, "comment": str(error)}
