"""
Preflight checks for joining a swarm: ports, address, disk space, kernel modules and firewall backend.

7946/udp and 4789/udp cannot be probed, because their listeners ignore unknown senders. Only traffic in an overlay
network proves that they are open.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from omega.board.docker import config, engine_compatibility
from omega.system import files, layout
from omega.system.polling import until_clear

if TYPE_CHECKING:
    from omega.cluster.swarm.api import LocalNode

CONTROL, GOSSIP = 2377, 7946
GOSSIP_TIMEOUT = 15.0  # seconds; an engine listens within a second of its election (measured on 26.1.5)
CONNECT_TIMEOUT = 3.0  # seconds; a Wi-Fi link with loss needs more than one SYN


def split(address: str, port: int = CONTROL) -> tuple[str, int]:
    """Return (host, port) of "host", "host:port" or "[v6]:port"."""
    host, colon, tail = address.rpartition(":")
    if colon and tail.isdigit() and (host.startswith("[") or ":" not in host):
        return host.strip("[]"), int(tail)
    return address.strip("[]"), port


def with_port(address: str) -> str:
    """Return `address` as host:port, with the swarm port as the default."""
    host, port = split(address)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def unreachable(address: str, port: int, timeout: float = CONNECT_TIMEOUT) -> str:
    """Probe a TCP port; return why it is unreachable, or "". A port in `address` is ignored."""
    host = split(address)[0]
    where = f"{host}:{port}/tcp"
    try:
        socket.create_connection((host, port), timeout).close()
    except socket.timeout:
        return f"{where} timed out after {timeout:g} s (blocked by a firewall, or the host is down)"
    except ConnectionRefusedError:
        return f"{where} refused the connection (nothing listens there)"
    except OSError as error:
        return f"{where} is not reachable ({error.strerror or error})"
    return ""


def gossip_closed(address: str) -> str:
    """Wait for the gossip port of an engine that has just started; return why it is closed, or ""."""
    return until_clear(lambda: unreachable(address, GOSSIP), GOSSIP_TIMEOUT) or ""


def manager_unreachable(address: str, timeout: float = CONNECT_TIMEOUT) -> str:
    """Probe the swarm port and the gossip port of a manager; return why one is unreachable, or ""."""
    port = split(address)[1]
    return unreachable(address, port, timeout) or unreachable(address, GOSSIP, timeout)


def managers_unreachable(addresses: Collection[str], timeout: float = CONNECT_TIMEOUT) -> dict[str, str]:
    """Probe managers in parallel; return {address: why it is unreachable, or ""} in the given order."""
    if not addresses:
        return {}
    with ThreadPoolExecutor(len(addresses)) as pool:
        problems = pool.map(lambda address: manager_unreachable(address, timeout), addresses)
        return dict(zip(addresses, problems))


def not_dialable(addresses: Mapping[str, str], timeout: float = CONNECT_TIMEOUT) -> dict[str, str]:
    """
    Probe manager candidates in parallel; return {name: why it cannot be promoted, or ""}.

    The swarm port must not be filtered, though nothing listens on it before the promotion. 7946/tcp must be open.

    :param addresses: {name: address}
    """

    def problem(address: str) -> str:
        closed = unreachable(address, split(address)[1], timeout)
        return "" if "refused" in closed else closed

    if not addresses:
        return {}
    with ThreadPoolExecutor(len(addresses)) as pool:
        found = pool.map(lambda each: problem(each) or unreachable(each, GOSSIP, timeout), addresses.values())
        return dict(zip(addresses, found))


def has_address(host: str) -> bool | None:
    """Return whether a local interface has the IP address `host`; None if unknown or if `host` is no IP address."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.inet_pton(family, host)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
            probe.connect(probe.getsockname())  # with ip_nonlocal_bind, which an app's address sets, only this fails
        return True
    except OSError as error:
        return False if error.errno in (errno.EADDRNOTAVAIL, errno.ENETUNREACH) else None


def address_towards(host: str) -> str:
    """Return the source address that this host uses to reach `host`, or "" without a route. Sends no packet."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, GOSSIP))
            return probe.getsockname()[0]
    except OSError:
        return ""


def answering(addresses: Mapping[str, str], timeout: float = 1.0) -> tuple[str, ...]:
    """Return the names in {name: address} that accept connections on the swarm port."""
    if not addresses:
        return ()
    with ThreadPoolExecutor(len(addresses)) as pool:
        results = pool.map(lambda address: unreachable(address, split(address)[1], timeout), addresses.values())
        return tuple(name for name, problem in zip(addresses, results) if not problem)


def host_problems(local: LocalNode, min_free_mb: int = 0, root: str = "/") -> tuple[list[str], list[str]]:
    """
    Return (problems, warnings) of this host. A problem prevents swarm membership; a warning limits a feature.

    :param min_free_mb: MiB that must be free in the engine's data directory
    :param root: directory that contains etc, run, sys and lib/modules
    """
    problems = []
    warnings = []
    settings = _settings(root)
    for key, why, hint in engine_compatibility.problems(settings, local.engine):
        where = f"{key} in {layout.DOCKER_CONFIG}" if key in settings else f"{key} of the engine (`docker info`)"
        problems.append(f"{where}: {why}; {hint}, and restart Docker")
    folders = [local.data_root]
    if local.image_root:
        folders.append(local.image_root)
    problems += filter(None, [space_problem(folder, min_free_mb) for folder in folders])
    if not _has_vxlan(root):
        problems.append(
            "the kernel has no vxlan module, so overlay networks cannot work: install the package with the "
            "kernel's extra modules (Ubuntu: linux-modules-extra-raspi) and reboot"
        )
    # In a container, such as a virtual Pi, the host's kernel decides.
    if "memory" in local.warnings and not os.path.exists(os.path.join(root, "run/systemd/container")):
        warnings.append(
            "the memory cgroup is off, so memory limits do not work: add `cgroup_enable=memory cgroup_memory=1` to "
            "the kernel command line (`rpiomega bootstrap` does) and reboot"
        )
    return problems, warnings


def space_problem(folder: str, min_free_mb: int) -> str:
    """Return a message if the file system of `folder` has less than `min_free_mb` MiB free, otherwise ""."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return ""
    free = disk.f_bavail * disk.f_frsize // 2**20
    if free >= min_free_mb:
        return ""
    return (
        f"only {free} MiB are free in {folder}, and a full disk on a manager can stop the swarm: free at least "
        f"{min_free_mb} MiB (see `docker system df`; site key swarm.min_free_mb)"
    )


def _settings(root: str) -> dict[str, Any]:
    """Return the settings in daemon.json, which the running engine may not have loaded yet."""
    try:
        return config.parse(layout.DOCKER_CONFIG, files.read(os.path.join(root, layout.DOCKER_CONFIG.lstrip("/"))))
    except (OSError, config.ConfigError):
        return {}


def _has_vxlan(root: str) -> bool:
    """Return whether vxlan is loaded, built in or loadable; True also where the kernel's module lists are missing."""
    if os.path.isdir(os.path.join(root, "sys/module/vxlan")):
        return True
    folder = os.path.join(root, "lib/modules", os.uname().release)
    names = [os.path.join(folder, name) for name in ("modules.builtin", "modules.dep")]
    lists = [name for name in names if os.path.exists(name)]
    if not lists:
        return True
    for name in lists:
        with open(name, encoding="utf-8", errors="replace") as file:
            if any("/vxlan.ko" in line for line in file):
                return True
    return False
