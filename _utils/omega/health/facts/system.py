"""Facts about a board's kernel, power supply, clock, name resolution and other software."""

from __future__ import annotations

import contextlib
import platform
import re
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Optional
from urllib.parse import urlsplit

from omega.agent.board import Board
from omega.board import throttling, usage
from omega.board.clock import Clock
from omega.board.cmdline import Cmdline
from omega.system import apt_sources

UNITS = ("docker", "salt-minion")
# Path -> software that competes for ports, iptables rules or containers.
CONFLICTING_SOFTWARE = {
    "/usr/local/bin/k3s": "k3s",
    "/etc/kubernetes/kubelet.conf": "Kubernetes (kubelet)",
    "/snap/bin/microk8s": "MicroK8s",
    "/snap/bin/docker": "Docker as a snap",
    "/usr/bin/nomad": "Nomad",
}


@dataclass(frozen=True)
class BootFacts:
    """The running kernel and the system's architecture.

    :param memory_cgroup: whether the running kernel has the memory controller
    :param machine: the kernel's architecture, as `uname -m` prints it
    :param userland: the architecture of the packages, such as arm64 or armhf
    """

    memory_cgroup: bool
    machine: str
    userland: str


@dataclass(frozen=True)
class PowerFacts:
    """The firmware's throttling bits (0 without such a firmware), and the temperature (None without a sensor)."""

    throttled: int
    celsius: Optional[float]


@dataclass(frozen=True)
class ClockFacts:
    """Whether the clock is synchronised, and by how many seconds it is ahead of the workstation's."""

    synchronised: bool
    offset: float


def boot(board: Board) -> BootFacts:
    """Return the facts about the running kernel and the architecture."""
    return BootFacts(Cmdline().on(board).effective(), platform.machine(), board.architecture())


def power(board: Board) -> PowerFacts:
    """Return the throttling bits and the temperature."""
    output = board.shell.run(["vcgencmd", "get_throttled"]).output if board.has("vcgencmd") else ""
    throttled = re.search(r"throttled=(0x[0-9a-fA-F]+)", output)
    mask = 0
    if throttled:
        mask = int(throttled[1], 16)
    else:
        with contextlib.suppress(OSError, ValueError):
            mask = throttling.under_voltage_alarm(Path(board.path("/sys"))) or 0
    return PowerFacts(mask, usage.temperature(board))


def clock(board: Board) -> ClockFacts:
    """Return the state of the clock."""
    state = board.shell.run(["timedatectl", "show"]).values
    return ClockFacts(state.get("NTPSynchronized") == "yes", Clock().on(board).result())


def dns_error(board: Board, apt_proxy: str) -> str:
    """Resolve the host of the apt proxy, or else of the first package source; return the error, or ""."""
    urls = [apt_proxy]
    for path, text in apt_sources.read(board.root).items():
        urls += [uri for entry in apt_sources.entries(path, text) if entry.enabled for uri in entry.uris]
    host = next((urlsplit(url).hostname for url in urls if url.startswith("http")), None)
    if not host:
        return ""
    try:
        socket.getaddrinfo(host, None)
    except OSError as error:
        servers = re.findall(r"^nameserver\s+(\S+)", board.read("/etc/resolv.conf") or "", re.MULTILINE)
        return f"cannot resolve {host}: {error.strerror} (name servers: {', '.join(servers) or 'none'})"
    return ""


def vxlan_error(board: Board) -> str:
    """Create a VXLAN device in a temporary network namespace; return the error, or ""."""
    result = board.shell.run(["unshare", "-n", "ip", "link", "add", "probe", "type", "vxlan", "id", "1"])
    return result.last if result.code else ""


def has_ipvs(board: Board) -> bool:
    """Return whether IPVS is loaded or loadable."""
    if board.exists("/proc/net/ip_vs"):
        return True
    return board.has("modprobe") and board.shell.run(["modprobe", "--dry-run", "--quiet", "ip_vs"]).code == 0


def stopped_units(board: Board) -> dict[str, str]:
    """Return unit -> state for those of UNITS that are installed, but neither running nor starting."""
    stopped = {}
    for unit, values in board.units(UNITS, ["LoadState", "ActiveState"]).items():
        if values.get("LoadState") == "loaded" and values["ActiveState"] not in ("active", "activating"):
            stopped[unit] = values["ActiveState"]
    return stopped


def conflicting_software(board: Board) -> list[str]:
    """Return the names of the installed CONFLICTING_SOFTWARE."""
    return [name for path, name in CONFLICTING_SOFTWARE.items() if board.exists(path)]
