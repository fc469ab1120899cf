"""One virtual Pi: the container, its power switch, and when it counts as booted."""

from __future__ import annotations

import contextlib
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import docker
import docker.errors
from docker.models.containers import Container

from omega.core.polling import NotYet, TimedOut, until, with_status
from rpiomega_lab import engine, network
from rpiomega_lab.engine import LabError
from rpiomega_lab.image import archive
from rpiomega_lab.state import Lab

if TYPE_CHECKING:
    from collections.abc import Callable

BOOT_TIMEOUT = 180
OFF_TIMEOUT = 90
ANSWER_TIMEOUT = 15  # seconds for one request to the engine
DATA = ("/var/lib/docker", "/var/lib/containerd")
# Docker's default profiles forbid system calls and mounts that a board's systemd and dockerd need.
_OPEN = ["seccomp=unconfined", "apparmor=unconfined"]
_T = TypeVar("_T")


def container_name(lab: Lab, node: str) -> str:
    """Return the name of a node's container."""
    return f"{lab.network}-{node}"


def find(client: docker.DockerClient, lab: Lab, node: str) -> Container:
    """Return a node's container; raise LabError if the lab has no such node."""
    if node not in lab.node_names():
        raise LabError(f"{node} is no node of lab {lab.name}: it has {', '.join(lab.node_names())}")
    try:
        return client.containers.get(container_name(lab, node))
    except docker.errors.NotFound:
        raise LabError(f"{node} has no container: `rpiomega lab up --name {lab.name}` makes it") from None


def ensure(client: docker.DockerClient, lab: Lab, node: str, image: str) -> Container:
    """Create a node's container unless it is there, and switch it on."""
    with engine.explained(f"cannot start {node}"):
        try:
            container = client.containers.get(container_name(lab, node))
        except docker.errors.NotFound:
            container = _create(client, lab, node, image)
        if container.status != "running":
            container.start()
        return container


def wait_booted(lab: Lab, node: str, container: Container, timeout: float = BOOT_TIMEOUT) -> str:
    """Wait until systemd is up and pi can log in; return systemd's state (`running` or `degraded: units`).

    Raises LabError naming what was waited for and the last thing seen.
    """
    deadline = time.monotonic() + timeout
    state = _wait(timeout, f"{node}: systemd to finish booting", lambda: _systemd(container))
    _wait(deadline - time.monotonic(), f"{node}: SSH host keys", lambda: host_keys(container))
    return state


def wait_login(lab: Lab, node: str, timeout: float = 60) -> None:
    """Wait until pi can log in over SSH and become root without a password."""

    def login() -> tuple[bool, str]:
        done = subprocess.run(
            ["ssh", "-F", str(lab.ssh_config), "-o", "BatchMode=yes", "-o", "ConnectTimeout=5", node, "sudo -n true"],
            capture_output=True, text=True, timeout=30, check=False,
        )  # fmt: skip
        return (done.returncode == 0), (done.stderr.strip().splitlines() or ["no answer"])[-1]

    what = f"{node}: SSH login as pi"
    until(with_status(login), timeout, what, subprocess.TimeoutExpired, failure=lambda late: LabError(late.cause))


def host_keys(container: Container) -> tuple[list[str], str]:
    """Return the public SSH host keys of a node (empty while it has none), and the end of the output, for messages."""
    text = engine.run(container, "cat /etc/ssh/ssh_host_*_key.pub", check=False)
    keys = [" ".join(line.split()[:2]) for line in text.splitlines() if line.startswith(("ssh-", "ecdsa-"))]
    return keys, text[-120:]


def kill(container: Container) -> None:
    """Cut a node's power, and return once it is off.

    Docker 20.10 answers a kill only when the container has ended (moby, daemon/kill.go). If a reboot has just started
    the container again, the answer never comes. So a kill without an answer is sent again.

    Raises LabError naming the processes that have not ended after OFF_TIMEOUT seconds.
    """

    def off() -> bool:
        if _first_process(container) is None:
            return True
        with contextlib.suppress(TimeoutError):
            engine.ask(container, "POST", "kill", ANSWER_TIMEOUT)
        first = _first_process(container)
        if first is not None:
            raise NotYet(_processes(first) or "its container runs")
        return True

    def late(error: TimedOut) -> LabError:
        return LabError(error.cause, "a process in state D waits for its disk: see `dmesg`, then kill the node again")

    until(off, OFF_TIMEOUT, f"{container.name} to be off", TimeoutError, failure=late)


