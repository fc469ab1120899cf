"""One virtual Pi: create its container, wait for it to boot, power it off, remove it."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import docker
import docker.errors
from docker.models.containers import Container

from omega.system.polling import PAUSE, NotYet, TimedOut, until, with_status
from rpiomega_lab import engine, machine, network, remote
from rpiomega_lab.engine import LabError
from rpiomega_lab.image import archive
from rpiomega_lab.state import Lab

if TYPE_CHECKING:
    from collections.abc import Callable

BOOT_TIMEOUT = 180
OFF_TIMEOUT = 90
MACHINE_PAUSE = 10  # seconds between probes of a booting machine, on which an SSH login is expensive
REQUEST_TIMEOUT = 15  # seconds for one request to the engine
CPU_PERIOD = 100_000  # microseconds, as with `docker run --cpus`
# For the image files of a node's disks: `lab save` keeps a file sparse in a volume, but not in the node's own files.
DISKS = "/var/lib/lab-disks"
DATA = ("/var/lib/docker", "/var/lib/containerd", DISKS)
USB_PORT = "/var/lib/lab-usb"  # a volume that the nodes of a lab share; see usb_disk.py
CONSOLE_LOG = docker.types.LogConfig(type="json-file", config={"max-size": "2m"})
# Docker's default profiles forbid system calls and mounts that a board's systemd and dockerd need.
_UNCONFINED = ["seccomp=unconfined", "apparmor=unconfined"]
_T = TypeVar("_T")


def container_name(lab: Lab, node: str) -> str:
    """Return the name of a node's container."""
    return f"{lab.network}-{node}"


def find(client: docker.DockerClient, lab: Lab, node: str) -> Container:
    """Return a node's container; raise LabError if the lab has no such node."""
    if node not in lab.node_names():
        raise LabError(f"{node} is not a node of lab {lab.name}; its nodes are {', '.join(lab.node_names())}")
    try:
        return client.containers.get(container_name(lab, node))
    except docker.errors.NotFound:
        raise LabError(f"{node} has no container: run `rpiomega lab up --name {lab.name}`") from None


def ensure(client: docker.DockerClient, lab: Lab, node: str, image: str) -> Container:
    """Create a node's container unless it exists, set its CPU quota, and start it."""
    with engine.translate_errors(f"cannot start {node}"):
        try:
            container = client.containers.get(container_name(lab, node))
        except docker.errors.NotFound:
            container = _create(client, lab, node, image)
        _set_cpu_quota(container, lab.cpus)
        if container.status != "running":
            container.start()
        return container


def _set_cpu_quota(container: Container, cpus: float) -> None:
    """Limit all processes of a node, including its containers, to `cpus` cores; 0 removes the limit.

    With cgroup v2, the node's cgroups are children of the container's. With cgroup v1, the node sees only the v2
    hierarchy (files/pi-init), so no process can leave the container's cgroup of the v1 `cpu` controller.
    """
    quota = round(cpus * CPU_PERIOD)
    if quota != max(container.attrs["HostConfig"]["CpuQuota"], 0):
        # Docker ignores 0 in an update, so a limit that was set as NanoCpus could never be removed.
        container.update(cpu_period=CPU_PERIOD, cpu_quota=quota or -1)


def wait_booted(lab: Lab, node: str, container: Container, timeout: float = BOOT_TIMEOUT) -> str:
    """Wait until systemd is up and the SSH host keys exist; return systemd's state (`running` or `degraded: units`).

    :raises LabError: after `timeout` seconds, or if the container stops
    """

    def booted() -> tuple[str, str]:
        _check_running(container)
        state = systemd_state(lab, node, container)
        if state == "degraded":
            failed = _run(lab, node, container, "systemctl --failed --plain --no-legend | cut -d' ' -f1")
            return f"degraded: {' '.join(failed.split())}", state
        return ("running" if state == "running" else ""), state

    description = f"{node}: systemd to finish booting (console: `docker logs {container.name}`)"
    state = _wait(lab.timeout(timeout), description, booted, MACHINE_PAUSE if node in lab.machines else PAUSE)
    wait_host_keys(lab, node, container)
    return state


