"""
The probes of what a manager needs to serve apps. Each returns a problem or "", and may hang like the part it probes.

None writes to the card or starts a program. None asks an app: one that crashes would crash on any other node too.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket
from pathlib import Path
from typing import Any
from urllib.parse import quote

from omega.apps.model import naming
from omega.apps.run import requirements, start_failure
from omega.system import dockerd, files, layout, local_api, mount_health, netns, routes

TIMEOUT = 10.0  # seconds
CONNECT_TIMEOUT = 2.0
# The second is that of a containerd that dockerd has started itself.
CONTAINERD_SOCKETS = ("/run/containerd/containerd.sock", "/run/docker/containerd/containerd.sock")
PROXY_SOCKET = "/var/lib/rpiomega/ingress/api/docker.sock"  # salt/ingress/proxy.sls
TRAEFIK = "rpiomega-ingress_traefik"
MIN_FREE = 32 << 20  # bytes, including root's reserve; ext4 counts up to 16 MiB as free that not even root gets
_SUPERBLOCK = 1 << 16  # the offset of btrfs's; an unwritten part of the pool would be read without the card
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"  # a server answers with its settings (RFC 9113, 3.4)
_CLOSED_PORT = 9
# The kinds of failed starts that another node may not share, such as for a taken port or a damaged image. A job that
# fails, or a dependency that is unhealthy, is not among them.
_START_FAILURES_OF_A_NODE = ("engine", "pull")


class DockerProbes:
    """The probes that ask dockerd. Only `engine` reports that it does not respond."""

    def __init__(self) -> None:
        self._node_id = ""  # remembered, because dockerd starts several programs for /info

    def engine(self) -> str:
        """Probe dockerd, containerd, and whether the swarm's leader would run a task on this node."""
        try:
            _get("/_ping")
        except OSError as error:
            return f"Docker does not respond ({error})"
        if not any(map(_speaks_http2, CONTAINERD_SOCKETS)):
            return "containerd does not respond"
        try:
            problem = self._membership_problem()
        except OSError:
            problem = "it does not reach the swarm's leader"
        if problem:
            self._node_id = ""  # it may join again under another ID
        return problem

    def _membership_problem(self) -> str:
        self._node_id = self._node_id or _get("/info")["Swarm"]["NodeID"]
        node = _get(f"/nodes/{self._node_id}") if self._node_id else None
        if not node:
            return "it is not in the swarm"
        if node["Spec"]["Availability"] == "drain":
            return "it is drained"
        if node["Status"]["State"] != "ready":
            return "the swarm's leader does not hear from it"
        return ""

    def overlay(self) -> str:
        """Probe the network between the ingress and the apps: from this node's Traefik to those of the others."""
        with contextlib.suppress(OSError):
            tasks = _get("/tasks", {"service": [TRAEFIK], "desired-state": ["running"]}) or []
            running = {task["NodeID"]: task for task in tasks if task["Status"]["State"] == "running"}
            own = running.pop(self._node_id, None)
            if not own or len(running) < 2:  # of two nodes, either could be at fault
                return ""
            pid = _pid(own["Status"]["ContainerStatus"]["ContainerID"])
            with netns.entered(netns.of_process(pid)):
                if not any(_is_reachable(_overlay_address(task)) for task in running.values()):
                    return "it reaches no other manager on the overlay network (UDP 4789, and 7946)"
        return ""

    def supervisor(self, app: str) -> str:
        """Probe the supervisor of an app that belongs on this node. It runs also while the app is stopped."""
        if not os.path.isdir(naming.gate_of(app)):  # it may wait for a disk or share that the standby has
            fault = requirements.worst_fault(requirements.current(app), requirements.QUICK_TIMEOUT)
            if fault and fault.blocks_data:
                return fault.message
        elif problem := _start_problem(app):
            return problem
        service_name = f"{app}_{naming.SUPERVISOR}"
        with contextlib.suppress(OSError):
            filters = {"label": [f"{dockerd.SERVICE_NAME}={service_name}"], "status": ["running"]}
            if containers := _get("/containers/json", filters):
                return "its supervisor hangs" if _is_proxy_stopped(_pid(containers[0]["Id"])) else ""
            service = _get(f"/services/{service_name}")  # a first deployment creates it last
            if service and dockerd.replicas(service["Spec"]):
                return "its supervisor is not running"
        return ""


