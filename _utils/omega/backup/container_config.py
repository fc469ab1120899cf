"""Records a container's configuration with its dump, so that `omega.backup.restore.standalone` can run a copy of it.

The record includes the container's environment and secrets, so it must be stored only in the encrypted snapshot.
"""

from __future__ import annotations

import base64
import contextlib
import os
import stat
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from omega.board.docker.engine import api_errors
from omega.system import files, mounts, service_data

if TYPE_CHECKING:
    from docker import DockerClient

CONFIG = ("Hostname", "User", "Env", "Entrypoint", "Cmd", "WorkingDir", "StopSignal", "Tty", "OpenStdin")
HOST_CONFIG = ("GroupAdd", "Init", "ShmSize", "Tmpfs", "Ulimits")
_LISTEN = "0A"  # socket state in /proc/net/tcp; see proc_net(5)
_LOOPBACK = ("0100007F", "00000000000000000000000001000000")


def describe(client: DockerClient, container_id: str) -> dict[str, Any]:
    """Return the JSON-serializable configuration needed to recreate a running container on a new node.

    :raises EngineError: the container no longer exists, or Docker does not respond
    """
    with api_errors(f"cannot inspect container {container_id[:12]}", "see `docker ps`"):
        info = client.api.inspect_container(container_id)
        config = info["Config"]
        host = info["HostConfig"]
        pid = pid_of(info)
        requested = {mount["Target"]: mount for mount in host.get("Mounts") or ()}
        return {
            "name": info["Name"].lstrip("/"),
            "image": (config.get("Labels") or {}).get(service_data.IMAGE_LABEL) or config["Image"],
            "image_id": info["Image"],
            "config": {key: config.get(key) for key in CONFIG},
            "host_config": {key: host.get(key) for key in HOST_CONFIG},
            "stop_timeout": config.get("StopTimeout") or 0,
            "mounts": [_describe_mount(mount, requested.get(mount["Destination"], {})) for mount in info["Mounts"]],
            "files": list(_read_secrets(pid)),
            "program": executable_name(pid),
            "ports": listening_ports(pid),
        }


def pid_of(info: Mapping[str, Any]) -> int:
    """Return the PID of an inspected container's main process as seen in this /proc, or 0 if it is not running.

    A Docker daemon in its own PID namespace reports a different PID (NSpid in proc_pid_status(5)).
    """
    reported = str(info["State"]["Pid"])
    if reported == "0":
        return 0
    all_pids = filter(str.isdigit, os.listdir("/proc"))
    for pid in (reported, *all_pids):
        with contextlib.suppress(OSError):
            numbers = (files.read(f"/proc/{pid}/status") or "").partition("NSpid:")[2].partition("\n")[0].split()
            if reported in numbers and info["Id"] in (files.read(f"/proc/{pid}/cgroup") or ""):
                return int(pid)
    return int(reported)


def _describe_mount(mount: Mapping[str, Any], requested: Mapping[str, Any]) -> dict[str, Any]:
    entry = {"type": mount["Type"], "source": mount.get("Name") or mount["Source"], "target": mount["Destination"]}
    entry.update(read_only=not mount["RW"], subpath=(requested.get("VolumeOptions") or {}).get("Subpath") or "")
    try:
        return {**entry, **_ownership(os.stat(os.path.normpath(os.path.join(mount["Source"], entry["subpath"]))))}
    except OSError:  # tmpfs or a plugin volume
        return {**entry, "uid": 0, "gid": 0, "mode": stat.S_IFDIR | 0o755}


def _ownership(status: os.stat_result) -> dict[str, int]:
    return {"uid": status.st_uid, "gid": status.st_gid, "mode": status.st_mode}


def _read_secrets(pid: int) -> Iterator[dict[str, Any]]:
    """Yield a task's secrets and configs. Docker does not list them as mounts; they are single files on a tmpfs."""
    try:
        mounted = mounts.table(str(pid))
    except FileNotFoundError:  # the task has ended
        return
    for target, mount in mounted.items():
        if mount.kind != "tmpfs" or target.startswith(("/proc/", "/sys/", "/dev/")):
            continue
        path = f"/proc/{pid}/root{target}"
        if not os.path.isfile(path):
            continue
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            # Check the device: a symlink created by the container could point to a file on the node.
            if f"{os.major(status.st_dev)}:{os.minor(status.st_dev)}" == mount.device:
                yield {"target": target, "content": base64.b64encode(file.read()).decode(), **_ownership(status)}


def executable_name(pid: int) -> str:
    with contextlib.suppress(OSError):
        return os.path.basename(os.readlink(f"/proc/{pid}/exe"))
    return ""


def listening_ports(pid: int) -> dict[str, list[int]]:
    """Return the listening TCP ports in a process's network namespace: {"public": on all addresses, "loopback"}."""
    lines = [line for name in ("tcp", "tcp6") for line in (files.read(f"/proc/{pid}/net/{name}") or "").splitlines()]
    listening = [row[1].split(":") for row in map(str.split, lines) if row[3] == _LISTEN]
    return {
        "public": sorted({int(port, 16) for address, port in listening if not address.strip("0")}),
        "loopback": sorted({int(port, 16) for address, port in listening if address in _LOOPBACK}),
    }
