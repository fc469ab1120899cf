"""Runs a temporary copy of a service's container outside the swarm and without a network.

This allows a dump to be loaded before the service starts.

A snapshot may be forged, so the container gets only Docker's default capabilities, and no file of the node itself.
"""

from __future__ import annotations

import base64
import contextlib
import os
import stat
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from omega.apps.images import image_pull
from omega.backup import dump
from omega.backup.container_config import CONFIG, HOST_CONFIG, executable_name, listening_ports, pid_of
from omega.backup.restore.destinations import Destinations
from omega.board.docker.engine import EngineError, api_errors
from omega.repository.errors import RestoreError
from omega.system import consul_agent, files
from omega.system.polling import until_clear
from omega.system.service_data import bound_folder

if TYPE_CHECKING:
    from docker import DockerClient

LABEL = "rpiomega.restore"  # marks the temporary containers
START_TIMEOUT = 900.0  # seconds; a database first initializes its files, which is slow on an SD card
STOP_TIMEOUT = 30  # seconds, unless the service sets a longer timeout


class StartError(RestoreError):
    """The container exited or did not become ready."""


@contextlib.contextmanager
def temporary_container(
    client: DockerClient,
    description: Mapping[str, Any],
    folders: Mapping[str, str],
    scratch: str,
    destinations: Destinations,
    idle: bool = False,
) -> Iterator[str]:
    """Start a temporary container and yield its ID once it is ready. Afterwards, stop it cleanly and remove it.

    :param description: result of `omega.backup.container_config.describe`
    :param folders: {volume name or bind mount path: replacement path}; other mounts are used if they exist and
        `destinations` permits them
    :param scratch: a directory on tmpfs for the secrets
    :param idle: run an idle shell instead of the container's command
    :raises StartError: the container exited or did not become ready in time
    :raises EngineError: the image cannot be pulled, or a Docker request failed
    """
    image = _ensure_image(client, description)
    config = {key: description["config"].get(key) for key in CONFIG}
    config.update(Image=image, Labels={LABEL: ""}, Healthcheck={"Test": ["NONE"]})
    if idle:
        config.update(Entrypoint=["sh"], Cmd=[], OpenStdin=True)
    try:
        with api_errors(f"cannot run a temporary container of {description['image']}"):
            mounted = [*_mounts(client, description, folders, destinations), *_secret_mounts(description, scratch)]
            config["HostConfig"] = {key: description["host_config"].get(key) for key in HOST_CONFIG}
            config["HostConfig"].update(NetworkMode="none", Mounts=mounted, LogConfig={"Type": "local"})
            container = client.api.create_container_from_config(config)["Id"]
            client.api.start(container)
            if not idle:
                _wait_until_ready(client, container, description)
        yield container
        with api_errors(f"cannot stop the temporary container of {description['image']}"):
            client.api.stop(container, timeout=0 if idle else max(description["stop_timeout"], STOP_TIMEOUT))
    finally:
        remove_containers(client, scratch)


def remove_containers(client: DockerClient, scratch: str) -> None:
    """Remove the temporary containers, and their secrets in `scratch`."""
    files.remove_tree(scratch)
    with api_errors("cannot remove the temporary restore container"):
        for container in client.api.containers(all=True, filters={"label": LABEL}):
            client.api.remove_container(container["Id"], v=True, force=True)


def _wait_until_ready(client: DockerClient, container: str, description: Mapping[str, Any]) -> None:
    """Wait until the container listens on a recorded port or, if it had none, runs the recorded executable.

    Querying the database is not enough: the official images first start a temporary server on the Unix socket only.
    """
    scope = next((name for name in ("public", "loopback") if description["ports"][name]), "")

    def problem() -> str:
        info = client.api.inspect_container(container)
        state = info["State"]
        pid = pid_of(info)
        if not state["Running"]:
            detail = dump.error_suffix(client.api.logs(container, tail=5))
            raise StartError("not_restored", f"{description['image']} exited with code {state['ExitCode']}{detail}")
        if scope:
            return "" if {*description["ports"][scope]} & {*listening_ports(pid)[scope]} else "is not listening"
        return "" if executable_name(pid) == description["program"] else f"has not started {description['program']}"

    if reason := until_clear(problem, START_TIMEOUT, ProcessLookupError):
        raise StartError("not_restored", f"{description['image']} {reason} after {START_TIMEOUT:g} s")


