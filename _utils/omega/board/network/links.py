"""Reads interfaces, addresses and routes from the kernel."""

from __future__ import annotations

import contextlib
import glob
import ipaddress
import json
import os
import re
import socket
import struct
from dataclasses import dataclass

from omega.agent.board import Board
from omega.system import process
from omega.system.errors import Failure

SYSFS = "/sys/class/net"
ARPHRD_ETHER = "1"
# The DEVTYPE of an Ethernet interface, a Wi-Fi interface, and a port of a switch chip.
_SUPPORTED_TYPES = ("", "wlan", "dsa")
# Name prefixes of container, tunnel and bridge interfaces, which are never the board's uplink.
_VIRTUAL = ("lo", "docker", "veth", "br-", "virbr", "vxlan", "flannel", "cni", "tun", "tap", "wg", "dummy")


@dataclass(frozen=True)
class Address:
    """An IPv4 address of an interface; `dynamic` is true for a DHCP lease."""

    address: str
    prefix: int
    dynamic: bool

    @property
    def network(self) -> ipaddress.IPv4Network:
        """Return the network the address is in."""
        return ipaddress.IPv4Interface((self.address, self.prefix)).network

    def __str__(self) -> str:
        return f"{self.address}/{self.prefix}" + (" (DHCP)" if self.dynamic else "")


def all_interfaces() -> list[str]:
    """Return the names of all interfaces."""
    return sorted(name for _, name in socket.if_nameindex())


def is_physical(interface: str) -> bool:
    """Return whether an interface can be the board's uplink, judging by its name."""
    return not interface.startswith(_VIRTUAL)


def drivers(board: Board) -> dict[str, str]:
    """Return interface -> name of its kernel driver; "" for a virtual interface, which has no device."""
    found = {}
    for folder in board.glob(f"{SYSFS}/*"):
        driver = re.search(r"^DRIVER=(.*)$", board.read(f"{folder}/device/uevent") or "", re.MULTILINE)
        found[os.path.basename(folder)] = driver[1] if driver else ""
    return found


def check_supported(board: Board, interface: str) -> None:
    """Raise Failure unless the interface is a plain Ethernet or Wi-Fi interface.

    Source: the kernel's Documentation/ABI/testing/sysfs-class-net.
    """
    folder = f"{SYSFS}/{interface}"
    uevent = dict(line.partition("=")[::2] for line in (board.read(f"{folder}/uevent") or "").splitlines())
    device_type = uevent.get("DEVTYPE", "")
    if board.exists(f"{folder}/master"):
        reason = f"is a port of {os.path.basename(os.readlink(board.path(f'{folder}/master')))}"
    elif device_type not in _SUPPORTED_TYPES:
        reason = f"is a {device_type} device"
    elif (board.read(f"{folder}/type") or "").strip() != ARPHRD_ETHER:
        reason = "is not an Ethernet or Wi-Fi interface"
    else:
        return
    hint = "set another `interface` for the node, or `network.manage: false`, in the site file"
    raise Failure(f"{interface} {reason}; rpiomega cannot set its address", hint)


def addresses(board: Board, interface: str) -> list[Address]:
    """Return the global IPv4 addresses of an interface."""
    result = process.must(["ip", "-j", "-4", "addr", "show", "dev", interface], "install iproute2")
    found = json.loads(result.stdout or "[]")
    return [
        Address(info["local"], info["prefixlen"], bool(info.get("dynamic")))
        for link in found
        for info in link.get("addr_info", [])
        if info.get("scope") == "global"
    ]


def default_routes(board: Board) -> list[tuple[str, str]]:
    """Return (gateway, interface) of every default route, the preferred one first."""
    found = []
    for line in (board.read("/proc/net/route") or "").splitlines()[1:]:
        # Iface Destination Gateway Flags RefCnt Use Metric Mask ...: addresses are hexadecimal, in host byte order.
        name, target, gateway, _, _, _, metric, mask = line.split()[:8]
        if target == mask == "00000000":
            address = socket.inet_ntoa(struct.pack("=I", int(gateway, 16)))
            found.append((int(metric), address, name))
    return [(gateway, name) for _, gateway, name in sorted(found)]


def choose(board: Board, named: str, target: str) -> str:
    """Return the interface to configure: `named`, else the one with address `target`, else that of the default route.

    Raise Failure if the interface does not exist or the choice is ambiguous.
    """
    every = all_interfaces()
    names = [name for name in every if is_physical(name)]
    if named:
        if named not in every:
            raise Failure(f"interface {named} does not exist", f"set `interface` to one of {', '.join(names)}")
        return named
    for name in names:
        if any(found.address == target for found in addresses(board, name)):
            return name
    routed = _default_interface(board, names, target)
    if routed:
        return routed
    up = [name for name in names if addresses(board, name)]
    if len(up) == 1:
        return up[0]
    cause = f"no default route, and {len(up)} interfaces with an address ({', '.join(up) or 'none'})"
    raise Failure(cause, "set the node's `interface` in the site file")


def _default_interface(board: Board, physical: list[str], target: str) -> str:
    """Return the interface of the preferred default route, if possible in the network of `target`; "" without one.

    Replies leave by that interface. With a cable and Wi-Fi in one network, it is the cable.
    """
    routed = [name for _, name in default_routes(board)]
    # If the only default route uses a bridge or tunnel, return that: `check_supported` explains the problem.
    candidates = [name for name in routed if name in physical] or routed
    for name in candidates:
        if target and any(ipaddress.ip_address(target) in found.network for found in addresses(board, name)):
            return name
    return candidates[0] if candidates else ""


def carrier(interface: str) -> bool:
    """Return whether an interface is up and has a link."""
    try:
        with open(f"{SYSFS}/{interface}/carrier", encoding="ascii") as handle:
            return handle.read().strip() == "1"
    except OSError:  # EINVAL: the interface is down
        return False


def ssh_server_address() -> str:
    """Return the local address of the workstation's SSH session, or "" if it is unknown."""
    connection = ssh_connection()
    return connection[2] if connection else ""


def ssh_connection() -> list[str]:
    """Return client address, client port, server address and server port of the workstation's SSH session, or [].

    sshd sets SSH_CONNECTION, but sudo removes it, so search the parent processes.
    """
    process = os.getpid()
    while process > 1:
        try:
            with open(f"/proc/{process}/environ", "rb") as handle:
                for item in handle.read().split(b"\0"):
                    if item.startswith(b"SSH_CONNECTION="):
                        return item.decode().partition("=")[2].split()
            with open(f"/proc/{process}/stat", encoding="utf-8") as handle:
                process = int(handle.read().rpartition(")")[2].split()[1])
        except (OSError, ValueError, IndexError):
            break
    return []


def source_address(destination: str) -> str:
    """Return the source address of connections to an IPv4 address, or "" without a route. Sends no packet."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((destination, 9))
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def wireless(interface: str) -> bool:
    """Return whether an interface is wireless."""
    return os.path.isdir(f"{SYSFS}/{interface}/wireless")


def with_mac(address: str) -> str:
    """Return the local interface with a MAC address (``aa:bb:...``), or "" if there is none."""
    for path in glob.glob(f"{SYSFS}/*/address"):
        with contextlib.suppress(OSError), open(path, encoding="ascii") as file:
            if file.read().strip() == address:
                return path.split("/")[-2]
    return ""


def mac(interface: str) -> bytes:
    """Return the MAC address of an interface."""
    with open(f"{SYSFS}/{interface}/address", encoding="ascii") as handle:
        return bytes.fromhex(handle.read().strip().replace(":", ""))
