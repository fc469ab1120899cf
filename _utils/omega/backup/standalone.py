"""
Runs a copy of a service's container without the swarm and without a network, so that a dump can be restored before the
service starts. `describe` records at backup time what `running` needs for that.

A description has the container's environment and secrets: it belongs in the encrypted snapshot and nowhere else.
"""

from __future__ import annotations

import base64
import contextlib
import os
import stat
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from omega.backup import dump
from omega.backup.pick import RestoreError
from omega.core import files, mounts
from omega.core.polling import until_clear
from omega.docker.engine import EngineError, asking

if TYPE_CHECKING:
    from docker import DockerClient

LABEL = "rpiomega.restore"  # of the temporary containers
START_TIMEOUT = 900.0  # seconds; a database initialises its files first, on an SD card
STOP_TIMEOUT = 30  # seconds, unless the service has a longer one
_CONFIG = ("Hostname", "User", "Env", "Entrypoint", "Cmd", "WorkingDir", "StopSignal", "Tty", "OpenStdin")
_HOST_CONFIG = ("CapAdd", "CapDrop", "GroupAdd", "Init", "ShmSize", "Tmpfs", "Ulimits")
_LISTEN = "0A"  # the state in /proc/net/tcp; proc_net(5)
_LOOPBACK = ("0100007F", "00000000000000000000000001000000")


class NotStarted(RestoreError):
    """The container's program ended, or did not become ready."""


def describe(client: DockerClient, container_id: str) -> dict[str, Any]:
    """Return what is needed to start a running container again on a blank node, as JSON.

    :raises EngineError: the container has gone, or the engine does not answer
    """
    with asking(f"container {container_id[:12]} cannot be inspected", "see `docker ps`"):
        shown = client.api.inspect_container(container_id)
        config, host, pid = shown["Config"], shown["HostConfig"], pid_of(shown)
        requested = {one["Target"]: one for one in host.get("Mounts") or ()}
        return {
            "name": shown["Name"].lstrip("/"),
            "image": config["Image"],
            "image_id": shown["Image"],
            "config": {key: config.get(key) for key in _CONFIG},
            "host_config": {key: host.get(key) for key in _HOST_CONFIG},
            "stop_timeout": config.get("StopTimeout") or 0,
            "mounts": [_mount(one, requested.get(one["Destination"], {})) for one in shown["Mounts"]],
            "files": list(_secrets(pid)),
            "program": _program(pid),
            "ports": _ports(pid),
        }


def pid_of(shown: Mapping[str, Any]) -> int:
    """Return the ID in this /proc of an inspected container's first process, 0 if it does not run.

    An engine in a PID namespace of its own reports another number (NSpid in proc_pid_status(5)).
    """
    reported = str(shown["State"]["Pid"])
    for pid in (reported, *filter(str.isdigit, os.listdir("/proc"))) if reported != "0" else ():
        with contextlib.suppress(OSError):
            numbers = (files.read(f"/proc/{pid}/status") or "").partition("NSpid:")[2].partition("\n")[0].split()
            if reported in numbers and shown["Id"] in (files.read(f"/proc/{pid}/cgroup") or ""):
                return int(pid)
    return int(reported)