def _first_process(container: Container) -> int | None:
    """Return the ID of a container's first process, 0 while it restarts, None if it is off."""
    state = engine.ask(container, "GET", "json", ANSWER_TIMEOUT)["State"]
    return state["Pid"] if state["Running"] else None


def _processes(first: int) -> str:
    """Return three of the processes below `first` with their states (proc_pid_stat(5)), those in state D first."""
    known: dict[int, tuple[str, str, int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            before, _, after = path.read_text(errors="replace").rpartition(")")
            state, parent = after.split()[:2]
            known[int(path.parent.name)] = (state, before.partition("(")[2], int(parent))
    found = [first] if first in known else []
    for one in found:
        found += [number for number, (_, _, parent) in known.items() if parent == one]
    found.sort(key=lambda number: known[number][0] != "D")
    return ", ".join(f"{known[number][1]} ({number}) {known[number][0]}" for number in found[:3])


def remove(client: docker.DockerClient, container: Container) -> None:
    """Remove a node with its disks."""
    with engine.explained(f"cannot remove {container.name}"):
        container.remove(force=True, v=True)
        _erase(client, container.name)


def _erase(client: docker.DockerClient, name: str) -> None:
    """Remove the volumes of a node's container."""
    for volume in _volumes(name):
        with contextlib.suppress(docker.errors.NotFound):
            client.volumes.get(volume).remove(force=True)


def _create(client: docker.DockerClient, lab: Lab, node: str, image: str) -> Container:
    name, address = container_name(lab, node), lab.leased_address(node)
    # If a container was removed by hand, its volumes still have that cluster's data; a new board has an empty card.
    _erase(client, name)
    modern = docker.utils.version_gte(client.api.api_version, "1.44")
    endpoint = client.api.create_endpoint_config(
        ipv4_address=address, **({"mac_address": network.mac(address)} if modern else {})
    )
    host = client.api.create_host_config(
        cap_add=sorted(set(engine.CAPABILITIES) - set(engine.missing_capabilities())),
        security_opt=_OPEN,
        device_cgroup_rules=["a *:* rwm"],
        tmpfs={"/run": "exec,mode=755", "/run/lock": "exec,mode=1777", "/tmp": "exec,mode=1777"},
        binds={volume: {"bind": path} for volume, path in zip(_volumes(name), DATA, strict=True)},
        # A reboot kills PID 1, which Docker sees as a failure: on-failure is what switches the board on again. After a
        # poweroff it stays off (files/provision-pi.sh).
        restart_policy={"Name": "on-failure"},
        log_config=docker.types.LogConfig(type="json-file", config={"max-size": "2m"}),
        network_mode=lab.network,
    )
    host |= {"MaskedPaths": [], "ReadonlyPaths": [], "CgroupnsMode": "private"}
    created = client.api.create_container(
        image,
        ["/usr/local/sbin/pi-init"],
        name=name,
        hostname="raspberrypi",
        tty=True,
        environment={"container": "docker", "RPIOMEGA_CGROUP": f"rpiomega-lab/{lab.name}/{node}"},
        labels={engine.LABEL: lab.name, "rpiomega.node": node},
        stop_signal="SIGRTMIN+3",
        host_config=host,
        networking_config=client.api.create_networking_config({lab.network: endpoint}),
        **({} if modern else {"mac_address": network.mac(address)}),
    )
    container = client.containers.get(created["Id"])
    keys = {".ssh": None, ".ssh/authorized_keys": Path(f"{lab.key}.pub").read_bytes()}
    container.put_archive("/home/pi", archive(keys, mode=0o600, owner=1000))
    return container


def _volumes(name: str) -> list[str]:
    return [f"{name}{path.replace('/', '-')}" for path in DATA]


def _systemd(container: Container) -> tuple[str, str]:
    container.reload()
    if container.status != "running":
        tail = container.logs(tail=5).decode(errors="replace").strip().replace("\n", " | ")
        raise LabError(f"{container.name} stopped while booting; its console ends with: {tail[-300:]}")
    seen = engine.run(container, ["systemctl", "is-system-running"], check=False).splitlines()
    state = seen[-1] if seen else "no answer"
    if state == "degraded":
        failed = engine.run(container, "systemctl --failed --plain --no-legend | cut -d' ' -f1", check=False)
        return f"degraded: {' '.join(failed.split())}", state
    return ("running" if state == "running" else ""), state


def _wait(timeout: float, what: str, probe: Callable[[], tuple[_T, str]]) -> _T:
    return until(with_status(probe), timeout, what, failure=lambda late: LabError(late.cause))
