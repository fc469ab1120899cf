"""Containers that are re-created when their settings change: a label of each has the hash of its settings."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Optional

from omega.docker import engine

if TYPE_CHECKING:
    from docker import DockerClient
    from docker.models.containers import Container, ContainerCollection
    from docker.models.images import Image, ImageCollection

LABEL = "rpiomega.spec"
Around = Callable[[Callable[[], Optional[str]]], tuple[Optional[str], str]]  # see `running`


def fingerprint(spec: dict[str, Any], image_id: str, config: Sequence[str]) -> str:
    """Return a hash of everything whose change requires a new container.

    :param spec: dict of the container's settings
    :param image_id: the ID of the image it shall run
    :param config: paths of files or folders it reads only at its start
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
    """Return the SDK's arguments of a container, all but its name and labels."""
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
    """Make sure that one container runs with exactly these settings; return Salt's state return.

    A container of that name without LABEL, which this project did not make, stays as it is: the result is then False.

    :param spec: as `spec_of` returns it
    :param config: paths whose change makes a new container
    :param stop_timeout: seconds the old one may take to end
    :param test: say what would be done, do nothing
    :param around: takes a function that replaces the running container, calls it when that is allowed, and returns
        (what went wrong or None, a remark)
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
    found, present = image(client, spec["image"]), container(client, name)
    if present is not None and LABEL not in present.labels:
        hint = f"remove or rename it (`docker rename {name} {name}-old`), then apply again"
        cause = "a container of that name exists that rpiomega did not make"
        return {**ret, "result": False, "comment": f"{name}: {cause}; {hint}"}
    if not found:
        if test:
            act = "replace" if present else "create"
            changes = {name: _change(act, present, spec)}
            return {**ret, "result": None, "changes": changes, "comment": f"{name}: would {act} the container"}
        return {**ret, "result": False, "comment": f"{name}: image {spec['image']} is not on this node"}
    wanted = fingerprint(spec, found.id, config)
    same = present is not None and present.labels.get(LABEL) == wanted
    if same and present and present.status == "running":
        return ret
    act = "start" if same else "replace" if present else "create"
    ret = {**ret, "changes": {name: _change(act, present, spec)}}
    if test:
        return {**ret, "result": None, "comment": f"{name}: would {act} the container"}

    def perform() -> str | None:
        return _act(client, act, name, spec, wanted, present, stop_timeout)

    guarded = present and act == "replace" and present.status == "running"
    problem, remark = around(perform) if around and guarded else (perform(), "")
    if problem:
        return {**ret, "result": False, "changes": {}, "comment": problem}
    return {**ret, "comment": f"{name}: did {act} the container" + (f"; {remark}" if remark else "")}


def _change(act: str, present: Container | None, spec: dict[str, Any]) -> str | dict[str, str]:
    """Return a container's entry in the state's changes: old and new image if they differ, else `act`."""
    old = present.attrs["Config"]["Image"] if present and act == "replace" else spec["image"]
    return act if old == spec["image"] else {"old": old, "new": spec["image"]}


def _act(
    client: DockerClient,
    act: str,
    name: str,
    spec: dict[str, Any],
    wanted: str,
    present: Container | None,
    stop_timeout: int,
) -> str | None:
    try:
        with engine.asking(f"{name}: the engine did not {act} the container"):
            if present and act == "start":
                # While a container ends again and again, the engine takes it for started and `start` does nothing.
                present.restart(timeout=stop_timeout) if present.status == "restarting" else present.start()
                return None
            if present:
                present.stop(timeout=stop_timeout)
                present.remove(v=True)  # with the volumes that have no name
            client.containers.run(name=name, detach=True, labels={LABEL: wanted}, **spec)
    except engine.EngineError as error:
        return str(error)
    return None


def absent(client: DockerClient, name: str, stop_timeout: int = 20, test: bool = False) -> dict[str, Any]:
    """Remove the container of this name if `running` made it; return Salt's state return.

    :param stop_timeout: seconds it may take to end
    :param test: say what would be done, do nothing
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"there is no container {name}"}
    try:
        present = container(client, name)
        if present is None:
            return ret
        if LABEL not in present.labels:
            return {**ret, "comment": f"the container {name} was not made by these states and stays"}
        if test:
            comment = f"{name}: would remove the container"
            return {**ret, "result": None, "changes": {name: "remove"}, "comment": comment}
        with engine.asking(f"{name}: the engine did not remove the container"):
            present.stop(timeout=stop_timeout)
            present.remove(v=True)
    except engine.EngineError as error:
        return {**ret, "result": False, "comment": str(error)}
    return {**ret, "changes": {name: "remove"}, "comment": f"{name}: did remove the container"}


def image(client: DockerClient, name: str) -> Image | None:
    """Return the image of this name, or None.

    :raises omega.docker.engine.EngineError: the engine refuses or does not answer
    """
    return _get(client.images, f"image {name}", name)


def container(client: DockerClient, name: str) -> Container | None:
    """Return the container of this name, or None.

    :raises omega.docker.engine.EngineError: the engine refuses or does not answer
    """
    return _get(client.containers, f"container {name}", name)


def _get(collection: ContainerCollection | ImageCollection, what: str, name: str) -> Any:
    import docker

    with engine.asking(f"{what}: the Docker Engine cannot look it up"):
        try:
            return collection.get(name)
        except docker.errors.NotFound:
            return None


def no_engine(name: str, error: engine.EngineError, would: dict[str, str], test: bool) -> dict[str, Any]:
    """Return the state return of a node whose engine does not answer.

    Before the first run Docker is not installed yet, so with ``test=True`` the changes are all that would be done.

    :param would: the changes to return with ``test=True``
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": ""}
    if test:
        return {**ret, "result": None, "changes": would, "comment": f"would be done once Docker runs ({error})"}
    return {**ret, "result": False, "comment": str(error)}