def systemd_state(lab: Lab, node: str, container: Container) -> str:
    """Return the output of `systemctl is-system-running` on a node that is switched on, or "no answer"."""
    lines = _run(lab, node, container, "systemctl is-system-running").splitlines()
    return lines[-1] if lines else "no answer"


def _run(lab: Lab, node: str, container: Container, command: str) -> str:
    """Return the output of a shell command that may fail. On a machine it runs as pi, over SSH."""
    if node in lab.machines:
        return remote.run(lab, node, command, check=False)
    return engine.run(container, command, check=False)


def wait_host_keys(lab: Lab, node: str, container: Container) -> list[str]:
    """Return the public SSH host keys of a node, as soon as it has them. Raise LabError if the container stops."""
    root = machine.CARD if node in lab.machines else ""

    def probe() -> tuple[list[str], str]:
        _check_running(container)
        text = engine.run(container, f"cat {root}/etc/ssh/ssh_host_*_key.pub", check=False)
        keys = [" ".join(line.split()[:2]) for line in text.splitlines() if line.startswith(("ssh-", "ecdsa-"))]
        # ssh-keygen -A generates this type last.
        return (keys if any(key.startswith("ssh-ed25519") for key in keys) else []), text[-120:]

    return _wait(lab.timeout(BOOT_TIMEOUT), f"{node}: SSH host keys", probe)


def wait_login(lab: Lab, node: str, timeout: float = 60) -> None:
    """Wait until pi can log in over SSH and become root without a password."""

    def login() -> tuple[bool, str]:
        process = subprocess.run(
            remote.argv(lab, node, "sudo -n true"),
            capture_output=True, text=True, timeout=lab.timeout(30), check=False,
        )  # fmt: skip
        return (process.returncode == 0), (process.stderr.strip().splitlines() or ["no answer"])[-1]

    description = f"{node}: SSH login as pi"
    until(
        with_status(login),
        lab.timeout(timeout),
        description,
        subprocess.TimeoutExpired,
        failure=lambda error: LabError(error.message),
    )


def kill(container: Container) -> None:
    """Cut a node's power, and return once it is off.

    Docker 20.10 responds to a kill only after the container has exited (moby, daemon/kill.go). If a reboot has just
    restarted the container, the response never comes, so a kill that times out is sent again.

    :raises LabError: with the processes that are still running after OFF_TIMEOUT seconds
    """

    def off() -> bool:
        if _init_pid(container) is None:
            return True
        with contextlib.suppress(TimeoutError):
            engine.request(container, "POST", "kill", REQUEST_TIMEOUT)
        init_pid = _init_pid(container)
        if init_pid is not None:
            raise NotYet(_processes(init_pid) or "its container is running")
        return True

    def timed_out(error: TimedOut) -> LabError:
        return LabError(error.message, "a process in state D waits for its disk: see `dmesg`, then kill the node again")

    until(off, OFF_TIMEOUT, f"{container.name} to be off", TimeoutError, failure=timed_out)


def _init_pid(container: Container) -> int | None:
    """Return the PID of a container's init process, 0 while it restarts, None if it is off."""
    state = engine.request(container, "GET", "json", REQUEST_TIMEOUT)["State"]
    return state["Pid"] if state["Running"] else None