@contextlib.contextmanager
def running(
    client: DockerClient, saved: Mapping[str, Any], folders: Mapping[str, str], scratch: str, idle: bool = False
) -> Iterator[str]:
    """Start a container as described and yield its ID when it is ready; afterwards stop it cleanly and remove it.

    :param saved: of `describe`
    :param folders: {volume name or bind path: a new path that takes its place}; other mounts are used if they exist
    :param scratch: a folder in memory, for the secrets
    :param idle: run a shell that waits instead of the container's own program
    :raises NotStarted: its program ended, or was not ready in time
    :raises EngineError: the image cannot be pulled, or the engine refused
    """
    image = _image(client, saved)
    config = {**saved["config"], "Image": image, "Labels": {LABEL: ""}, "Healthcheck": {"Test": ["NONE"]}}
    if idle:
        config.update(Entrypoint=["sh"], Cmd=[], OpenStdin=True)
    try:
        with asking(f"a temporary container of {saved['image']} cannot be run"):
            mounted = [*_mounts(client, saved, folders), *_secret_mounts(saved, scratch)]
            config["HostConfig"] = {**saved["host_config"], "NetworkMode": "none", "Mounts": mounted}
            config["HostConfig"]["LogConfig"] = {"Type": "local"}
            container = client.api.create_container_from_config(config)["Id"]
            client.api.start(container)
            if not idle:
                _wait_until_ready(client, container, saved)
        yield container
        with asking(f"the temporary container of {saved['image']} cannot be stopped"):
            client.api.stop(container, timeout=0 if idle else max(saved["stop_timeout"], STOP_TIMEOUT))
    finally:
        clear(client, scratch)


def clear(client: DockerClient, scratch: str) -> None:
    """Remove the temporary containers, and their secrets in `scratch`."""
    files.remove_tree(scratch)
    with asking("the temporary container of a restore cannot be removed"):
        for row in client.api.containers(all=True, filters={"label": LABEL}):
            client.api.remove_container(row["Id"], v=True, force=True)


def _mount(mount: Mapping[str, Any], requested: Mapping[str, Any]) -> dict[str, Any]:
    found = {"type": mount["Type"], "source": mount.get("Name") or mount["Source"], "target": mount["Destination"]}
    found.update(read_only=not mount["RW"], subpath=(requested.get("VolumeOptions") or {}).get("Subpath") or "")
    try:
        return {**found, **_owner(os.stat(os.path.normpath(os.path.join(mount["Source"], found["subpath"]))))}
    except OSError:  # a tmpfs, or a volume of a plugin
        return {**found, "uid": 0, "gid": 0, "mode": stat.S_IFDIR | 0o755}


def _owner(found: os.stat_result) -> dict[str, int]:
    return {"uid": found.st_uid, "gid": found.st_gid, "mode": found.st_mode}


def _secrets(pid: int) -> Iterator[dict[str, Any]]:
    """Yield a task's secrets and configs. The engine does not list them: they are single files mounted from a tmpfs."""
    for line in (files.read(f"/proc/{pid}/mountinfo") or "").splitlines():
        fields, kind = line.split(), line.partition(" - ")[2].split()[0]
        target = mounts.plain(fields[4])
        if kind != "tmpfs" or target.startswith(("/proc/", "/sys/", "/dev/")):
            continue
        path = f"/proc/{pid}/root{target}"
        if not os.path.isfile(path):
            continue
        with open(path, "rb") as file:
            found = os.fstat(file.fileno())
            # A link that the container has put into the path would lead to a file of the node.
            if f"{os.major(found.st_dev)}:{os.minor(found.st_dev)}" == fields[2]:
                yield {"target": target, "content": base64.b64encode(file.read()).decode(), **_owner(found)}


def _program(pid: int) -> str:
    with contextlib.suppress(OSError):
        return os.path.basename(os.readlink(f"/proc/{pid}/exe"))
    return ""


def _ports(pid: int) -> dict[str, list[int]]:
    """Return the TCP ports that listen in a process' network: {"public": on all addresses, "loopback"}."""
    lines = [line for name in ("tcp", "tcp6") for line in (files.read(f"/proc/{pid}/net/{name}") or "").splitlines()]
    listening = [row[1].split(":") for row in map(str.split, lines) if row[3] == _LISTEN]
    return {
        "public": sorted({int(port, 16) for address, port in listening if not address.strip("0")}),
        "loopback": sorted({int(port, 16) for address, port in listening if address in _LOOPBACK}),
    }