def _ensure_image(client: DockerClient, description: Mapping[str, Any]) -> str:
    """Return the image, pulling it if needed. If the pull fails, try its tag, because `docker load` drops digests."""
    import docker

    def present(name: str) -> bool:
        with api_errors(f"cannot inspect image {name}"), contextlib.suppress(docker.errors.NotFound):
            return bool(client.api.inspect_image(name))
        return False

    if present(description["image_id"]):
        return str(description["image_id"])
    reference: str = description["image"]
    tag = reference.partition("@")[0]
    try:
        with api_errors(f"cannot pull image {tag}", "`docker pull` or `docker load` it on this node, then try again"):
            if not present(reference):
                messages = client.api.pull(reference, stream=True, decode=True)
                if error := image_pull.follow(reference, messages):
                    raise docker.errors.DockerException(error)
                os.sync()  # Docker does not, and a power cut would leave layers with empty files
    except EngineError:
        if not present(tag):
            raise
        return tag
    return reference


def _mounts(
    client: DockerClient, description: Mapping[str, Any], folders: Mapping[str, str], destinations: Destinations
) -> Iterator[dict[str, Any]]:
    volumes = {volume["Name"]: volume.get("Options") or {} for volume in client.api.volumes()["Volumes"] or ()}
    volumes.pop(consul_agent.VOLUME, None)
    for entry in description["mounts"]:
        mount = {
            "Type": entry["type"],
            "Source": entry["source"],
            "Target": entry["target"],
            "ReadOnly": entry["read_only"],
        }
        if entry["source"] in folders:
            path = os.path.normpath(os.path.join(folders[entry["source"]], entry["subpath"]))
            _create(path, entry, None if stat.S_ISDIR(entry["mode"]) else b"")
            # Mount it as a volume, so that Docker populates it from the image like any new volume.
            driver = {"Name": "local", "Options": {"type": "none", "o": "bind", "device": path}}
            as_volume = {"Source": "", "ReadOnly": False, "VolumeOptions": {"DriverConfig": driver}}
            yield {**mount, **(as_volume if entry["type"] == "volume" else {"Source": path})}
        elif entry["type"] == "tmpfs":
            yield {**mount, "Source": ""}
        elif entry["source"] in volumes:  # never a missing volume: Docker would create it, and a service could start
            device = bound_folder(volumes[entry["source"]])
            if not device or destinations.may_mount(device):
                yield mount
        elif _is_file_or_directory(entry["source"]) and destinations.may_mount(entry["source"]):
            yield mount


def _is_file_or_directory(path: str) -> bool:
    return os.path.isabs(path) and (os.path.isdir(path) or os.path.isfile(path))


def _secret_mounts(description: Mapping[str, Any], scratch: str) -> Iterator[dict[str, Any]]:
    os.makedirs(scratch, mode=0o700, exist_ok=True)
    taken = {entry["target"] for entry in description["mounts"] if os.path.isfile(entry["source"])}
    for number, entry in enumerate(description["files"]):
        if entry["target"] not in taken:
            path = os.path.join(scratch, str(number))
            _create(path, entry, base64.b64decode(entry["content"]))
            yield {"Type": "bind", "Source": path, "Target": entry["target"], "ReadOnly": True}


def _create(path: str, owner: Mapping[str, int], content: bytes | None) -> None:
    """Create a file, or a directory if `content` is None, with the recorded owner and mode."""
    if content is None:
        os.makedirs(path, exist_ok=True)
    else:
        with open(path, "wb") as file:
            file.write(content)
    os.chown(path, owner["uid"], owner["gid"])
    os.chmod(path, stat.S_IMODE(owner["mode"]))