def _processes(init_pid: int) -> str:
    """Return three of the processes below `init_pid` with their states (proc_pid_stat(5)), those in state D first."""
    processes: dict[int, tuple[str, str, int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            before, _, after = path.read_text(errors="replace").rpartition(")")
            state, parent = after.split()[:2]
            processes[int(path.parent.name)] = (state, before.partition("(")[2], int(parent))
    tree = [init_pid] if init_pid in processes else []
    for pid in tree:
        tree += [number for number, (_, _, parent) in processes.items() if parent == pid]
    tree.sort(key=lambda number: processes[number][0] != "D")
    return ", ".join(f"{processes[number][1]} ({number}) {processes[number][0]}" for number in tree[:3])


def remove(client: docker.DockerClient, container: Container) -> None:
    """Remove a node with its disks."""
    with engine.translate_errors(f"cannot remove {container.name}"):
        try:
            container.remove(force=True, v=True)
        except docker.errors.APIError as error:
            if error.status_code not in (404, 409):  # a provider's stand-in may be removing its instance
                raise
            with contextlib.suppress(docker.errors.NotFound):
                container.wait(condition="removed", timeout=OFF_TIMEOUT)
        _remove_volumes(client, container.name)


def _remove_volumes(client: docker.DockerClient, name: str) -> None:
    """Remove the volumes of a node's container."""
    for volume in _volumes(name):
        with contextlib.suppress(docker.errors.NotFound):
            client.volumes.get(volume).remove(force=True)


def _create(client: docker.DockerClient, lab: Lab, node: str, image: str) -> Container:
    name = container_name(lab, node)
    address = lab.leased_address(node)
    # If a container was removed by hand, its volumes still have that cluster's data; a new board has an empty card.
    _remove_volumes(client, name)
    modern = docker.utils.version_gte(client.api.api_version, "1.44")
    endpoint = client.api.create_endpoint_config(
        ipv4_address=address, **({"mac_address": network.mac(address)} if modern else {})
    )
    if node in lab.machines:
        root = machine.CARD
        settings = machine.settings(client, lab.machines[node])
    else:
        root = ""
        settings = container_settings(client, lab, node)
        settings["host_config"]["Binds"].append(f"{lab.network}-usb:{USB_PORT}")
    settings["host_config"] |= {"LogConfig": CONSOLE_LOG, "NetworkMode": lab.network}
    created = client.api.create_container(
        image,
        name=name,
        hostname="raspberrypi",
        labels={engine.LABEL: lab.name, "rpiomega.node": node},
        networking_config=client.api.create_networking_config({lab.network: endpoint}),
        **settings,
        **({} if modern else {"mac_address": network.mac(address)}),
    )
    container = client.containers.get(created["Id"])
    authorize_key(lab, container, root)
    return container


def authorize_key(lab: Lab, container: Container, root: str = "") -> None:
    """Let the lab's key log in as pi. `root`: the folder of the container that holds the node's files."""
    keys = {".ssh": None, ".ssh/authorized_keys": Path(f"{lab.key}.pub").read_bytes()}
    container.put_archive(f"{root}/home/pi", archive(keys, mode=0o600, owner=1000))


def container_settings(client: docker.DockerClient, lab: Lab, node: str) -> dict[str, Any]:
    """Return the arguments of `create_container` for a node that shares the host's kernel."""
    volumes = _volumes(container_name(lab, node))
    host = client.api.create_host_config(
        cap_add=sorted(set(engine.CAPABILITIES) - set(engine.missing_capabilities())),
        security_opt=_UNCONFINED,
        device_cgroup_rules=["a *:* rwm"],
        tmpfs={"/run": "exec,mode=755", "/run/lock": "exec,mode=1777", "/tmp": "exec,mode=1777"},
        binds={volume: {"bind": path} for volume, path in zip(volumes, DATA, strict=True)},
        # A reboot kills PID 1, which Docker sees as a failure: on-failure is what restarts the board. After a
        # poweroff it stays off (files/provision-pi.sh).
        restart_policy={"Name": "on-failure"},
    )
    host |= {"MaskedPaths": [], "ReadonlyPaths": [], "CgroupnsMode": "private"}
    return {
        "command": ["/usr/local/sbin/pi-init"],
        "tty": True,
        "environment": {"container": "docker", "RPIOMEGA_CGROUP": f"rpiomega-lab/{lab.name}/{node}"},
        "stop_signal": "SIGRTMIN+3",
        "host_config": host,
    }


def _volumes(name: str) -> list[str]:
    return [f"{name}{path.replace('/', '-')}" for path in DATA]


def _check_running(container: Container) -> None:
    container.reload()
    if container.status != "running":
        tail = container.logs(tail=5).decode(errors="replace").strip().replace("\n", " | ")
        raise LabError(f"{container.name} stopped while booting; its console ends with: {tail[-300:]}")


def _wait(timeout: float, description: str, probe: Callable[[], tuple[_T, str]], pause: float = PAUSE) -> _T:
    return until(with_status(probe), timeout, description, pause=pause, failure=lambda error: LabError(error.message))