def _wait_until_ready(client: DockerClient, container: str, saved: Mapping[str, Any]) -> None:
    """Wait until the container listens on a port as it did at backup time; without ports, until it runs that program.

    An answer of the database would not do: the official images first run a temporary server, on the Unix socket only.
    """
    scope = next((name for name in ("public", "loopback") if saved["ports"][name]), "")

    def problem() -> str:
        shown = client.api.inspect_container(container)
        state, pid = shown["State"], pid_of(shown)
        if not state["Running"]:
            why = dump.because(client.api.logs(container, tail=5))
            raise NotStarted("not_restored", f"{saved['image']} ended with code {state['ExitCode']}{why}")
        if scope:
            return "" if {*saved["ports"][scope]} & {*_ports(pid)[scope]} else "does not listen"
        return "" if _program(pid) == saved["program"] else f"has not started {saved['program']}"

    if left := until_clear(problem, START_TIMEOUT, ProcessLookupError):
        raise NotStarted("not_restored", f"{saved['image']} {left} after {START_TIMEOUT:g} s")


def _image(client: DockerClient, saved: Mapping[str, Any]) -> str:
    """Return the image, pulled if necessary; if that fails, the one with its tag (`docker load` drops the digest)."""
    import docker

    def present(name: str) -> bool:
        with asking(f"image {name} cannot be inspected"), contextlib.suppress(docker.errors.NotFound):
            return bool(client.api.inspect_image(name))
        return False

    if present(saved["image_id"]):
        return str(saved["image_id"])
    reference: str = saved["image"]
    tag = reference.partition("@")[0]
    try:
        with asking(f"image {tag} cannot be pulled", "`docker pull` or `docker load` it on this node, then try again"):
            if not present(reference):
                client.images.pull(reference)
    except EngineError:
        if not present(tag):
            raise
        return tag
    return reference


def _mounts(client: DockerClient, saved: Mapping[str, Any], folders: Mapping[str, str]) -> Iterator[dict[str, Any]]:
    volumes = {one["Name"] for one in client.api.volumes()["Volumes"] or ()}
    for one in saved["mounts"]:
        mount = {"Type": one["type"], "Source": one["source"], "Target": one["target"], "ReadOnly": one["read_only"]}
        if one["source"] in folders:
            path = os.path.normpath(os.path.join(folders[one["source"]], one["subpath"]))
            _create(path, one, None if stat.S_ISDIR(one["mode"]) else b"")
            # As a volume, it is filled with the image's files like any new one.
            driver = {"Name": "local", "Options": {"type": "none", "o": "bind", "device": path}}
            as_volume = {"Source": "", "ReadOnly": False, "VolumeOptions": {"DriverConfig": driver}}
            yield {**mount, **(as_volume if one["type"] == "volume" else {"Source": path})}
        elif one["type"] == "tmpfs":
            yield {**mount, "Source": ""}
        elif one["source"] in volumes or os.path.isdir(one["source"]) or os.path.isfile(one["source"]):
            yield mount  # not a missing volume: the engine would create it, and a service could start on it


def _secret_mounts(saved: Mapping[str, Any], scratch: str) -> Iterator[dict[str, Any]]:
    os.makedirs(scratch, mode=0o700, exist_ok=True)
    taken = {one["target"] for one in saved["mounts"] if os.path.isfile(one["source"])}
    for number, one in enumerate(saved["files"]):
        if one["target"] not in taken:
            path = os.path.join(scratch, str(number))
            _create(path, one, base64.b64decode(one["content"]))
            yield {"Type": "bind", "Source": path, "Target": one["target"], "ReadOnly": True}


def _create(path: str, owner: Mapping[str, int], content: bytes | None) -> None:
    """Create a file, or without `content` a folder, with the owner and mode that it had."""
    if content is None:
        os.makedirs(path, exist_ok=True)
    else:
        with open(path, "wb") as file:
            file.write(content)
    os.chown(path, owner["uid"], owner["gid"])
    os.chmod(path, stat.S_IMODE(owner["mode"]))