def proxy() -> str:
    """Probe the proxy through which Traefik learns where the apps are. It refuses this request without dockerd."""
    try:
        local_api.request(PROXY_SOCKET, "GET", "/", TIMEOUT)
    except ConnectionError as error:
        return f"rpiomega-docker-proxy does not respond ({error})"
    return ""


def storage() -> str:
    """Probe the file systems of Docker and of the apps. A full pool is no problem: the app must run to delete data."""
    docker_root = dockerd.data_root(files.read(layout.DOCKER_CONFIG))
    system = (os.path.dirname(layout.APP_VERSIONS), docker_root)
    for folder in (*system, layout.APP_DATA, layout.POOL):
        try:
            # Linux asks for write access before it looks the name up, so this waits on a frozen file system, and
            # fails on a read-only one (fs/namei.c, do_unlinkat).
            files.remove(f"{folder}/.rpiomega-probe")
        except OSError as error:
            return f"it cannot write to {folder} ({error.strerror})"
    for folder in filter(os.path.isdir, system):
        usage = os.statvfs(folder)
        if usage.f_bfree * usage.f_frsize < MIN_FREE or (usage.f_files and not usage.f_ffree):
            return f"the file system of {folder} is full"
    return _card_problem()


def _start_problem(app: str) -> str:
    failure = start_failure.read(app)
    if failure and failure.kind in _START_FAILURES_OF_A_NODE:
        return f"Docker cannot start it ({failure.message})"
    return ""


def _card_problem() -> str:
    try:
        mount_health.read_uncached(layout.POOL_IMAGE, _SUPERBLOCK)
    except OSError as error:
        if error.errno == errno.EIO:  # otherwise there is no pool, or no direct I/O
            return f"it cannot read {layout.POOL_IMAGE} ({error.strerror})"
    return ""


def _get(path: str, filters: dict[str, list[str]] | None = None) -> Any:
    """Return a response of the Engine API; None for status 404. Raise OSError."""
    if not dockerd.is_running():
        raise OSError("it is not running")
    query = f"?filters={quote(json.dumps(filters))}" if filters else ""
    response = local_api.request(dockerd.SOCKET, "GET", path + query, TIMEOUT)
    if response.status not in (200, 404):
        raise OSError(response.message)
    return response.data if response.status == 200 else None


def _pid(container_id: str) -> int:
    container = _get(f"/containers/{container_id}/json")
    if not container:
        raise OSError("the container has ended")
    return int(container["State"]["Pid"])


def _speaks_http2(path: str) -> bool:
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as channel:
        channel.settimeout(TIMEOUT)
        channel.connect(path)
        channel.sendall(_HTTP2_PREFACE)
        return bool(channel.recv(1024))
    return False


def _is_proxy_stopped(pid: int) -> bool:
    """Return whether a signal has stopped the HAProxy in a container. Its own watchdog ends one that is stuck."""
    processes = Path(f"/proc/{pid}/root/proc").glob("[0-9]*/stat")
    return any(b" (haproxy) T " in stat.read_bytes() for stat in processes)


def _overlay_address(task: dict[str, Any]) -> str:
    addresses = {each["Network"]["Spec"]["Name"]: each["Addresses"][0] for each in task["NetworksAttachments"]}
    return str(addresses[routes.APPS_NETWORK].partition("/")[0])


def _is_reachable(address: str) -> bool:
    """Return whether the kernel at an address refuses a connection, which it does also for a hung container."""
    with socket.socket() as channel:
        channel.settimeout(CONNECT_TIMEOUT)
        return channel.connect_ex((address, _CLOSED_PORT)) == errno.ECONNREFUSED
